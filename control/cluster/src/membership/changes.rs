//! Administrative membership changes: removing and promoting members, and transferring leadership.

use std::time::{Duration, Instant};

use http::StatusCode;
use isopod_raft_store::{Compare, MemberId, MembershipChange, MembershipError, TransferError};
use isopod_spec::status::{Reason, Status};

use super::protocol::{self, Done, HandOver, MemberList, MemberRole, MemberState};
use super::record::{self, DesiredState, MemberStore};
use super::{Membership, admit};

/// Timeout for a member's removal to complete.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for a new leader to learn which members are responsive.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Membership {
    /// Removes a member, and waits until the removal is complete.
    pub async fn remove(&self, name_or_id: &str) -> Result<Done, Status> {
        let (member_store, state) = (MemberStore::of(&self.store), self.newest().await?);
        let records = member_store.all(&state);
        let member = record::find(&records, name_or_id).ok_or_else(|| no_member(name_or_id))?;
        let list = self.settled_list().await;
        check_removal(&list, member.0).map_err(conflict)?;
        let answers = list.members.iter().any(|own| own.id == member.0 && own.state == MemberState::Healthy);
        let (mut record, at) = member_store.get(&state, member).ok_or_else(|| no_member(name_or_id))?;
        let leaving = (member != self.own).then_some(record.api_address.as_str());
        self.registry.do_without(leaving, answers).await.map_err(conflict)?;
        record.standing = DesiredState::Leaves;
        let mut txn = member_store.replace(member, &record, at);
        // Fails if any record changed, so that two concurrent removals cannot remove the last voter.
        txn.compares.push(Compare::RangeUnchanged(member_store.range(), state.revision()));
        if !self.propose(txn).await?.held() {
            return Err(conflict("membership changed concurrently: try again".to_owned()));
        }
        self.wait_until_gone(member).await?;
        let warning = protocol::advice(admit::staying(&member_store.all(&self.store.snapshot())));
        Ok(Done { member: member.0, name: record.name, warning })
    }

    /// Lists the members, after waiting for a newly elected leader to learn which are responsive.
    async fn settled_list(&self) -> MemberList {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let list = self.list().await;
            let is_settled = list.members.iter().all(|member| member.state != MemberState::Unknown);
            if is_settled || Instant::now() >= deadline {
                return list;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_until_gone(&self, member: MemberId) -> Result<(), Status> {
        let member_store = MemberStore::of(&self.store);
        let gone = async {
            loop {
                let state = self.store.snapshot();
                if member_store.get(&state, member).is_none() {
                    return;
                }
                match self.store.watch(member_store.range(), state.revision()) {
                    Ok(mut changes) => drop(changes.next().await),
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        tokio::time::timeout(REMOVE_TIMEOUT, gone).await.map_err(|_| {
            conflict(format!(
                "member {member} is marked for removal but has not left yet: `isopod member list` shows the progress"
            ))
        })
    }

    /// Promotes a learner to voter immediately.
    pub(super) async fn promote(&self, name_or_id: &str) -> Result<Done, Status> {
        let records = MemberStore::of(&self.store).all(&self.newest().await?);
        let member = record::find(&records, name_or_id).ok_or_else(|| no_member(name_or_id))?;
        match self.store.change_membership(MembershipChange::Promote(member)).await {
            Ok(()) | Err(MembershipError::IsAVoter { .. }) => {}
            Err(error) => return Err(refusal(&error)),
        }
        let name = records.get(&member).map(|record| record.name.clone()).unwrap_or_default();
        let warning = protocol::advice(self.store.members().borrow().voters.len());
        Ok(Done { member: member.0, name, warning })
    }

    pub(super) async fn hand_over(&self, wanted: HandOver) -> Result<Done, Status> {
        let records = MemberStore::of(&self.store).all(&self.newest().await?);
        let find =
            |name_or_id: String| record::find(&records, &name_or_id).ok_or_else(|| no_member(&name_or_id));
        let to = wanted.to.map(find).transpose()?;
        let leader = self.store.transfer_leadership(to).await.map_err(|error| match error {
            TransferError::NotAVoter { .. } | TransferError::NoOtherVoter => {
                Status::bad_request(error.to_string())
            }
            _ => Status::unavailable(error.to_string()),
        })?;
        let name = records.get(&leader).map(|record| record.name.clone()).unwrap_or_default();
        Ok(Done { member: leader.0, name, warning: None })
    }
}

/// Checks that a voter remains after the removal, and that a majority of the remaining voters is responsive.
fn check_removal(list: &MemberList, member: u64) -> Result<(), String> {
    let is_voter = |other: &&protocol::MemberView| other.role == MemberRole::Voter;
    let voters: Vec<_> = list.members.iter().filter(is_voter).collect();
    if !voters.iter().any(|voter| voter.id == member) {
        return Ok(());
    }
    let stays = |voter: &protocol::MemberView| voter.id != member && voter.state != MemberState::Leaving;
    let staying: Vec<_> = voters.iter().filter(|voter| stays(voter)).collect();
    if staying.is_empty() {
        return Err(format!(
            "member {member} is the last voter and cannot be removed. To delete the cluster, stop the process and delete its data directory"
        ));
    }
    let silent: Vec<_> = staying.iter().filter(|voter| voter.state == MemberState::Silent).collect();
    if staying.len() - silent.len() > staying.len() / 2 {
        return Ok(());
    }
    let names: Vec<&str> = silent.iter().map(|voter| voter.name.as_str()).collect();
    Err(format!(
        "without member {member}, {} of {} voters would be unreachable ({}) and the cluster would lose quorum: restore or remove them first",
        silent.len(),
        staying.len(),
        names.join(", ")
    ))
}

/// 409 Conflict. Clients do not retry it automatically, unlike 503.
fn conflict(message: String) -> Status {
    Status { code: StatusCode::CONFLICT.as_u16(), reason: Reason::Conflict, message, details: None }
}

fn no_member(name_or_id: &str) -> Status {
    Status::bad_request(format!(
        "no member has the name or ID {name_or_id:?}: `isopod member list` shows all members"
    ))
}

fn refusal(error: &MembershipError) -> Status {
    match error {
        MembershipError::NoLeader | MembershipError::Closed | MembershipError::Unknown => {
            Status::unavailable(error.to_string())
        }
        _ => Status::bad_request(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(states: &[(u64, MemberRole, MemberState)]) -> MemberList {
        let member = |&(id, role, state): &(u64, MemberRole, MemberState)| protocol::MemberView {
            id,
            name: format!("member-{id}"),
            role,
            leader: id == 1,
            state,
            revision: None,
            behind: None,
            peer_address: String::new(),
            api_address: String::new(),
            link: None,
        };
        MemberList { members: states.iter().map(member).collect(), ..MemberList::default() }
    }

    #[test]
    fn a_removal_leaves_a_majority_that_answers() {
        use MemberRole::{Learner, Voter};
        use MemberState::{Healthy, Leaving, Silent};
        let one_is_silent = list(&[(1, Voter, Healthy), (2, Voter, Silent), (3, Voter, Healthy)]);
        assert_eq!(check_removal(&one_is_silent, 2), Ok(()));
        let error = check_removal(&one_is_silent, 3).unwrap_err();
        assert!(error.contains("1 of 2 voters would be unreachable (member-2)"), "{error}");
        let last = list(&[(1, Voter, Healthy), (2, Voter, Leaving), (3, Learner, Healthy)]);
        assert!(check_removal(&last, 1).unwrap_err().contains("the last voter"));
        assert_eq!(check_removal(&last, 3), Ok(()));
    }
}
