//! A lock-free token bucket of CPU time. The caller supplies the current time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use isopod_retry::nanos;

/// At half a core, one millisecond of CPU time costs two.
#[derive(Debug)]
pub(super) struct TokenBucket {
    millicores: AtomicU64,
    bucket: isopod_retry::TokenBucket,
}

impl TokenBucket {
    /// Starts full. Unused time accumulates for at most `burst`.
    pub(super) fn new(millicores: u64, burst: Duration) -> Self {
        Self { millicores: millicores.into(), bucket: isopod_retry::TokenBucket::new(burst) }
    }

    /// In millicores.
    pub(super) fn rate(&self) -> u64 {
        self.millicores.load(Relaxed)
    }

    /// Applies to later charges.
    pub(super) fn set_rate(&self, millicores: u64) {
        self.millicores.store(millicores, Relaxed);
    }

    /// Takes `used` out, going into debt if necessary.
    pub(super) fn charge(&self, now: Duration, used: Duration) {
        let cost = nanos(used).saturating_mul(1000) / self.rate().max(1);
        self.bucket.charge(now, Duration::from_nanos(cost));
    }

    /// Forgives the debt that would still be outstanding at `time`.
    pub(super) fn forgive_after(&self, time: Duration) {
        self.bucket.forgive_after(time);
    }

    /// The time until the debt is repaid, if there is any.
    pub(super) fn debt(&self, now: Duration) -> Option<Duration> {
        self.bucket.debt(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn refills_at_its_rate_up_to_its_burst() {
        let (half, now) = (TokenBucket::new(500, 100 * MS), 10_000 * MS);
        half.charge(now, 50 * MS);
        assert_eq!(half.debt(now), None);
        half.charge(now, 10 * MS);
        assert_eq!(half.debt(now), Some(20 * MS));
        assert_eq!(half.debt(now + 20 * MS), None);
    }

    #[test]
    fn several_cores_may_be_used_at_once() {
        let two = TokenBucket::new(2000, 100 * MS);
        for now in (1..=100).map(|slice| slice * 10 * MS) {
            two.charge(now, 10 * MS);
            two.charge(now, 10 * MS);
            assert_eq!(two.debt(now), None);
        }
    }
}
