//! The CPU account of one container, shared by all its instances: usage, quota and shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use isopod_retry::nanos;
use tokio::time::Instant;

use super::contention::Load;
use super::task::History;
use super::token_bucket::TokenBucket;

/// The quota period, as in the kernel's CFS bandwidth control: a new or idle container may use one period's quota at once.
const PERIOD: Duration = Duration::from_millis(100);

pub(crate) struct CpuAccount {
    created: Instant,
    used_ns: AtomicU64,
    throttled_ns: AtomicU64,
    /// Its rate is 0 while there is no limit.
    quota: TokenBucket,
    /// Periods in which a guest was runnable, and those in which one was throttled. Counted only under a quota.
    runnable_periods: Periods,
    throttled_periods: Periods,
    /// As Kubernetes sets them on a cgroup: 1024 per requested core, at least 2.
    shares: AtomicU64,
    /// CPU time divided by shares, for each background pool.
    pub(super) virtual_time: [AtomicU64; 2],
    pub(super) history: History,
    pub(super) load: Load,
    non_preemptible: AtomicUsize,
}

impl Default for CpuAccount {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl CpuAccount {
    /// Both arguments are in millicores. A limit of 0 is no limit.
    pub(crate) fn new(limit: Option<u32>, request: Option<u32>) -> Self {
        let account = Self {
            created: Instant::now(),
            used_ns: AtomicU64::new(0),
            throttled_ns: AtomicU64::new(0),
            quota: TokenBucket::new(0, PERIOD),
            runnable_periods: Periods::default(),
            throttled_periods: Periods::default(),
            shares: AtomicU64::new(0),
            virtual_time: Default::default(),
            history: History::default(),
            load: Load::default(),
            non_preemptible: AtomicUsize::new(0),
        };
        account.set(limit, request);
        account
    }

    /// Replaces the limit and the request.
    pub(crate) fn set(&self, limit: Option<u32>, request: Option<u32>) {
        self.quota.set_rate(limit.unwrap_or(0).into());
        self.shares.store((u64::from(request.unwrap_or(0)) * 1024 / 1000).max(2), Relaxed);
    }

    pub(crate) fn shares(&self) -> u64 {
        self.shares.load(Relaxed)
    }

    fn quota(&self) -> Option<&TokenBucket> {
        (self.quota.rate() > 0).then_some(&self.quota)
    }

    pub(crate) fn used(&self) -> Duration {
        Duration::from_nanos(self.used_ns.load(Relaxed))
    }

    /// The time that guests were paused by the quota, summed over all guests.
    pub(crate) fn throttled(&self) -> Duration {
        Duration::from_nanos(self.throttled_ns.load(Relaxed))
    }

    /// Periods in which a guest was runnable under the quota, and how many of them were throttled.
    pub(crate) fn periods(&self) -> (u64, u64) {
        let runnable = self.runnable_periods.count.load(Relaxed);
        // A period may be counted between the two loads.
        (runnable, self.throttled_periods.count.load(Relaxed).min(runnable))
    }

    /// Records a time slice.
    pub(super) fn charge(&self, slice: Duration) {
        self.used_ns.fetch_add(nanos(slice), Relaxed);
        if let Some(quota) = self.quota() {
            quota.charge(self.created.elapsed(), slice);
        }
    }

    /// Makes the container busy, as if it had flooded the worker threads.
    #[cfg(test)]
    pub(crate) fn make_busy(&self) {
        self.load.charge(Duration::from_secs(60));
    }

    /// How long a runnable guest must pause before its next time slice. Records the pause.
    pub(super) fn throttle(&self) -> Option<Duration> {
        let quota = self.quota()?;
        let now = self.created.elapsed();
        let delay = quota.debt(now);
        self.runnable_periods.record(now, delay.unwrap_or_default());
        self.throttled_periods.record(now, delay?);
        self.throttled_ns.fetch_add(nanos(delay?), Relaxed);
        delay
    }

    /// Whether an instance may start a long copy that epochs cannot interrupt.
    pub(crate) fn is_non_preemptible(&self) -> bool {
        self.non_preemptible.load(Relaxed) > 0
    }
}

/// Marks a container as non-preemptible until it is dropped.
pub(crate) struct NonPreemptible(Arc<CpuAccount>);

impl NonPreemptible {
    pub(crate) fn new(account: Arc<CpuAccount>) -> Self {
        account.non_preemptible.fetch_add(1, Relaxed);
        Self(account)
    }
}

impl Drop for NonPreemptible {
    fn drop(&mut self) {
        self.0.non_preemptible.fetch_sub(1, Relaxed);
    }
}

/// Counts the distinct periods in which something happened.
#[derive(Default)]
struct Periods {
    first_uncounted: AtomicU64,
    count: AtomicU64,
}

impl Periods {
    fn record(&self, start: Duration, length: Duration) {
        let (first, end) = (nanos(start) / nanos(PERIOD), nanos(start + length) / nanos(PERIOD) + 1);
        if self.first_uncounted.load(Relaxed) < end {
            let uncounted = self.first_uncounted.fetch_max(end, Relaxed);
            self.count.fetch_add(end.saturating_sub(uncounted.max(first)), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Scheduler, Scheduling};
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_period_is_counted_once_and_only_if_something_happens_in_it() {
        let periods = Periods::default();
        for (start, length, count) in
            [(0, 0, 1), (99, 0, 1), (100, 0, 2), (950, 200, 5), (1_000, 10, 5), (1_150, 60, 6)]
        {
            periods.record(start * MS, length * MS);
            assert_eq!(periods.count.load(Relaxed), count, "at {start} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_resize_changes_the_quota_and_the_shares() {
        let account = CpuAccount::new(None, None);
        account.set(Some(500), Some(250));
        account.charge(100 * MS);
        assert_eq!((account.throttle(), account.shares()), (Some(100 * MS), 256));
    }

    #[tokio::test(start_paused = true)]
    async fn a_guest_is_paused_until_its_quota_covers_what_it_used() {
        for mode in [Scheduling::Fair, Scheduling::Off] {
            let scheduler = Scheduler::start(mode, || ()).unwrap();
            for (limit, paused, periods) in [(None, 0, (0, 0)), (Some(250), 700, (8, 8))] {
                let (account, start) = (CpuAccount::new(limit, None), Instant::now());
                account.charge(200 * MS);
                scheduler.throttled(&account, async {}).await;
                assert_eq!((start.elapsed(), account.throttled()), (paused * MS, paused * MS));
                assert_eq!(account.periods(), periods);
            }
            assert!((scheduler.throttled_seconds.get() - 0.7).abs() < 1e-9);
        }
    }
}
