//! Rate-limits the reports of unschedulable pods, so that bindings and user requests come first.
//!
//! A full cluster may reject thousands of pods at once, and each report costs two writes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::ObjectKey;
use tokio::time::Instant;

use crate::fit_error::FitError;

/// Number of reports sent without delay after a quiet second ...
const BURST: usize = 256;
/// ... after which one more is allowed per this interval: a thousand per second.
const REFILL_INTERVAL: Duration = Duration::from_millis(1);
/// With a backlog, reports are sent in groups of this size, to share the store's batches.
const BATCH_SIZE: usize = 32;

/// After each group, reporting pauses for this multiple of the time that it took, which limits it to a tenth of the
/// time.
const REST_FACTOR: u32 = 9;

/// Why a pod is unschedulable, and its nominated node.
pub(super) type Reason = (FitError, Option<Arc<str>>);

/// The queue of unsent reports.
#[derive(Debug)]
pub(super) struct FailureReporter {
    /// Each key that `reasons` has, once, the oldest first.
    queue: VecDeque<ObjectKey>,
    reasons: HashMap<ObjectKey, Reason>,
    /// The time up to which the rate budget is spent; the further in the past, the larger the available burst.
    spent: Instant,
}

impl FailureReporter {
    /// An empty queue.
    pub(super) fn new(now: Instant) -> FailureReporter {
        FailureReporter {
            queue: VecDeque::new(),
            reasons: HashMap::new(),
            spent: now - REFILL_INTERVAL * BURST as u32,
        }
    }

    /// Queues a report, replacing any earlier one for the pod.
    pub(super) fn push(&mut self, key: ObjectKey, reason: Reason) {
        if self.reasons.insert(key.clone(), reason).is_none() {
            self.queue.push_back(key);
        }
    }

    /// Pauses after a group of reports that took `took`, so that a busier member reports more slowly.
    pub(super) fn rest(&mut self, took: Duration, now: Instant) {
        let until = now + took * REST_FACTOR;
        self.spent = self.spent.max(until - REFILL_INTERVAL * BATCH_SIZE as u32);
    }

    /// When the next report may be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        let together = self.queue.len().min(BATCH_SIZE) as u32;
        (together > 0).then(|| self.spent + REFILL_INTERVAL * together)
    }

    /// The reports to send now; none before they are [due](Self::due). Pods for which `waits` returns `None` are
    /// dropped.
    pub(super) fn take<T>(
        &mut self,
        now: Instant,
        waits: impl Fn(&ObjectKey) -> Option<T>,
    ) -> Vec<(T, Reason)> {
        let mut taken = Vec::new();
        if self.due().is_none_or(|due| due > now) {
            return taken;
        }
        self.spent = self.spent.max(now - REFILL_INTERVAL * BURST as u32);
        while self.spent + REFILL_INTERVAL <= now {
            let Some(key) = self.queue.pop_front() else { break };
            let Some(reason) = self.reasons.remove(&key) else { continue };
            if let Some(waiting) = waits(&key) {
                self.spent += REFILL_INTERVAL;
                taken.push((waiting, reason));
            }
        }
        taken
    }
}
