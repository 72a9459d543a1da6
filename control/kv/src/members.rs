//! Makes the group's members follow the control plane's. The group's leader takes one step at a time.
//!
//! A member gets a hold in the control plane's store before it votes here, and loses it after it has left this group.
//! The control plane does not remove a responsive member that has a hold, so a removal cannot cost this group its quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use isopod_cluster::membership::holds;
use isopod_cluster::membership::record::{DesiredState, MemberStore};
use isopod_cluster::peers::Peers;
use isopod_raft_store::{
    Compare, Contact, MemberId, Members, MembershipChange, Progress, Snapshot, Store, Txn,
};

use crate::changes;
use crate::descriptor::Descriptor;

/// A learner that lacks at most this many entries has caught up.
const CAUGHT_UP: u64 = 256;
/// Polling interval while a step is pending or blocked.
const POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Change(MembershipChange),
    /// This member is leaving: another leader must remove it.
    TransferLeadership,
    Hold(MemberId),
    Release(MemberId),
}

/// The input of [`plan`].
#[derive(Default)]
struct Observed {
    /// Members that have a record, and those in `group` or `holds` that the control plane has removed (as `Leaves`).
    desired: BTreeMap<MemberId, DesiredState>,
    control_voters: Vec<MemberId>,
    holds: BTreeSet<MemberId>,
    group: Members,
    progress: Vec<Progress>,
}

impl Observed {
    fn new(control: &Store, state: &Snapshot, store: &Store) -> Observed {
        let (records, holds, group) =
            (MemberStore::of(control), holds::all(state), store.members().borrow().clone());
        let known = group.voters.iter().chain(&group.learners).chain(&holds).copied();
        let removed = known
            .filter(|member| records.is_removed(state, *member))
            .map(|member| (member, DesiredState::Leaves));
        let recorded = records.all(state).into_iter().map(|(member, record)| (member, record.standing));
        let desired = recorded.chain(removed).collect();
        let control_voters = control.members().borrow().voters.clone();
        Observed { desired, control_voters, holds, group, progress: store.progress() }
    }

    fn may_vote(&self, member: MemberId) -> bool {
        let is_caught_up = |progress: &Progress| {
            progress.member == member
                && progress.contact == Contact::Active
                && !progress.is_receiving_snapshot
                && progress.matched > 0
                && progress.behind <= CAUGHT_UP
        };
        self.control_voters.contains(&member) && self.progress.iter().any(is_caught_up)
    }
}

/// The steps that are possible now, additions first.
fn plan(own: MemberId, observed: &Observed) -> Vec<Step> {
    let Observed { desired, holds, group, .. } = observed;
    let step = |(&member, state): (&MemberId, &DesiredState)| match state {
        DesiredState::Stays if !group.contains(member) => {
            Some(Step::Change(MembershipChange::AddLearner(member)))
        }
        DesiredState::Stays if group.voters.contains(&member) || !observed.may_vote(member) => None,
        DesiredState::Stays if !holds.contains(&member) => Some(Step::Hold(member)),
        DesiredState::Stays => Some(Step::Change(MembershipChange::Promote(member))),
        DesiredState::Leaves if !group.contains(member) => {
            holds.contains(&member).then_some(Step::Release(member))
        }
        DesiredState::Leaves if group.voters == [member] => None,
        DesiredState::Leaves if member == own => Some(Step::TransferLeadership),
        DesiredState::Leaves => Some(Step::Change(MembershipChange::Remove(member))),
    };
    let (staying, leaving): (Vec<_>, Vec<_>) =
        desired.iter().partition(|(_, state)| **state == DesiredState::Stays);
    staying.into_iter().chain(leaving).filter_map(step).collect()
}

/// Changes the group's members while this member leads it.
pub(crate) async fn reconcile(control: &Store, store: &Store, descriptor: Descriptor) -> Infallible {
    let (mut leadership, mut members) = (store.leadership(), store.members());
    'observe: loop {
        let state = control.snapshot();
        let mut is_settled = true;
        members.mark_unchanged();
        if leadership.borrow_and_update().is_leader {
            let observed = Observed::new(control, &state, store);
            let steps = plan(store.id(), &observed);
            is_settled = steps.is_empty() && observed.group.learners.is_empty();
            // A failed step must not block the others: one of them may be its precondition.
            for step in steps {
                match take(step, control, &state, store, descriptor).await {
                    Ok(()) => continue 'observe,
                    Err(error) => {
                        tracing::debug!(?step, error, "cannot change the key-value members; retrying")
                    }
                }
            }
        }
        // Cancel-safe: everything is observed again.
        tokio::select! {
            () = changes::after(control, MemberStore::of(control).range(), &state) => {}
            _ = leadership.changed() => {}
            _ = members.changed() => {}
            () = tokio::time::sleep(POLL), if !is_settled => {}
        }
    }
}

