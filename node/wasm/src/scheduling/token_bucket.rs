//! A lock-free token bucket of CPU time. The caller supplies the current time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Stored as the time at which the debt is repaid: at half a core, one millisecond of CPU time costs two.
#[derive(Debug)]
pub(super) struct TokenBucket {
    millicores: AtomicU64,
    /// Unused time accumulates for at most this long.
    burst: Duration,
    repaid_at_ns: AtomicU64,
}

impl TokenBucket {
    /// Empty at time zero.
    pub(super) fn new(millicores: u64, burst: Duration) -> Self {
        Self { millicores: millicores.into(), burst, repaid_at_ns: AtomicU64::new(0) }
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
        let oldest = nanos(now.saturating_sub(self.burst));
        // The closure always returns a value, so this cannot fail.
        let _ =
            self.repaid_at_ns.fetch_update(Relaxed, Relaxed, |at| Some(at.max(oldest).saturating_add(cost)));
    }

    /// Forgives the debt that would still be outstanding at `time`.
    pub(super) fn forgive_after(&self, time: Duration) {
        self.repaid_at_ns.fetch_min(nanos(time), Relaxed);
    }

    /// The time until the debt is repaid, if there is any.
    pub(super) fn debt(&self, now: Duration) -> Option<Duration> {
        Duration::from_nanos(self.repaid_at_ns.load(Relaxed)).checked_sub(now).filter(|debt| !debt.is_zero())
    }
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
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
