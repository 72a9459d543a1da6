//! Control plane membership: joining, listing and removing members, and enrolling nodes.
//!
//! Raft identifies members by number. A member's name, addresses and desired state are a [`record`] in the store,
//! written in the transaction that consumes its join token. The leader's [`reconciler`] makes Raft's configuration
//! follow the records, so an interrupted join or removal continues under any leader.

pub(crate) mod admit;
pub mod allocations;
mod changes;
pub mod data_dir;
pub mod follow;
pub mod holds;
pub mod join;
mod join_checks;
pub mod local;
mod nodes;
pub mod presence;
#[doc(hidden)]
pub mod probe;
pub mod protocol;
pub mod ranges;
pub mod reconciler;
pub mod record;
mod report;
#[doc(hidden)]
pub mod reset;
pub mod serve;
mod snapshot;
pub mod token;
pub mod token_cleaner;
pub mod upgrade;
pub mod version;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use isopod_auth::CertificateAuthority;
use isopod_raft_store::{MemberId, ProposeError, ReadError, Snapshot, Store, Txn, TxnResponse};
use isopod_spec::status::Status;
use isopod_storage::objects::{propose_failed, read_failed};

use self::presence::Presence;
pub use self::report::LeaderClient;
use crate::peers::Peers;

/// Shared state of the membership API.
pub struct Membership {
    /// This member's ID.
    pub own: MemberId,
    /// This member's data directory.
    pub data_dir: PathBuf,
    /// The replicated store.
    pub store: Store,
    /// The transport to the other members.
    pub peers: Peers,
    /// The cluster's CA.
    pub authority: Arc<CertificateAuthority>,
    /// The range of Service addresses.
    pub service_cidr: String,
    /// The pod range that this member was started with.
    pub pod_range: Option<ranges::PodRange>,
    /// Set once the pod range is in the store.
    pub pod_range_stored: tokio::sync::OnceCell<()>,
    /// Validity period of node certificates.
    pub node_certificate_life: Duration,
    /// The nodes' connections to this member.
    pub presence: Presence,
    /// Client for querying the leader and the other members.
    pub leader: LeaderClient,
    /// The registry. Its blobs are outside the store and must not be lost when a member is removed.
    pub registry: isopod_registry::Registry,
}

impl Membership {
    async fn propose(&self, txn: Txn) -> Result<TxnResponse, Status> {
        self.store.propose(txn).await.map_err(|error: ProposeError| propose_failed(&error))
    }

    async fn newest(&self) -> Result<Snapshot, Status> {
        self.store.linearizable().await.map_err(|error: ReadError| read_failed(&error))
    }
}

// Former names.
#[doc(hidden)]
pub use self::data_dir as folder;
