//! Leadership transfers that this member starts because it is shutting down or cannot write.

use std::time::Duration;

use raft::StateRole;

use super::Member;
use crate::mutant::{self, Mutant};

/// How long a stopping member waits for another one to take over.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Minimum interval between a leader's transfer attempts while its disk is full.
const FULL_DISK_TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

impl Member {
    /// Starts the shutdown.
    pub(super) fn begin_shutdown(&mut self) {
        self.stop_deadline = Some(self.now + SHUTDOWN_TIMEOUT);
    }

    /// Whether shutdown was requested and can proceed: another member leads and has committed its first entry, which
    /// may need this member, and pending requests have completed; or the deadline has passed.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop_deadline.is_some_and(|stop_deadline| {
            let raft = &self.node.raft;
            let has_others = self.conf_state.voters.iter().any(|voter| *voter != raft.id);
            let leads_others = raft.state == StateRole::Leader && has_others;
            let is_awaited = self.handed_over_in.is_some_and(|term| self.applied.term <= term);
            let pending = has_others && (self.proposals.are_pending() || self.forwards.are_pending());
            self.now >= stop_deadline || !(leads_others || is_awaited || pending)
        })
    }

    /// A stopping leader transfers leadership once all queued proposals are in the log.
    pub(super) fn hand_over(&mut self) {
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader && raft.lead_transferee.is_none();
        let given = self.proposals.are_waiting() || self.peer_requests.are_waiting();
        let hands_over = self.stop_deadline.is_some() && !mutant::planted(Mutant::NoHandOver);
        if hands_over && leads && !given && !self.is_sole_voter() {
            self.handed_over_in = Some(raft.term);
            self.decide_transfer(None);
        }
    }

    /// A leader with a full disk transfers leadership to another member, which may have space.
    pub(super) fn transfer_if_disk_full(&mut self) {
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader && raft.lead_transferee.is_none();
        let due = self.now >= self.moved_at + FULL_DISK_TRANSFER_INTERVAL || self.moved_at == Duration::ZERO;
        if self.full_until.is_some() && leads && due && !self.is_sole_voter() {
            self.moved_at = self.now;
            self.decide_transfer(None);
        }
    }
}
