//! Membership changes and leadership transfers: the leader's decisions, and their application on every member.

use raft::eraftpb::Entry;
use raft::{ProgressState, StateRole};

use super::{Member, raft_failed};
use crate::error::DriverError;
use crate::membership::{Contact, MemberId, Members, MembershipChange, Progress};
use crate::transport::message::{self, ControlMessage, Origin, Reply, Request};
use crate::wire::Reader;

/// Maximum lag, in entries, of a learner that may be promoted: about the writes of a few round trips.
const BEHIND_MAX: u64 = 1_000;

/// A member is unresponsive after this many election timeouts without a message: many heartbeats, and the longest that
/// an election takes.
const SILENT_AFTER_TIMEOUTS: u32 = 3;

/// The context of a membership entry: its origin and the change. The entry's data is for Raft and is not read back.
fn context_of(origin: Origin, change: MembershipChange) -> Vec<u8> {
    let mut context = Vec::new();
    origin.put(&mut context);
    message::put_change(&mut context, change);
    context
}

/// Decodes the membership change in a log entry.
pub(crate) fn change_of(entry: &Entry) -> Option<MembershipChange> {
    let mut reader = Reader::new(&entry.context);
    Origin::read(&mut reader)?;
    let change = message::change(&mut reader)?;
    reader.is_empty().then_some(change)
}

impl Member {
    /// Handles a request on the leader; `None` if it was appended to the log and must be awaited.
    pub(super) fn decide(&mut self, origin: Origin, request: &Request) -> Option<Reply> {
        match request {
            Request::Change(change) => self.decide_change(origin, *change),
            Request::Transfer(to) => Some(self.decide_transfer(*to)),
            // Transactions are handled elsewhere.
            Request::Write(_) => Some(Reply::NotNow),
        }
    }

    fn decide_change(&mut self, origin: Origin, change: MembershipChange) -> Option<Reply> {
        let raft = &self.node.raft;
        let settled = self.applied.term == raft.term && !raft.has_pending_conf();
        if !settled || raft.lead_transferee.is_some() {
            return Some(Reply::NotNow);
        }
        if let Some(reply) = self.check_change(change) {
            return Some(reply);
        }
        if change == MembershipChange::Remove(self.id()) {
            // The request is retried on the next leader.
            return Some(match self.decide_transfer(None) {
                Reply::Moving(_) => Reply::NotNow,
                _ => Reply::QuorumAtRisk,
            });
        }
        self.enter_change(origin, change)
    }

    /// Proposes a membership change.
    pub(super) fn enter_change(&mut self, origin: Origin, change: MembershipChange) -> Option<Reply> {
        match self.has_room(0) {
            Ok(true) => {}
            Ok(false) | Err(_) => return Some(Reply::NotNow),
        }
        let proposed = self.node.propose_conf_change(context_of(origin, change), change.to_raft());
        proposed.is_err().then_some(Reply::NotNow)
    }

    /// The immediate reply to a change that is redundant or not allowed.
    fn check_change(&self, change: MembershipChange) -> Option<Reply> {
        let member = change.member();
        let (is_voter, is_learner) = self.role_of(member);
        match change {
            MembershipChange::AddLearner(_) if is_voter => Some(Reply::IsAVoter),
            MembershipChange::AddLearner(_) if is_learner => Some(Reply::Done),
            MembershipChange::Promote(_) if is_voter => Some(Reply::Done),
            MembershipChange::Promote(_) if !is_learner => Some(Reply::NotAMember),
            MembershipChange::Promote(_) => {
                let behind = self.behind(member);
                if behind > BEHIND_MAX || !self.has_answered(member) {
                    return Some(Reply::Behind(behind));
                }
                self.check_quorum_after(change)
            }
            MembershipChange::Remove(_) if !is_voter && !is_learner => Some(Reply::NotAMember),
            MembershipChange::Remove(_) if is_voter && self.conf_state.voters.len() == 1 => {
                Some(Reply::LastVoter)
            }
            MembershipChange::Remove(_) if is_voter => self.check_quorum_after(change),
            MembershipChange::AddLearner(_) | MembershipChange::Remove(_) => None,
        }
    }

    /// Whether it is a voter, and whether it is a learner.
    pub(super) fn role_of(&self, member: MemberId) -> (bool, bool) {
        (self.conf_state.voters.contains(&member.0), self.conf_state.learners.contains(&member.0))
    }

    /// Rejects the change unless a majority of the resulting voters has responded recently.
    pub(super) fn check_quorum_after(&self, change: MembershipChange) -> Option<Reply> {
        let mut after = self.conf_state.clone();
        change.apply_to(&mut after);
        let answering = after.voters.iter().filter(|id| self.contact(**id) == Contact::Active).count();
        let may_change = after.voters.iter().any(|id| self.contact(*id) == Contact::Awaited);
        (answering <= after.voters.len() / 2).then_some(if may_change {
            Reply::NotNow
        } else {
            Reply::QuorumAtRisk
        })
    }

