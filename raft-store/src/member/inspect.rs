//! Hooks with which a simulation inspects and controls a member.

use bytes::Bytes;
use raft::StateRole;

use super::{CAMPAIGN_TICKS, Member};
use crate::log::Log;
use crate::log::frame::Position;

/// Raft's state as it is between two steps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct View {
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) committed: u64,
    pub(crate) applied: Position,
    /// Whether entries that Raft has accepted are waiting for disk space, so that the log lags behind Raft.
    pub(crate) waits_for_space: bool,
}

impl Member {
    pub(crate) fn view(&self) -> View {
        let raft = &self.node.raft;
        View {
            term: raft.term,
            leads: raft.state == StateRole::Leader,
            committed: raft.raft_log.committed,
            applied: self.applied,
            waits_for_space: self.unwritten.is_some(),
        }
    }

    pub(crate) fn log(&self) -> &Log {
        self.node.store()
    }

    /// Flips a bit of a value in memory; `false` if there is no such key.
    pub(crate) fn flip(&mut self, key: &Bytes) -> bool {
        let is_there = self.machine.entries().any(|(known, _)| known == key);
        if is_there {
            self.machine.flip(key);
        }
        is_there
    }

    /// Whether the in-memory state matches its hash.
    pub(crate) fn is_sound(&self) -> bool {
        self.machine.is_sound()
    }

    /// Sends a message for each entry.
    pub(crate) fn send_one_by_one(&mut self) {
        self.node.raft.max_msg_size = 0;
    }

    /// Replaces the election timeout, which Raft takes from its own random generator at each reset, with one from
    /// `draw`. Call it before each tick.
    pub(crate) fn draw_election_timeout(
        &mut self,
        kept: &mut usize,
        draw: impl FnOnce(std::ops::Range<usize>) -> usize,
    ) {
        let raft = &mut self.node.raft;
        if raft.election_elapsed == 0 || *kept == 0 {
            *kept = draw(CAMPAIGN_TICKS);
        }
        raft.set_randomized_election_timeout(*kept);
    }
}
