//! Detects steps of the system clock, which would make the agent's timers fire late or early.

use std::time::Duration;

use isopod_node_pod::backoff::Backoff;
use isopod_node_pod::state::Phase;
use jiff::Timestamp;
use tokio::time::Instant;

use super::Agent;
use super::entry::{Entry, Removing, Writing};
use super::timers::Timers;

/// An NTP-adjusted clock drifts less than this from the monotonic clock.
const STEP: Duration = Duration::from_secs(1);

/// The wall and monotonic times at the last check.
#[derive(Debug)]
pub(super) struct Clock {
    wall: Timestamp,
    steady: Instant,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self { wall: Timestamp::now(), steady: Instant::now() }
    }

    /// Whether the wall clock was stepped since the last check.
    fn was_set(&mut self, wall: Timestamp, steady: Instant) -> bool {
        let passed = steady.duration_since(self.steady);
        let expected = self.wall.saturating_add(passed).unwrap_or(Timestamp::MAX);
        *self = Self { wall, steady };
        wall.duration_since(expected).unsigned_abs() > STEP
    }
}

impl Agent {
    /// After a clock step, resets all timers and back-offs and queues every pod.
    pub(super) fn check_clock(&mut self, now: Timestamp) {
        if !self.clock.was_set(now, Instant::now()) {
            return;
        }
        tracing::warn!("system clock changed; reconciling all pods");
        self.timers = Timers::default();
        for (uid, entry) in self.pods.iter_mut() {
            entry.clock_was_set(now);
            if !std::mem::replace(&mut entry.marked, true) {
                self.marked.push_back(uid.clone());
            }
        }
    }
}

impl Entry {
    fn clock_was_set(&mut self, now: Timestamp) {
        // Due at once: the next plan sets the next time.
        self.wake_at = Some(now);
        if let Writing::Idle { not_before, .. } = &mut self.writing {
            *not_before = None;
        }
        if let Removing::No { not_before } = &mut self.removing {
            *not_before = None;
        }
        self.state.restart_deletion(now);
        self.state.grace_ends = None;
        for container in &mut self.state.containers {
            (container.crashes, container.pulls) = (Backoff::default(), Backoff::default());
            if let Phase::Waiting { blocked: Some(blocked) } = &mut container.phase {
                (blocked.since, blocked.retry_at) = (now, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jump_counts_as_set() {
        let mut clock = Clock::new();
        let (wall, steady) = (clock.wall, clock.steady);
        let after = |seconds| Duration::from_secs(seconds);
        assert!(!clock.was_set(wall + after(100), steady + after(100)));
        assert!(!clock.was_set(wall + Duration::from_millis(200_500), steady + after(200)), "NTP does that");
        assert!(clock.was_set(wall + after(3800), steady + after(200)), "forward by an hour");
        assert!(!clock.was_set(wall + after(3900), steady + after(300)));
        assert!(clock.was_set(wall, steady + after(300)), "and back");
    }
}
