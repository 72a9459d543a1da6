//! Handles a machine's request to join as a member.
//!
//! All checks run before the token is consumed, so a rejected request can be retried. The same machine can also repeat
//! a granted request until it has started, in case the response was lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use isopod_auth::ca;
use isopod_auth::tokens::SERVICE_ACCOUNT_KEY;
use isopod_raft_store::{Compare, MemberId, Op, Snapshot, Txn};
use isopod_spec::status::Status;
use tokio::net::TcpStream;

use super::join::Intent;
use super::join_checks::{self, Entry};
use super::protocol::{self, JoinRequest, JoinResponse, MemberState};
use super::ranges::{self, Owner};
use super::record::{self, DesiredState, MemberStore, Record};
use super::token::{self, Role};
use super::version::{self, ClusterVersion};
use super::{Membership, allocations, data_dir};

/// Timeout for connecting to the joining machine's listener.
const REACH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopped member may still be reported as responsive.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum attempts of the transaction. Each retry means that another machine joined concurrently.
const TRIES_MAX: usize = 8;
impl Membership {
    /// Admits a machine as a member, and returns the configuration that it needs.
    pub(super) async fn admit(
        &self,
        request: JoinRequest,
        supported: ClusterVersion,
        intent: &Intent,
    ) -> Result<JoinResponse, Status> {
        let entry = Entry::read(request.version, &request.token, Role::Server)?;
        let proof = (!request.key.is_empty()).then(|| token::proof(entry.credential(), &request.key));
        let state = self.newest().await?;
        let records = MemberStore::of(&self.store).all(&state);
        if let Some(member) = proof.as_deref().and_then(|proof| record::asked_by(&records, proof)) {
            tracing::info!(%member, "a member repeated its join request");
            return self.join_response(member).await;
        }
        entry.check_token(&state)?;
        entry.check_clock(request.time)?;
        check_version(&state, supported)?;
        check_range(request.service_cidr.as_deref(), &self.service_cidr).map_err(Status::bad_request)?;
        let plan = self.address_plan(&state, "");
        for address in [&request.api_address, &request.peer_address] {
            // `reach` reports a host name that does not resolve.
            let mut resolved = tokio::net::lookup_host(address).await.into_iter().flatten();
            resolved.try_for_each(|address| plan.check_address(address.ip()))?;
        }
        reach(&request.peer_address).await.map_err(Status::bad_request)?;
        let mut staying = records;
        staying.retain(|_, record| record.peer_address != request.peer_address);
        let name = request.name.as_deref().map(|name| check_name(name, &staying));
        name.transpose().map_err(Status::bad_request)?;
        self.check_intent(&state, intent).await?;
        self.remove_replaced_member(&request.peer_address).await?;
        for _ in 0..TRIES_MAX {
            let state = self.newest().await?;
            let (key, at) = entry.check_token(&state)?;
            let (member, mut txn) = admission(MemberStore::of(&self.store), &state, &request, proof.clone())?;
            check_version(&state, supported)?;
            txn.compares.extend([Compare::Modified(key.clone().into(), at), version::unchanged(&state)]);
            txn.ops.push(Op::Delete(key.into()));
            let response = self.propose(txn).await?;
            if response.held() {
                tracing::info!(%member, address = request.peer_address, "member joined");
                return self.join_response(member).await;
            }
        }
        Err(Status::unavailable("too many concurrent joins: try again"))
    }

    async fn check_intent(&self, state: &Snapshot, intent: &Intent) -> Result<(), Status> {
        let parse = |range: &Option<String>| range.as_deref().map(ranges::parse).transpose();
        let current = allocations::pod_range(state)?.cidr();
        if let Some(range) = parse(&intent.pod_range)?.filter(|range| *range != current) {
            self.address_plan(state, "").check_range(&Owner::Pods, range)?;
        }
        match &intent.node_name {
            Some(name) => self.check_own_node(name, intent.node_address, parse(&intent.node_pod_cidr)?).await,
            None => Ok(()),
        }
    }