    /// Records that a message arrived from a member. Non-members are ignored.
    pub(super) fn note_heard(&mut self, from: MemberId) {
        let (is_voter, is_learner) = self.role_of(from);
        if is_voter || is_learner {
            self.heard_at.insert(from, self.now);
        }
    }

    /// Raft's own activity flag is unsuitable: it is cleared once per election timeout, until the next heartbeat
    /// response.
    fn contact(&self, member: u64) -> Contact {
        let heard = self.heard_at.get(&MemberId(member));
        let silent_after = self.timing.election_timeout() * SILENT_AFTER_TIMEOUTS;
        if member == self.node.raft.id || heard.is_some_and(|at| self.now <= *at + silent_after) {
            Contact::Active
        } else if self.now <= self.leadership_changed_at + silent_after {
            Contact::Awaited
        } else {
            Contact::Silent
        }
    }

    /// Whether the member has acknowledged part of the log and is not receiving a snapshot.
    fn has_answered(&self, member: MemberId) -> bool {
        let progress = self.node.raft.prs().get(member.0);
        progress.is_some_and(|known| known.matched > 0 && known.state != ProgressState::Snapshot)
    }

    fn behind(&self, member: MemberId) -> u64 {
        let matched = self.node.raft.prs().get(member.0).map_or(0, |progress| progress.matched);
        self.node.raft.raft_log.last_index().saturating_sub(matched)
    }

    /// Starts a leadership transfer.
    pub(super) fn decide_transfer(&mut self, to: Option<MemberId>) -> Reply {
        let me = self.id();
        let Some(to) = to.or_else(|| self.most_advanced()) else { return Reply::NoOtherVoter };
        if to == me {
            return Reply::Moving(me);
        }
        if !self.role_of(to).0 {
            return Reply::NotAVoter;
        }
        self.void_lease();
        self.node.transfer_leader(to.0);
        Reply::Moving(to)
    }

    /// The other responsive voter with the longest log; on a tie, the one that responded last.
    fn most_advanced(&self) -> Option<MemberId> {
        let raft = &self.node.raft;
        let others = self.conf_state.voters.iter().filter(|id| **id != raft.id);
        let answering = others.filter_map(|id| {
            let progress = raft.prs().get(*id)?;
            let heard_at = self.heard_at.get(&MemberId(*id))?;
            (self.contact(*id) == Contact::Active).then_some((progress.matched, heard_at, *id))
        });
        answering.max().map(|(.., id)| MemberId(id))
    }

    /// Applies a committed change of members.
    pub(super) fn apply_change(&mut self, entry: &Entry) -> Result<(), DriverError> {
        let change = change_of(entry).ok_or(DriverError::UnknownEntry { index: entry.index })?;
        self.conf_state = self.node.apply_conf_change(&change.to_raft()).map_err(raft_failed)?;
        tracing::info!(?change, voters = ?self.conf_state.voters, learners = ?self.conf_state.learners, "members changed");
        self.members_changed();
        if let Some(task) = self.forwards.take_task(entry) {
            task.answer(Ok(Reply::Done));
        }
        if let MembershipChange::Remove(member) = change {
            if member == self.id() {
                return Err(DriverError::Removed { member });
            }
            self.post(member, ControlMessage::NotAMember { index: entry.index });
        }
        Ok(())
    }

    /// Publishes the new membership. The sole-voter shortcuts are disabled immediately, but enabled only once this
    /// member is the leader.
    pub(super) fn members_changed(&mut self) {
        if !self.is_sole_voter() {
            self.shared.set_sole_voter(false);
        }
        self.progress_published_at = None;
        let members = Members::of(&self.conf_state);
        self.shared.members.send_if_modified(|before| {
            let changed = *before != members;
            *before = members;
            changed
        });
    }

    /// Every member's replication progress; empty unless this member is the leader.
    pub(super) fn progress(&self) -> Vec<Progress> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        let last = raft.raft_log.last_index();
        let ids = self.conf_state.voters.iter().chain(&self.conf_state.learners);
        let mut all: Vec<Progress> = ids
            .filter_map(|id| {
                let known = raft.prs().get(*id)?;
                Some(Progress {
                    member: MemberId(*id),
                    is_voter: self.conf_state.voters.contains(id),
                    matched: known.matched,
                    behind: last.saturating_sub(known.matched),
                    contact: self.contact(*id),
                    is_receiving_snapshot: known.state == ProgressState::Snapshot,
                })
            })
            .collect();
        all.sort_unstable_by_key(|progress| progress.member);
        all
    }
}
