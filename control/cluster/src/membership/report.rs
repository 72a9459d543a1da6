//! Builds the member list from the records and the leader's replication state.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use http::{Request, StatusCode};
use isopod_http::{Body, Pool};
use isopod_kubelet_client::body::BoxError;
use isopod_raft_store::{Contact, Leadership, MemberId, Members, Progress};
use serde::de::DeserializeOwned;

use super::Membership;
use super::protocol::{self, Link, MEMBERS, MemberList, MemberRole, MemberState, MemberView};
use super::record::{DesiredState, MemberStore, Record};
use crate::peers::PeerStatus;

/// Timeout for a request to the leader, after which a member responds with its local view.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching each member's revision.
const REVISION_TIMEOUT: Duration = Duration::from_millis(500);
const LIST_BYTES_MAX: usize = 1 << 20;

/// A client for other members' APIs, authenticated as a member.
pub struct LeaderClient(Pool);

impl LeaderClient {
    /// Creates a client that presents the member's certificate and trusts only the cluster's CA.
    pub fn new(tls: rustls::ClientConfig) -> LeaderClient {
        LeaderClient(Pool::tcp(Some(tls)))
    }

    async fn list(&self, address: &str) -> Option<MemberList> {
        self.get(address, MEMBERS).await.ok().flatten()
    }

    /// Requests a member's local view, so that requests never loop between members. `None` for a 404. An error includes
    /// all of its causes.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
    ) -> Result<Option<T>, String> {
        let request = async {
            let request = Request::get(format!("https://{address}{path}?from=here")).body(Body::default())?;
            let response = self.0.send(request).await?;
            match response.status() {
                StatusCode::OK => {}
                StatusCode::NOT_FOUND => return Ok(None),
                status => return Err(format!("it responded with {status}").into()),
            }
            let body = isopod_http::read(isopod_http::boxed(response.into_body()), LIST_BYTES_MAX).await?;
            Ok::<_, BoxError>(Some(serde_json::from_slice(&body)?))
        };
        let response = tokio::time::timeout(LEADER_TIMEOUT, request).await;
        response
            .unwrap_or_else(|_| Err("timed out".into()))
            .map_err(|error| format!("the request to {address} failed: {}", isopod_retry::chain(&*error)))
    }
}

impl Membership {
    /// All members, as the leader sees them, or as this member does if the leader is unreachable.
    pub async fn list(&self) -> MemberList {
        let own = self.list_here();
        let leader = self.store.leadership().borrow().leader;
        let mut list = match own.members.iter().find(|member| leader == Some(MemberId(member.id))) {
            Some(leader) if leader.id != self.own.0 => {
                self.leader.list(&leader.api_address).await.unwrap_or(own)
            }
            _ => own,
        };
        let revisions = join_all(list.members.iter().map(|member| self.revision(member))).await;
        for (member, revision) in list.members.iter_mut().zip(revisions) {
            member.revision = revision;
        }
        list
    }

    /// Fetches a member's revision from that member. Skips unresponsive members.
    async fn revision(&self, member: &MemberView) -> Option<u64> {
        if member.id == self.own.0 {
            return Some(self.store.snapshot().revision().0);
        }
        if member.revision.is_some() || member.state == MemberState::Silent {
            return member.revision;
        }
        let asked = tokio::time::timeout(REVISION_TIMEOUT, self.leader.list(&member.api_address)).await;
        let list = asked.ok().flatten()?;
        list.members.into_iter().find(|itself| itself.id == member.id)?.revision
    }

    /// All members as this one sees them.
    pub(super) fn list_here(&self) -> MemberList {
        let leadership = *self.store.leadership().borrow();
        let records = MemberStore::of(&self.store).all(&self.store.snapshot());
        let members = self.store.members().borrow().clone();
        let progress = if leadership.leader == Some(self.own) { self.store.progress() } else { Vec::new() };
        let views = records
            .iter()
            .map(|(member, record)| self.view(*member, record, &leadership, &members, &progress));
        MemberList {
            cluster: self.store.cluster().to_string(),
            term: leadership.term,
            members: views.collect(),
            warning: warning(&records, &members),
        }
    }

    fn link(&self, member: MemberId) -> Option<Link> {
        let status = self.peers.status().into_iter().find(|peer| peer.member == member)?;
        let PeerStatus { connected, sent_bytes, dropped_bytes, .. } = status;
        Some(Link { connected, sent_bytes, dropped_bytes })
    }

    fn view(
        &self,
        member: MemberId,
        record: &Record,
        leadership: &Leadership,
        members: &Members,
        progress: &[Progress],
    ) -> MemberView {
        let known = progress.iter().find(|progress| progress.member == member);
        let leads = leadership.leader == Some(member);
        let state = match known {
            _ if record.standing == DesiredState::Leaves => MemberState::Leaving,
            _ if !members.contains(member) => MemberState::Joining,
            // The member that handles the request is healthy.
            _ if member == self.own => MemberState::Healthy,
            None => MemberState::Unknown,
            Some(progress) if progress.is_receiving_snapshot => MemberState::Syncing,
            Some(progress) => match progress.contact {
                Contact::Active => MemberState::Healthy,
                Contact::Awaited => MemberState::Unknown,
                Contact::Silent => MemberState::Silent,
            },
        };
        MemberView {
            id: member.0,
            name: record.name.clone(),
            role: match member {
                _ if members.voters.contains(&member) => MemberRole::Voter,
                _ if members.learners.contains(&member) => MemberRole::Learner,
                _ => MemberRole::None,
            },
            leader: leads,
            state,
            revision: (member == self.own).then(|| self.store.snapshot().revision().0),
            behind: known
                .map(|progress| progress.behind)
                .or_else(|| (leads && member == self.own).then_some(0)),
            peer_address: record.peer_address.clone(),
            api_address: record.api_address.clone(),
            link: self.link(member),
        }
    }
}

fn warning(records: &BTreeMap<MemberId, Record>, members: &Members) -> Option<String> {
    let stays =
        |voter: &&MemberId| records.get(*voter).is_some_and(|record| record.standing == DesiredState::Stays);
    protocol::advice(members.voters.iter().filter(stays).count())
}