    /// Removes an unresponsive member at `address`: a machine that lost its data directory is rejoining at its old
    /// address. A member that still responds stays, and the join then fails with an address conflict.
    async fn remove_replaced_member(&self, address: &str) -> Result<(), Status> {
        let deadline = Instant::now() + SILENCE_TIMEOUT;
        loop {
            let list = self.list().await;
            let Some(before) = list.members.iter().find(|member| member.peer_address == address) else {
                return Ok(());
            };
            if before.state == MemberState::Silent {
                tracing::warn!(
                    member = before.id,
                    address,
                    "removed a member that the joining machine replaces"
                );
                return self.remove(&before.id.to_string()).await.map(drop);
            }
            if Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn join_response(&self, member: MemberId) -> Result<JoinResponse, Status> {
        let records = MemberStore::of(&self.store).all(&self.newest().await?);
        let own = records.get(&member).ok_or_else(|| {
            Status::unavailable(format!("member {member} was removed right after it joined"))
        })?;
        Ok(JoinResponse {
            cluster: self.store.cluster().to_string(),
            member: member.0,
            name: own.name.clone(),
            authority_pem: self.authority.certificate_pem().to_owned(),
            authority_key_pem: self.authority.key_pem().to_owned(),
            service_account_key_pem: ca::read_private(&self.data_dir.join(SERVICE_ACCOUNT_KEY))
                .map_err(|error| Status::internal(&error))?,
            service_cidr: self.service_cidr.clone(),
            warning: protocol::advice(staying(&records)),
            members: records.into_iter().map(|(member, record)| (member.0, record)).collect(),
        })
    }
}

/// The number of members that are not marked for removal.
pub(super) fn staying(records: &BTreeMap<MemberId, Record>) -> usize {
    records.values().filter(|record| record.standing == DesiredState::Stays).count()
}

/// Returns the new member's ID and the transaction that adds it.
fn admission(
    member_store: MemberStore,
    state: &Snapshot,
    request: &JoinRequest,
    asked_by: Option<String>,
) -> Result<(MemberId, Txn), Status> {
    let records = member_store.all(state);
    let taken = records.iter().find(|(_, record)| record.peer_address == request.peer_address);
    if let Some((member, record)) = taken {
        return Err(Status::bad_request(format!(
            "{} is in use by the running member {member} ({name}): set --advertise-address to an address of this machine, or run `isopod member remove {name}` first",
            request.peer_address,
            name = record.name
        )));
    }
    let mut record = Record {
        name: request.name.clone().unwrap_or_default(),
        peer_address: request.peer_address.clone(),
        api_address: request.api_address.clone(),
        standing: DesiredState::Stays,
        asked_by,
    };
    let starting = || Status::unavailable("the cluster is still initializing: try again");
    let (member, _) = member_store.admit(state, &record).ok_or_else(starting)?;
    if request.name.is_none() {
        record.name = data_dir::default_name(member.0);
    }
    check_name(&record.name, &records).map_err(Status::bad_request)?;
    member_store.admit(state, &record).ok_or_else(starting)
}

fn check_version(state: &Snapshot, supported: ClusterVersion) -> Result<(), Status> {
    match version::current(state) {
        current if current > supported => Err(Status::bad_request(format!(
            "the cluster is at version {current}, but the joining machine's release supports versions up to {supported}: upgrade it"
        ))),
        _ => Ok(()),
    }
}

fn check_name(name: &str, records: &BTreeMap<MemberId, Record>) -> Result<(), String> {
    join_checks::check_name(name, "member")?;
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("invalid member name {name:?}: it could be mistaken for a member ID"));
    }
    match records.iter().find(|(_, record)| record.name == name) {
        Some((member, _)) => Err(format!(
            "member {member} already has the name {name:?}: choose another with --name, or run `isopod member remove {name}` if this machine replaces it"
        )),
        None => Ok(()),
    }
}

fn check_range(theirs: Option<&str>, ours: &str) -> Result<(), String> {
    match theirs {
        Some(theirs) if theirs != ours => {
            Err(format!("the cluster's Service range is {ours}, not {theirs}: omit --service-cidr"))
        }
        _ => Ok(()),
    }
}

/// Checks that the joining machine's peer address is reachable, while the join can still be rejected.
async fn reach(address: &str) -> Result<(), String> {
    let failed = |why: String| {
        format!(
            "this member cannot reach the joining machine's peer address {address} ({why}): set --advertise-address to an address that the members can reach"
        )
    };
    match tokio::time::timeout(REACH_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed("no response".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_hosts_and_taken_once() {
        let record = Record {
            name: "a".into(),
            peer_address: String::new(),
            api_address: String::new(),
            standing: DesiredState::Stays,
            asked_by: None,
        };
        let records = BTreeMap::from([(MemberId(7), record)]);
        for (name, expected) in [
            ("b-1.example", None),
            ("", Some("invalid member name")),
            ("A", Some("invalid member name")),
            ("12", Some("member ID")),
            ("a", Some("member 7 already has the name")),
        ] {
            let error = check_name(name, &records).err();
            assert_eq!(error.is_some(), expected.is_some(), "{name:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{name:?}");
        }
    }

    #[tokio::test]
    async fn an_address_that_nobody_answers_at_or_that_does_not_resolve_is_named() {
        for address in ["127.0.0.1:1", "no-such-host.invalid:6444", "nonsense"] {
            let error = reach(address).await.unwrap_err();
            assert!(error.contains(address) && error.contains("--advertise-address"), "{error}");
        }
    }
}
