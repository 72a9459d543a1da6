//! Per-caller quotas for buffered bytes and long-running requests, with a reserve for cluster administrators and
//! components.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::Level;

/// Accounts that are kept although nothing is held on them, so that a caller who comes again costs no allocation.
const IDLE_QUOTAS_MAX: usize = 4096;

/// Answers below this are not counted one by one: they are as small as what a connection costs anyway.
const COUNTED_BYTES_MIN: usize = 512;

/// How much may be held.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Bytes of all callers.
    pub(super) bytes: usize,
    /// Bytes of one caller.
    pub(super) bytes_of_one: usize,
    /// Requests that last, of all callers.
    pub(super) long_running: usize,
    /// Requests that last, of one caller.
    pub(super) lasting_of_one: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds { bytes: 256 << 20, bytes_of_one: 128 << 20, long_running: 20_000, lasting_of_one: 15_000 }
    }
}

/// What is held in all.
struct Totals {
    bounds: Bounds,
    bytes: AtomicUsize,
    /// Of these, what counts against others: no more of each caller than its bound, since answers are held whatever the bounds. Of
    /// callers without a reserve, then of those with one.
    /// Signed, since a thread may take off what another has yet to add.
    within_bounds: [AtomicIsize; 2],
    long_running: AtomicUsize,
}

/// The accounts of all callers.
pub(super) struct Quotas {
    hasher: RandomState,
    /// Never held while anything waits or can panic.
    all: Mutex<HashMap<u64, Arc<Quota>>>,
    sums: Arc<Totals>,
}

impl Quotas {
    pub(super) fn new(bounds: Bounds) -> Quotas {
        let sums = Totals {
            bounds,
            bytes: AtomicUsize::new(0),
            within_bounds: Default::default(),
            long_running: AtomicUsize::new(0),
        };
        Quotas { hasher: RandomState::new(), all: Mutex::default(), sums: Arc::new(sums) }
    }

    /// The account of a user.
    pub(super) fn of(&self, user: &str, level: Level) -> Arc<Quota> {
        let key = self.hasher.hash_one((user, level));
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.get(&key) {
            return Arc::clone(known);
        }
        if all.len() >= IDLE_QUOTAS_MAX {
            all.retain(|_, quota| Arc::strong_count(quota) > 1);
        }
        let quota = Arc::new(Quota {
            key,
            level,
            bytes: AtomicUsize::new(0),
            long_running: AtomicUsize::new(0),
            sums: Arc::clone(&self.sums),
        });
        all.insert(key, Arc::clone(&quota));
        quota
    }

    /// Bytes and lasting requests that are held.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.sums.bytes.load(Ordering::Relaxed), self.sums.long_running.load(Ordering::Relaxed))
    }
}

/// What is held for one caller.
pub(crate) struct Quota {
    key: u64,
    level: Level,
    bytes: AtomicUsize,
    long_running: AtomicUsize,
    sums: Arc<Totals>,
}

impl std::fmt::Debug for Quota {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").field("level", &self.level).finish_non_exhaustive()
    }
}

impl Quota {
    /// Tells callers apart.
    pub(super) fn key(&self) -> u64 {
        self.key
    }

    /// The caller's level.
    pub(super) fn level(&self) -> Level {
        self.level
    }

    /// Whether more may be held for the caller.
    pub(crate) fn has_room(&self) -> bool {
        let bounds = &self.sums.bounds;
        let load = |sum: &AtomicIsize| usize::try_from(sum.load(Ordering::Relaxed)).unwrap_or(0);
        let [common, reserved] = self.sums.within_bounds.each_ref().map(load);
        self.bytes.load(Ordering::Relaxed) < bounds.bytes_of_one
            && common.min(common_part(bounds.bytes)) + reserved < self.part(bounds.bytes)
    }

    /// Whether so much more than its bound is held for the caller that what lasts should send no more until some is taken.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= 2 * self.sums.bounds.bytes_of_one
    }

    /// Holds so many bytes, whatever the bounds: they are there already.
    pub(crate) fn hold(self: &Arc<Quota>, bytes: usize) -> Reservation {
        self.add(bytes);
        Reservation { quota: Arc::clone(self), bytes }
    }

    fn add(&self, bytes: usize) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.sums.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.sum().fetch_add(self.within_bound(before, bytes), Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        let after = self.bytes.fetch_sub(bytes, Ordering::Relaxed) - bytes;
        self.sums.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.sum().fetch_sub(self.within_bound(after, bytes), Ordering::Relaxed);
    }

    /// How many of the `bytes` that lie above `below` are within the bound of one caller.
    fn within_bound(&self, below: usize, bytes: usize) -> isize {
        self.sums.bounds.bytes_of_one.saturating_sub(below).min(bytes).cast_signed()
    }

    fn sum(&self) -> &AtomicIsize {
        &self.sums.within_bounds[usize::from(self.level.has_reserve())]
    }

    /// Counts an answer until it was taken, or is dropped.
    pub(crate) fn counted(self: &Arc<Quota>, bytes: Bytes) -> Bytes {
        if bytes.len() < COUNTED_BYTES_MIN {
            return bytes;
        }
        let held = self.hold(bytes.len());
        Bytes::from_owner(Counted { bytes, _held: held })
    }

    /// Counts a request that lasts until the guard is dropped; `None` when there are as many as may be.
    pub(crate) fn long_running(self: &Arc<Quota>) -> Option<LongRunning> {
        let bounds = &self.sums.bounds;
        let own = self.long_running.fetch_add(1, Ordering::Relaxed);
        let all = self.sums.long_running.fetch_add(1, Ordering::Relaxed);
        let counted = LongRunning { quota: Arc::clone(self) };
        (own < bounds.lasting_of_one && all < self.part(bounds.long_running)).then_some(counted)
    }

    /// What callers of this level may have of all there is.
    fn part(&self, all: usize) -> usize {
        if self.level.has_reserve() { all } else { common_part(all) }
    }
}

/// What is not kept back for those who run the cluster.
fn common_part(all: usize) -> usize {
    all / 10 * 9
}

/// Bytes that are held for a caller while this lives.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    bytes: usize,
}

impl Reservation {
    /// Holds more; whether that is within the bounds.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.quota.add(bytes);
        self.quota.has_room()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.quota.release(self.bytes);
    }
}

/// A request that lasts, while this lives.
#[derive(Debug)]
pub(crate) struct LongRunning {
    quota: Arc<Quota>,
}

impl Drop for LongRunning {
    fn drop(&mut self) {
        self.quota.long_running.fetch_sub(1, Ordering::Relaxed);
        self.quota.sums.long_running.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An answer and what it counts as.
struct Counted {
    bytes: Bytes,
    _held: Reservation,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
