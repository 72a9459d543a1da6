//! Admission of an empty member. It may be a former member that lost its disk, and with it the votes and
//! acknowledgements that Raft relies on. So it neither sends nor processes Raft messages until the leader admits it as
//! a learner. A voter is first demoted, by an entry that the *other* members commit. The member starts in the leader's
//! term, as if it had voted for that leader.

use std::time::Duration;

use raft::StateRole;

use super::Member;
use crate::error::DriverError;
use crate::membership::{MemberId, MembershipChange};
use crate::mutant::{self, Mutant};
use crate::transport::message::ControlMessage;
use crate::worker::Job;

/// A marker file, created before any other and removed once the member is admitted.
pub(crate) const JOINING_FILE: &str = "joining";

/// Interval between admission requests.
const ADMISSION_RETRY: Duration = Duration::from_millis(100);

/// A member's admission state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Joining {
    /// It participates, or has participated.
    Joined,
    /// It is waiting for admission, and may send its next request at this time.
    Requesting(Duration),
    /// It was admitted, but the marker file still exists.
    Admitted,
}

impl Member {
    pub(super) fn is_mute(&self) -> bool {
        matches!(self.joining, Joining::Requesting(_)) && !mutant::planted(Mutant::EmptyMemberSpeaks)
    }

    /// Distinguishes this admission attempt from others.
    fn joins_as(&self) -> u64 {
        self.run.wrapping_add(self.rejoin_count)
    }

    /// Requests admission from a member that sent a message, since that may be the leader.
    pub(super) fn request_admission(&mut self, at: MemberId) {
        if let Joining::Requesting(asked_at) = self.joining
            && self.now >= asked_at
        {
            self.joining = Joining::Requesting(self.now + ADMISSION_RETRY);
            self.post(at, ControlMessage::Joining { run: self.joins_as() });
        }
    }

    /// Handles an empty member's admission request.
    pub(super) fn handle_admission_request(&mut self, member: MemberId, run: u64) {
        let raft = &self.node.raft;
        let settled = self.applied.term == raft.term && !raft.has_pending_conf();
        if raft.state != StateRole::Leader || !settled || member == self.id() {
            return;
        }
        let is_late = self.admitted_runs.get(&member) == Some(&run);
        match self.role_of(member) {
            // A delayed request from before its admission.
            (true, _) if is_late => {}
            (true, _) => {
                let change = MembershipChange::AddLearner(member);
                if self.check_quorum_after(change).is_none() {
                    tracing::warn!(%member, "a voter returned without its data; demoting it until it is promoted again");
                    // Otherwise it still looks caught up, and is promoted again before it has been admitted.
                    if let Some(progress) = self.node.raft.mut_prs().get_mut(member.0) {
                        progress.matched = 0;
                    }
                    let origin = self.forwards.next_origin();
                    self.enter_change(origin, change);
                }
            }
            (_, true) => self.admit(member, run),
            _ => {}
        }
    }

    fn admit(&mut self, member: MemberId, run: u64) {
        self.forget_sending(member);
        if let Some(progress) = self.node.raft.mut_prs().get_mut(member.0) {
            // Its log is empty, whatever it had acknowledged before.
            progress.matched = 0;
            progress.become_probe();
            progress.next_idx = 1;
        }
        self.admitted_runs.insert(member, run);
        self.post(member, ControlMessage::Admitted { run, term: self.node.raft.term });
    }

    /// Handles a leader that assumes a longer log than this member has. A learner, or a member admitted in this run,
    /// requests admission again, since nothing relies on its log. Any other voter has lost acknowledged entries and
    /// must stop.
    pub(super) fn rejoin(&mut self) -> Result<bool, DriverError> {
        let (is_voter, _) = self.role_of(self.id());
        if is_voter && !self.was_admitted {
            return Err(DriverError::Forgot { dir: self.shared.dir.clone() });
        }
        self.ahead_since = None;
        // The new request must not look like a delayed copy of the first: the leader may have promoted this member
        // since.
        self.rejoin_count += 1;
        self.joining = Joining::Requesting(self.now);
        Ok(true)
    }

    /// Handles the leader's admission of this member.
    pub(super) fn admitted(&mut self, leader: MemberId, run: u64, term: u64) {
        if self.is_mute() && run == self.joins_as() && term >= self.node.raft.term {
            tracing::info!(%leader, term, "admitted as a learner");
            self.node.raft.become_follower(term, leader.0);
            // Prevents a vote for another candidate in this or an earlier term.
            self.node.raft.vote = leader.0;
            self.was_admitted = true;
            self.joining = if self.is_marked { Joining::Admitted } else { Joining::Joined };
        }
    }

    /// Removes the marker file once the term and vote are durable.
    pub(super) fn finish_joining(&mut self) {
        let written = self.node.store().unsynced().is_none() && self.unwritten.is_none();
        if self.joining == Joining::Admitted && written {
            self.joining = Joining::Joined;
            self.is_marked = false;
            self.compaction.add(Job::Remove { names: vec![JOINING_FILE.to_owned()] });
        }
    }
}
