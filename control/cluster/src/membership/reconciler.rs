//! Runs on the leader: reconciles Raft's configuration with the member records, one change at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_raft_store::{
    Compare, Contact, MemberId, Members, MembershipChange, MembershipError, Progress, Store, WatchEnd,
};
use tokio_util::sync::CancellationToken;

use super::holds;
use super::record::{DesiredState, MemberStore, Record};

/// A learner at most this many entries behind has caught up: they arrive within a round trip or two.
const CAUGHT_UP: u64 = 256;
/// Interval for polling a learner's progress and for retrying a failed step.
const PERIOD: Duration = Duration::from_millis(100);

/// One reconciliation step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Change the Raft configuration.
    Change(MembershipChange),
    /// Transfer leadership, so that the new leader can remove this member.
    HandOver,
    /// The member has left the configuration: delete its record.
    Forget(MemberId),
}

/// The next step towards the state in the records; `None` if they agree or no step is possible now.
pub(crate) fn plan(
    own: MemberId,
    records: &BTreeMap<MemberId, Record>,
    members: &Members,
    progress: &[Progress],
) -> Option<Step> {
    let caught_up = |member: MemberId| {
        let known = progress.iter().find(|progress| progress.member == member);
        known.is_some_and(|p| {
            p.contact == Contact::Active && !p.is_receiving_snapshot && p.behind <= CAUGHT_UP
        })
    };
    let step = |(&member, record): (&MemberId, &Record)| match record.standing {
        DesiredState::Leaves if !members.contains(member) => Some(Step::Forget(member)),
        DesiredState::Leaves if members.voters == [member] => None,
        DesiredState::Leaves if member == own => Some(Step::HandOver),
        DesiredState::Leaves => Some(Step::Change(MembershipChange::Remove(member))),
        DesiredState::Stays if !members.contains(member) => {
            Some(Step::Change(MembershipChange::AddLearner(member)))
        }
        DesiredState::Stays if members.learners.contains(&member) && caught_up(member) => {
            Some(Step::Change(MembershipChange::Promote(member)))
        }
        DesiredState::Stays => None,
    };
    records.iter().find_map(step)
}

/// Runs until `shutdown`. Deleting a record takes effect only in `term`; other steps are forwarded to the current
/// leader.
pub async fn run(own: MemberId, term: u64, store: Store, shutdown: CancellationToken) {
    let member_store = MemberStore::of(&store);
    let mut members = store.members();
    loop {
        let state = store.snapshot();
        let mut changes = match store.watch(member_store.range(), state.revision()) {
            Ok(changes) => changes,
            Err(WatchEnd::Closed) => return shutdown.cancelled().await,
            // The state changed between the snapshot and the watch.
            Err(_) => continue,
        };
        let (mut records, progress) = (member_store.all(&state), store.progress());
        let count = records.len();
        records.retain(|member, record| {
            record.standing == DesiredState::Stays || !holds::delays_removal(&state, &progress, *member)
        });
        let now = members.borrow_and_update().clone();
        let step = plan(own, &records, &now, &progress);
        if let Some(step) = step {
            tracing::info!(?step, "changing Raft membership");
            match execute_step(step, term, &store).await {
                Ok(()) => continue,
                Err(error) => tracing::warn!(?step, error, "failed to change Raft membership; retrying"),
            }
        }
        let is_settled = step.is_none() && now.learners.is_empty() && records.len() == count;
        let pause = async {
            if is_settled { std::future::pending().await } else { tokio::time::sleep(PERIOD).await }
        };
        // Cancel-safe: the next iteration reads everything again.
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = changes.next() => {}
            _ = members.changed() => {}
            () = pause => {}
        }
    }
}

