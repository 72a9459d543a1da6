//! A lock-free token bucket. Its tokens are time: at 100 events per second, one event costs 10 ms.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Starts full. The caller supplies `now` as the time since any fixed instant.
#[derive(Debug)]
pub struct TokenBucket {
    capacity: Duration,
    full_at_ns: AtomicU64,
}

impl TokenBucket {
    /// A bucket that takes `capacity` to refill.
    pub const fn new(capacity: Duration) -> TokenBucket {
        TokenBucket { capacity, full_at_ns: AtomicU64::new(0) }
    }

    /// Takes `cost` out, going into debt if necessary.
    #[inline]
    pub fn charge(&self, now: Duration, cost: Duration) {
        self.charge_up_to(now, cost, u64::MAX);
    }

    /// Takes `cost` out if the bucket holds that much.
    pub fn try_charge(&self, now: Duration, cost: Duration) -> bool {
        self.charge_up_to(now, cost, nanos(now.saturating_add(self.capacity)))
    }

    #[inline]
    fn charge_up_to(&self, now: Duration, cost: Duration, limit: u64) -> bool {
        let charged =
            |at: u64| Some(at.max(nanos(now)).saturating_add(nanos(cost))).filter(|at| *at <= limit);
        self.full_at_ns.fetch_update(Relaxed, Relaxed, charged).is_ok()
    }

    /// Forgives the debt that would still be outstanding at `time`.
    pub fn forgive_after(&self, time: Duration) {
        self.full_at_ns.fetch_min(nanos(time.saturating_add(self.capacity)), Relaxed);
    }

    /// The time until the debt is repaid, if there is any.
    #[inline]
    pub fn debt(&self, now: Duration) -> Option<Duration> {
        let debt = self.full_at_ns.load(Relaxed).saturating_sub(nanos(now.saturating_add(self.capacity)));
        (debt > 0).then(|| Duration::from_nanos(debt))
    }
}

/// A duration in nanoseconds, saturating.
#[inline]
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn allows_a_burst_and_then_its_rate() {
        let bucket = TokenBucket::new(3 * SECOND);
        let allowed =
            [0, 0, 0, 0, 1, 1, 100, 100, 100, 100].map(|now| bucket.try_charge(now * SECOND, SECOND));
        assert_eq!(allowed, [true, true, true, false, true, false, true, true, true, false]);
    }

    #[test]
    fn debt_is_repaid_or_forgiven() {
        let bucket = TokenBucket::new(SECOND);
        bucket.charge(Duration::ZERO, 6 * SECOND);
        assert_eq!([2, 5].map(|now| bucket.debt(now * SECOND)), [Some(3 * SECOND), None]);
        bucket.forgive_after(3 * SECOND);
        assert_eq!(bucket.debt(2 * SECOND), Some(SECOND));
    }
}
