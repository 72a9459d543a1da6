//! Per-caller quotas for buffered bytes and long-running requests, with a reserve for cluster administrators and
//! components.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::Level;

/// Idle quotas are cached up to this number, so that a returning caller needs no allocation.
const IDLE_QUOTAS_MAX: usize = 4096;

/// Smaller responses are not counted: their size is within the overhead of a connection.
const COUNTED_BYTES_MIN: usize = 512;

/// Quota limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// Bytes of all callers.
    pub(super) bytes: usize,
    /// Bytes of one caller.
    pub(super) bytes_per_caller: usize,
    /// Long-running requests of all callers.
    pub(super) long_running: usize,
    /// Long-running requests of one caller.
    pub(super) long_running_per_caller: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            bytes: 256 << 20,
            bytes_per_caller: 128 << 20,
            long_running: 20_000,
            long_running_per_caller: 15_000,
        }
    }
}

/// Usage summed over all callers.
struct Totals {
    bounds: Bounds,
    bytes: AtomicUsize,
    /// The bytes that count against other callers: each caller's usage capped at its limit, since responses are
    /// buffered regardless of limits. Index 0 is for callers without access to the reserve, 1 for those with it.
    /// Signed, since one thread may subtract bytes that another has yet to add.
    within_bounds: [AtomicIsize; 2],
    long_running: AtomicUsize,
}

/// The quotas of all callers.
pub(super) struct Quotas {
    hasher: RandomState,
    /// Never held across an await or code that can panic.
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

    /// The quota of a user.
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

    /// Total buffered bytes and long-running requests.
    pub(super) fn held(&self) -> (usize, usize) {
        (self.sums.bytes.load(Ordering::Relaxed), self.sums.long_running.load(Ordering::Relaxed))
    }
}

/// One caller's usage.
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
    /// Identifies the caller.
    pub(super) fn key(&self) -> u64 {
        self.key
    }

    pub(super) fn level(&self) -> Level {
        self.level
    }

    /// Whether more bytes may be buffered for the caller.
    pub(crate) fn has_room(&self) -> bool {
        let bounds = &self.sums.bounds;
        let load = |sum: &AtomicIsize| usize::try_from(sum.load(Ordering::Relaxed)).unwrap_or(0);
        let [common, reserved] = self.sums.within_bounds.each_ref().map(load);
        self.bytes.load(Ordering::Relaxed) < bounds.bytes_per_caller
            && common.min(common_part(bounds.bytes)) + reserved < self.part(bounds.bytes)
    }

    /// Whether the caller's usage is at least twice its limit, so that streams should pause until it reads.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= 2 * self.sums.bounds.bytes_per_caller
    }

    /// Charges bytes that are already allocated, regardless of limits.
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

    /// How many of `bytes`, added to a usage of `below`, are within the per-caller limit.
    fn within_bound(&self, below: usize, bytes: usize) -> isize {
        self.sums.bounds.bytes_per_caller.saturating_sub(below).min(bytes).cast_signed()
    }

    fn sum(&self) -> &AtomicIsize {
        &self.sums.within_bounds[usize::from(self.level.has_reserve())]
    }

    /// Charges a response until it is sent or dropped.
    pub(crate) fn counted(self: &Arc<Quota>, bytes: Bytes) -> Bytes {
        if bytes.len() < COUNTED_BYTES_MIN {
            return bytes;
        }
        let held = self.hold(bytes.len());
        Bytes::from_owner(Counted { bytes, _held: held })
    }

    /// Counts a long-running request until the guard is dropped; `None` if a limit is reached.
    pub(crate) fn long_running(self: &Arc<Quota>) -> Option<LongRunning> {
        let bounds = &self.sums.bounds;
        let own = self.long_running.fetch_add(1, Ordering::Relaxed);
        let all = self.sums.long_running.fetch_add(1, Ordering::Relaxed);
        let counted = LongRunning { quota: Arc::clone(self) };
        (own < bounds.long_running_per_caller && all < self.part(bounds.long_running)).then_some(counted)
    }

    /// The part of the total limit `all` that callers of this level may use.
    fn part(&self, all: usize) -> usize {
        if self.level.has_reserve() { all } else { common_part(all) }
    }
}

/// The part of `all` outside the reserve for cluster administrators and components.
fn common_part(all: usize) -> usize {
    all / 10 * 9
}

/// Bytes charged to a caller until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    bytes: usize,
}

impl Reservation {
    /// Charges more bytes; returns whether usage is within the limits.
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

/// Counts a long-running request until it is dropped.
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

/// Response bytes and their reservation.
struct Counted {
    bytes: Bytes,
    _held: Reservation,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
