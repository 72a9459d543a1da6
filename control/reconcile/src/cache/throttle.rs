//! Throttles batches: changes are delivered at once under low load and coalesced under high load.
//!
//! Each batch wakes every controller, which at thousands of writes per second would cost more than the writes.

use std::time::Duration;

use tokio::time::Instant;

/// So many batches go out at once after a quiet time ...
const BURST: u32 = 16;
/// ... and one more each time this has passed.
const EVERY: Duration = Duration::from_millis(2);

/// When the next batch may go out.
#[derive(Debug)]
pub(super) struct Throttle {
    /// The time up to which the pace is used up.
    spent: Instant,
}

impl Throttle {
    /// Nothing has gone out lately.
    pub(super) fn new(now: Instant) -> Throttle {
        Throttle { spent: now }
    }

    /// A batch goes out; returns when the next one may. Changes that come until then go together.
    pub(super) fn spend(&mut self, now: Instant) -> Instant {
        self.spent = self.spent.max(now) + EVERY;
        self.spent.checked_sub(EVERY * BURST).unwrap_or(now)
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
        assert_eq!(now - start, EVERY * 100);
        now += EVERY * BURST;
        for _ in 0..BURST {
            assert!(throttle.spend(now) <= now, "it has rested");
        }
    }
}
