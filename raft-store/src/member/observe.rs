//! Publishes a member's state, leadership, progress and counters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::StateRole;
use tokio::sync::oneshot;

use super::Member;
use crate::machine::Machine;
use crate::membership::{Leadership, MemberId};
use crate::snapshot_file::Meta;

/// Interval for publishing the members' progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

impl Member {
    /// Sends a copy of the state. The receiver may have been dropped.
    pub(super) fn copy_out(&self, reply: oneshot::Sender<(Meta, Machine)>) {
        let meta =
            Meta { cluster: self.cluster, position: self.applied, conf_state: self.conf_state.clone() };
        reply.send((meta, self.machine.clone())).ok();
    }

    /// Publishes the current leadership.
    pub(super) fn observe_leadership(&mut self) {
        let raft = &self.node.raft;
        // While a write is waiting for space, no messages are processed, and the others may continue without this
        // member.
        let hears = self.unwritten.is_none() || self.is_sole_voter();
        let leader = (hears && raft.leader_id != raft::INVALID_ID).then_some(MemberId(raft.leader_id));
        // The first entry of its own term is applied, so everything committed before is too (Raft §8).
        let is_leader = hears && raft.state == StateRole::Leader && self.applied.term == raft.term;
        if is_leader && self.is_sole_voter() {
            self.shared.set_sole_voter(true);
        }
        let now = Leadership { term: raft.term, leader, is_leader };
        let changed = self.shared.leadership.send_if_modified(|before| {
            let changed = *before != now;
            if changed {
                tracing::info!(term = now.term, leader = raft.leader_id, is_leader, "leadership changed");
            }
            *before = now;
            changed
        });
        if changed {
            (self.leadership_changed_at, self.progress_published_at) = (self.now, None);
        }
    }

    pub(super) fn publish_counters(&self) {
        let (counters, log) = (&self.shared.counters, self.node.store().sizes());
        counters.applied_index.store(self.applied.index, Ordering::Relaxed);
        counters.snapshot_index.store(self.compaction.snapshot_index(), Ordering::Relaxed);
        counters.data_bytes.store(self.machine.data_bytes(), Ordering::Relaxed);
        counters.log_bytes.store(log.bytes, Ordering::Relaxed);
        counters.log_segments.store(log.segments as u64, Ordering::Relaxed);
    }

    /// Periodically publishes the members' progress.
    pub(super) fn publish_progress(&mut self) {
        if self.progress_published_at.is_none_or(|at| self.now >= at + PROGRESS_EVERY) {
            self.progress_published_at = Some(self.now);
            self.shared.progress.store(Arc::new(self.progress()));
        }
    }
}
