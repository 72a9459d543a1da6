//! Types for membership and leadership.

use std::fmt;

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

/// A Raft member's ID: unique in its cluster, never zero, and never reused after a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A cluster's ID, generated randomly when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The membership, as far as this member has applied it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// The voters, in ascending order. A write needs a majority of them.
    pub voters: Vec<MemberId>,
    /// The learners, in ascending order. They replicate the log but do not vote.
    pub learners: Vec<MemberId>,
}

impl Members {
    /// Converts from Raft's configuration.
    pub(crate) fn of(conf_state: &ConfState) -> Self {
        let sorted = |ids: &[u64]| {
            let mut members: Vec<MemberId> = ids.iter().copied().map(MemberId).collect();
            members.sort_unstable();
            members
        };
        Self { voters: sorted(&conf_state.voters), learners: sorted(&conf_state.learners) }
    }

    /// Whether it is a voter or a learner.
    pub fn contains(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }
}

/// One step from one set of members to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a member that replicates the log but does not vote.
    AddLearner(MemberId),
    /// Makes a learner that has caught up a voter.
    Promote(MemberId),
    /// Removes a member. Its ID must not be reused.
    Remove(MemberId),
}

impl MembershipChange {
    /// The affected member.
    pub fn member(self) -> MemberId {
        match self {
            Self::AddLearner(member) | Self::Promote(member) | Self::Remove(member) => member,
        }
    }

    /// Converts to Raft's representation.
    pub(crate) fn to_raft(self) -> ConfChangeV2 {
        let change_type = match self {
            Self::AddLearner(_) => ConfChangeType::AddLearnerNode,
            Self::Promote(_) => ConfChangeType::AddNode,
            Self::Remove(_) => ConfChangeType::RemoveNode,
        };
        let change =
            ConfChangeSingle { change_type, node_id: self.member().0, ..ConfChangeSingle::default() };
        ConfChangeV2 { changes: vec![change].into(), ..ConfChangeV2::default() }
    }

    /// Applies the change to a configuration, as Raft would.
    pub(crate) fn apply_to(self, conf_state: &mut ConfState) {
        let member = self.member().0;
        conf_state.voters.retain(|voter| *voter != member);
        conf_state.learners.retain(|learner| *learner != member);
        match self {
            Self::AddLearner(_) => conf_state.learners.push(member),
            Self::Promote(_) => conf_state.voters.push(member),
            Self::Remove(_) => {}
        }
    }
}

/// How a new directory is initialized. An existing one is opened as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Founding {
    /// As a new cluster of this one member.
    #[default]
    Alone,
    /// As a member that receives all data from the leader of an existing cluster: a new member, or one that lost its
    /// directory.
    Join,
    /// As [`Join`](Self::Join), but any existing data is set aside and fetched again from the other members. For a
    /// member whose data is corrupt or has diverged; it keeps its ID.
    Reseed,
}

/// A member's replication progress, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The member.
    pub member: MemberId,
    /// Whether it votes.
    pub is_voter: bool,
    /// The last log entry that it is known to have on its disk.
    pub matched: u64,
    /// How many entries it lacks.
    pub behind: u64,
    /// Whether it is responsive.
    pub contact: Contact,
    /// Whether it is receiving a snapshot.
    pub is_receiving_snapshot: bool,
}

/// Whether a member is responding to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// It responded within the last three election timeouts (600 ms by default), or is the leader itself.
    Active,
    /// It has not responded, but the leader is so new that the first response may be in flight: followers do not track
    /// each other. This lasts at most three election timeouts.
    Awaited,
    /// It had time to respond and did not.
    Silent,
}

/// The current leadership, as this member sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The current Raft term.
    pub term: u64,
    /// The leader of the term, when known.
    pub leader: Option<MemberId>,
    /// Whether this member leads *and* has applied everything committed before its term: only then may it act as the
    /// leader.
    pub is_leader: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_moves_one_member_and_no_other() {
        let mut conf_state = ConfState { voters: vec![2, 1], learners: vec![3], ..ConfState::default() };
        let mut after = |change: MembershipChange| {
            change.apply_to(&mut conf_state);
            let Members { voters, learners } = Members::of(&conf_state);
            let numbers =
                |members: Vec<MemberId>| members.into_iter().map(|member| member.0).collect::<Vec<_>>();
            (numbers(voters), numbers(learners))
        };
        assert_eq!(after(MembershipChange::AddLearner(MemberId(4))), (vec![1, 2], vec![3, 4]));
        assert_eq!(after(MembershipChange::Promote(MemberId(3))), (vec![1, 2, 3], vec![4]));
        assert_eq!(after(MembershipChange::Remove(MemberId(1))), (vec![2, 3], vec![4]));
        assert_eq!(after(MembershipChange::AddLearner(MemberId(2))), (vec![3], vec![2, 4]));
    }
}
