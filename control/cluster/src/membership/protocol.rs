//! The JSON requests and responses of the `/isopod/v1/` API.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::record::Record;
use super::version::ClusterVersion;

/// POST a [`JoinRequest`] to join as a member. The token is the only authentication.
pub const JOIN: &str = "/isopod/v1/join";
/// POST a [`NodeRequest`] to join as a node. The token is the only authentication. Under this path a node holds its
/// connection open (GET `<node>/connection`, an endless response) and renews its certificates (POST a
/// [`RenewalRequest`] to `<node>/certificates`).
pub const NODES: &str = "/isopod/v1/nodes";
/// GET lists the members ([`MemberList`]); DELETE below it removes one; POST to `<member>/promote` promotes one.
pub const MEMBERS: &str = "/isopod/v1/members";
/// POST transfers leadership ([`HandOver`]).
pub const LEADER: &str = "/isopod/v1/leader";

/// GET sends a snapshot of the whole store, as `isopod snapshot save` writes it.
pub const SNAPSHOT: &str = "/isopod/v1/snapshot";

/// Version of these messages; a member rejects unknown versions.
pub const VERSION: u32 = 1;

/// A request to join as a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The client's [`VERSION`].
    pub version: u32,
    /// ID and secret of the token.
    pub token: String,
    /// The requested member name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `host:port` at which the other members reach it.
    pub peer_address: String,
    /// `host:port` of its API.
    pub api_address: String,
    /// Its clock: seconds since 1970.
    pub time: i64,
    /// Its configured range of Service addresses, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_cidr: Option<String>,
    /// A random key that identifies the machine if it repeats the request after a lost response.
    #[serde(default)]
    pub key: String,
}

/// The body of a request to [`JOIN`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VersionedJoinRequest {
    #[serde(flatten)]
    pub(super) request: JoinRequest,
    /// The newest cluster version that the machine's release supports. The first releases do not send it.
    #[serde(default)]
    pub(super) max_cluster_version: ClusterVersion,
}

/// The extra field in a [`JoinResponse`] body that holds the cluster version. The first releases do not send it.
pub(super) const CLUSTER_VERSION: &str = "clusterVersion";

/// The response to a [`JoinRequest`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// The cluster's ID, in hexadecimal.
    pub cluster: String,
    /// The new member's ID.
    pub member: u64,
    /// The new member's name.
    pub name: String,
    /// The cluster's CA certificate, PEM.
    pub authority_pem: String,
    /// The cluster's CA key, PEM.
    pub authority_key_pem: String,
    /// The signing key for ServiceAccount tokens, PEM, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_key_pem: Option<String>,
    /// The cluster's range of Service addresses.
    pub service_cidr: String,
    /// All members, including the new one.
    pub members: BTreeMap<u64, Record>,
    /// A warning for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A request to join as a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeRequest {
    /// The client's [`VERSION`].
    pub version: u32,
    /// ID and secret of the token.
    pub token: String,
    /// The name of its Node object.
    pub name: String,
    /// Its address, which must be outside the cluster's ranges.
    pub address: IpAddr,
    /// Its clock: seconds since 1970.
    pub time: i64,
    /// Its configured range of pod addresses, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_cidr: Option<String>,
}

/// The response to a [`NodeRequest`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeResponse {
    /// The cluster's CA certificate, PEM.
    pub authority_pem: String,
    /// The node's client certificate for the API, PEM.
    pub client_certificate_pem: String,
    /// The client certificate's key, PEM.
    pub client_key_pem: String,
    /// The node's server certificate, PEM.
    pub server_certificate_pem: String,
    /// The server certificate's key, PEM.
    pub server_key_pem: String,
    /// The node's pod range, which overlaps no other node's.
    pub pod_cidr: String,
    /// The cluster's range of Service addresses.
    pub service_cidr: String,
    /// `host:port` of every member's API.
    pub servers: Vec<String>,
}

/// A request to renew a node's certificates, authenticated by the current ones.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RenewalRequest {
    /// The node's address. Only members of earlier releases put it into the certificate.
    pub address: IpAddr,
}

/// The response to a [`RenewalRequest`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RenewalResponse {
    /// The node's client certificate for the API, PEM.
    pub client_certificate_pem: String,
    /// The client certificate's key, PEM.
    pub client_key_pem: String,
    /// The node's server certificate, PEM.
    pub server_certificate_pem: String,
    /// The server certificate's key, PEM.
    pub server_key_pem: String,
}

/// All members, as reported by the leader if it is reachable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberList {
    /// The cluster's ID, in hexadecimal.
    pub cluster: String,
    /// The Raft term.
    pub term: u64,
    /// The members, ordered by ID.
    pub members: Vec<MemberView>,
    /// A warning for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberView {
    /// Its ID.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Whether it votes.
    pub role: MemberRole,
    /// Whether it is the leader.
    pub leader: bool,
    /// Its health or membership state.
    pub state: MemberState,
    /// The newest revision that it has applied; `None` if it did not respond in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Number of log entries that it has not acknowledged; known only to the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<u64>,
    /// Its address for Raft traffic.
    pub peer_address: String,
    /// The address of its API.
    pub api_address: String,
    /// The connection to it from the member that built the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
}

/// Status of the connection from one member to another. The counters start when the sender starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Link {
    /// Whether the peer currently accepts messages.
    pub connected: bool,
    /// Bytes passed to the connection.
    pub sent_bytes: u64,
    /// Bytes dropped because the peer was slow or unreachable.
    pub dropped_bytes: u64,
}

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberRole {
    /// Votes, and counts towards the quorum for writes.
    Voter,
    /// Replicates the log but does not vote.
    Learner,
    /// Not in the Raft configuration: not yet added, or already removed.
    None,
}

/// A member's health or membership state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// It responds.
    Healthy,
    /// It has not responded for some time.
    Silent,
    /// It is receiving a snapshot.
    Syncing,
    /// It has joined but is not in the Raft configuration yet.
    Joining,
    /// It is being removed.
    Leaving,
    /// The leader is unreachable or was only just elected, and no other member has this information.
    Unknown,
}

/// A request to transfer leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HandOver {
    /// Name or ID of the target; `None` selects the most up-to-date voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The result of a membership operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Done {
    /// The ID of the affected member, or of the new leader.
    pub member: u64,
    /// Its name.
    pub name: String,
    /// A warning for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A warning about the number of voters, if any. An even number adds no fault tolerance.
pub fn advice(voters: usize) -> Option<String> {
    (voters >= 2 && voters.is_multiple_of(2)).then(|| {
        format!(
            "{voters} voting members tolerate the loss of {}, the same as {} would, and every write waits for one more disk: add or remove a member",
            voters / 2 - 1,
            voters - 1
        )
    })
}

// Former names.
#[doc(hidden)]
pub use self::{JoinResponse as JoinAnswer, NodeResponse as NodeAnswer, RenewalResponse as RenewalAnswer};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_numbers_of_voters_are_advised_against() {
        assert_eq!([1, 3, 5].map(advice), [None, None, None]);
        let two = advice(2).unwrap();
        assert!(two.starts_with("2 voting members tolerate the loss of 0, the same as 1 would"), "{two}");
        let four = advice(4).unwrap();
        assert!(four.starts_with("4 voting members tolerate the loss of 1, the same as 3 would"), "{four}");
    }
}