async fn take(
    step: Step,
    control: &Store,
    state: &Snapshot,
    store: &Store,
    descriptor: Descriptor,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let op = match step {
        Step::Change(change) => return Ok(store.change_membership(change).await?),
        Step::TransferLeadership => return Ok(store.transfer_leadership(None).await.map(drop)?),
        Step::Hold(member) => holds::put(member),
        Step::Release(member) => {
            // A deposed leader may not know of a promotion.
            store.linearizable().await?;
            if store.members().borrow().contains(member) {
                return Err("the member is still in the group".into());
            }
            holds::delete(member)
        }
    };
    let unchanged = Compare::RangeUnchanged(MemberStore::of(control).range(), state.revision());
    let txn = Txn { compares: vec![Descriptor::unchanged(Some(descriptor)), unchanged], ops: vec![op] };
    if control.propose(txn).await?.held() {
        Ok(())
    } else {
        Err("the members changed at the same time".into())
    }
}

/// Keeps the transport's addresses equal to the members' records.
pub(crate) async fn follow_addresses(control: &Store, peers: &Peers) -> Infallible {
    let records = MemberStore::of(control);
    loop {
        let state = control.snapshot();
        let addresses = records.all(&state).into_iter().map(|(member, record)| (member, record.peer_address));
        peers.set_addresses(&addresses.filter(|(_, address)| !address.is_empty()).collect());
        changes::after(control, records.range(), &state).await;
    }
}

#[cfg(test)]
mod tests {
    use DesiredState::{Leaves, Stays};
    use MembershipChange::{AddLearner, Promote, Remove};

    use super::*;

    const ONE: MemberId = MemberId(1);
    const TWO: MemberId = MemberId(2);

    fn observed(desired: [DesiredState; 2], voters: &[MemberId], learners: &[MemberId]) -> Observed {
        let (contact, is_receiving_snapshot) = (Contact::Active, false);
        Observed {
            desired: [ONE, TWO].into_iter().zip(desired).collect(),
            control_voters: vec![ONE, TWO],
            holds: voters.iter().copied().collect(),
            group: Members { voters: voters.to_vec(), learners: learners.to_vec() },
            progress: vec![Progress {
                member: TWO,
                is_voter: false,
                matched: 1,
                behind: 0,
                contact,
                is_receiving_snapshot,
            }],
        }
    }

    #[test]
    fn a_member_is_held_before_it_votes() {
        assert_eq!(plan(ONE, &observed([Stays, Stays], &[ONE], &[])), [Step::Change(AddLearner(TWO))]);
        let mut learning = observed([Stays, Stays], &[ONE], &[TWO]);
        assert_eq!(plan(ONE, &learning), [Step::Hold(TWO)]);
        learning.holds.insert(TWO);
        assert_eq!(plan(ONE, &learning), [Step::Change(Promote(TWO))]);
        assert_eq!(plan(ONE, &observed([Stays, Stays], &[ONE, TWO], &[])), []);
    }

    #[test]
    fn a_member_of_an_older_release_stays_a_learner() {
        let mut silent = observed([Stays, Stays], &[ONE], &[TWO]);
        silent.progress[0] = Progress { matched: 0, contact: Contact::Silent, ..silent.progress[0] };
        assert_eq!(plan(ONE, &silent), []);
    }

    #[test]
    fn a_leaving_member_is_released_only_after_the_data_has_moved() {
        let mut only_voter = observed([Leaves, Stays], &[ONE], &[TWO]);
        only_voter.progress.clear();
        assert_eq!(plan(ONE, &only_voter), []);
        let mut leaving = observed([Leaves, Stays], &[ONE, TWO], &[]);
        assert_eq!(plan(ONE, &leaving), [Step::TransferLeadership]);
        assert_eq!(plan(TWO, &leaving), [Step::Change(Remove(ONE))]);
        leaving.group.voters = vec![TWO];
        assert_eq!(plan(TWO, &leaving), [Step::Release(ONE)]);
    }
}