async fn execute_step(
    step: Step,
    term: u64,
    store: &Store,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    match step {
        Step::Change(change) => match store.change_membership(change).await {
            // The change was already made concurrently.
            Ok(()) | Err(MembershipError::NotAMember { .. } | MembershipError::IsAVoter { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        },
        Step::HandOver => match store.transfer_leadership(None).await {
            Ok(_) => Ok(()),
            Err(error) => Err(error.into()),
        },
        Step::Forget(member) => {
            let member_store = MemberStore::of(store);
            if let Some((_, at)) = member_store.get(&store.snapshot(), member) {
                let mut txn = member_store.forget(member, at);
                txn.compares.push(Compare::Term(term));
                store.propose(txn).await?;
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberId = MemberId(1);

    fn records(standings: &[(u64, DesiredState)]) -> BTreeMap<MemberId, Record> {
        let record = |standing| Record {
            name: String::new(),
            peer_address: String::new(),
            api_address: String::new(),
            standing,
            asked_by: None,
        };
        standings.iter().map(|(member, standing)| (MemberId(*member), record(*standing))).collect()
    }

    fn members(voters: &[u64], learners: &[u64]) -> Members {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect();
        Members { voters: ids(voters), learners: ids(learners) }
    }

    fn progress(behind: u64) -> Progress {
        Progress {
            member: MemberId(2),
            is_voter: false,
            matched: 0,
            behind,
            contact: Contact::Active,
            is_receiving_snapshot: false,
        }
    }

    #[test]
    fn a_member_that_joins_becomes_a_learner_and_then_a_voter() {
        let both = records(&[(1, DesiredState::Stays), (2, DesiredState::Stays)]);
        let add = Step::Change(MembershipChange::AddLearner(MemberId(2)));
        assert_eq!(plan(OWN, &both, &members(&[1], &[]), &[]), Some(add));
        let (learning, promote) = (members(&[1], &[2]), Step::Change(MembershipChange::Promote(MemberId(2))));
        assert_eq!(plan(OWN, &both, &learning, &[progress(CAUGHT_UP)]), Some(promote));
        assert_eq!(plan(OWN, &both, &members(&[1, 2], &[]), &[progress(0)]), None);
    }

    #[test]
    fn a_learner_waits_until_it_answers_and_has_everything() {
        let both = records(&[(1, DesiredState::Stays), (2, DesiredState::Stays)]);
        let learning = members(&[1], &[2]);
        for lagging in [
            progress(CAUGHT_UP + 1),
            Progress { contact: Contact::Silent, ..progress(0) },
            Progress { is_receiving_snapshot: true, ..progress(0) },
            Progress { member: MemberId(3), ..progress(0) },
        ] {
            assert_eq!(plan(OWN, &both, &learning, &[lagging]), None, "{lagging:?}");
        }
    }

    #[test]
    fn a_member_that_leaves_is_taken_out_and_then_forgotten() {
        let leaving = records(&[(1, DesiredState::Stays), (2, DesiredState::Leaves)]);
        let remove = Step::Change(MembershipChange::Remove(MemberId(2)));
        assert_eq!(plan(OWN, &leaving, &members(&[1, 2, 3], &[]), &[]), Some(remove));
        assert_eq!(plan(OWN, &leaving, &members(&[1, 3], &[2]), &[]), Some(remove));
        assert_eq!(plan(OWN, &leaving, &members(&[1, 3], &[]), &[]), Some(Step::Forget(MemberId(2))));
    }

    #[test]
    fn a_leader_that_leaves_hands_over_first_and_the_only_voter_stays() {
        let leaving = records(&[(1, DesiredState::Leaves), (2, DesiredState::Stays)]);
        assert_eq!(plan(OWN, &leaving, &members(&[1, 2], &[]), &[]), Some(Step::HandOver));
        let remove = Step::Change(MembershipChange::Remove(OWN));
        assert_eq!(plan(MemberId(2), &leaving, &members(&[1, 2], &[]), &[]), Some(remove));
        assert_eq!(plan(OWN, &leaving, &members(&[1], &[2]), &[]), None);
    }
}
