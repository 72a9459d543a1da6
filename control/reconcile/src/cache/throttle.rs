//! Throttles batches: changes are delivered at once under low load and coalesced under high load.
//!
//! Each batch wakes every controller, which at thousands of writes per second would cost more than the writes.

use std::time::Duration;

use tokio::time::Instant;

/// Number of batches sent without delay after a quiet period ...
const BURST: u32 = 16;
/// ... after which one more is allowed per this interval.
const REFILL_INTERVAL: Duration = Duration::from_millis(2);

/// Decides when the next batch may be sent.
#[derive(Debug)]
pub(super) struct Throttle {
    /// The time up to which the rate budget is spent.
    spent: Instant,
}

impl Throttle {
    /// A throttle with its full burst available.
    pub(super) fn new(now: Instant) -> Throttle {
        Throttle { spent: now }
    }

    /// Records a sent batch, and returns when the next may be sent. Changes until then are coalesced.
    pub(super) fn spend(&mut self, now: Instant) -> Instant {
        self.spent = self.spent.max(now) + REFILL_INTERVAL;
        self.spent.checked_sub(REFILL_INTERVAL * BURST).unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_batches_wait_for_nothing_and_many_go_at_a_pace() {
        let start = Instant::now() + Duration::from_secs(1);
        let mut throttle = Throttle::new(start);
        let mut now = start;
        for _ in 0..BURST {
            assert!(throttle.spend(now) <= now);
        }
        for _ in 0..100 {
            now = throttle.spend(now);
        }
        assert_eq!(now - start, REFILL_INTERVAL * 100);
        now += REFILL_INTERVAL * BURST;
        for _ in 0..BURST {
            assert!(throttle.spend(now) <= now, "it has rested");
        }
    }
}
