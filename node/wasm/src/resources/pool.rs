//! A node-wide pool of a countable resource, such as instances or file descriptors.
//!
//! Three quarters are first come, first served. The last quarter is reserved: each container may take only a few units of it, so
//! greedy containers cannot exhaust the pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The pool's size divided by this is reserved for containers that hold few units.
const RESERVED_FRACTION: usize = 4;
/// Maximum number of waiters on one [`Permits`]. Further callers are refused, so that they can try elsewhere.
const WAITING: usize = 512;
/// The timeout for acquiring a permit.
pub(crate) const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// A semaphore with a bounded number of waiters.
pub(crate) struct Permits {
    pub(crate) free: Arc<Semaphore>,
    pub(crate) waiting: AtomicUsize,
}

impl Permits {
    pub(crate) fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), waiting: AtomicUsize::new(0) }
    }

    /// Takes `count` permits if they are available.
    pub(crate) fn try_take(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_many_owned(count).ok()
    }

    /// Takes `count` permits, waiting if necessary. `None` if there are too many waiters, on timeout, or if closed.
    pub(crate) async fn take(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.try_take(count) {
            return Some(permit);
        }
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if self.free.is_closed() || before >= WAITING {
            return None;
        }
        tokio::time::timeout(ACQUIRE_TIMEOUT, self.free.clone().acquire_many_owned(count)).await.ok()?.ok()
    }
}

/// Decrements the waiter count on drop, including on cancellation.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All units of one resource.
pub(crate) struct ResourcePool {
    pub(crate) all: Permits,
    /// Each unit needs a second permit, from this smaller common set or else from its container's reserve.
    common: Permits,
    /// The size of each container's reserve.
    own: usize,
    /// Notified when `all` or `common` runs out, so that idle holders release their units.
    wanted: Notify,
    wanted_common: Notify,
}

/// One container's handle to the pool.
pub(crate) struct Share {
    pool: Arc<ResourcePool>,
    own: Arc<Semaphore>,
    /// The number of units in each of the container's leases.
    weight: u32,
}

/// Units of the pool, released on drop.
pub(crate) struct Lease {
    _of_all: OwnedSemaphorePermit,
    _second: OwnedSemaphorePermit,
    is_own: bool,
}

impl ResourcePool {
    /// Creates a pool of `total` units, with a reserve of `own` for each container.
    pub(crate) fn new(total: usize, own: usize) -> Arc<Self> {
        Arc::new(Self {
            all: Permits::new(total),
            common: Permits::new(total - total / RESERVED_FRACTION),
            own,
            wanted: Notify::new(),
            wanted_common: Notify::new(),
        })
    }

    /// Creates the handle of a container that takes `weight` units at a time.
    pub(crate) fn share(self: &Arc<Self>, weight: u32) -> Share {
        let own = Arc::new(Semaphore::new(self.own.max(weight as usize)));
        Share { pool: self.clone(), own, weight }
    }

    /// Resolves when a waiter needs the units that `taken` holds.
    pub(crate) async fn wanted(&self, taken: &Lease) {
        tokio::select! {
            () = self.wanted.notified() => {}
            () = self.wanted_common.notified(), if !taken.is_own => {}
        }
    }
}

impl Share {
    /// Takes a lease if one is available to the container now.
    pub(crate) fn try_take(&self) -> Option<Lease> {
        let (second, is_own) = self.try_second()?;
        Some(Lease { _of_all: self.pool.all.try_take(self.weight)?, _second: second, is_own })
    }

    /// Takes a lease, waiting as [`Permits::take`] does. Cancel-safe.
    pub(crate) async fn take(&self) -> Option<Lease> {
        let ResourcePool { all, common, wanted, wanted_common, .. } = &*self.pool;
        let (second, is_own) = match self.try_second() {
            Some(second) => second,
            None => {
                (0..self.weight).for_each(|_| wanted_common.notify_one());
                // Boxed: it would make the future of every request larger.
                Box::pin(async {
                    tokio::select! {
                        own = self.own.clone().acquire_many_owned(self.weight) => Some((own.ok()?, true)),
                        common = common.take(self.weight) => Some((common?, false)),
                    }
                })
                .await?
            }
        };
        (all.free.available_permits()..self.weight as usize).for_each(|_| wanted.notify_one());
        Some(Lease { _of_all: all.take(self.weight).await?, _second: second, is_own })
    }

    fn try_second(&self) -> Option<(OwnedSemaphorePermit, bool)> {
        match self.pool.common.try_take(self.weight) {
            Some(common) => Some((common, false)),
            None => Some((self.own.clone().try_acquire_many_owned(self.weight).ok()?, true)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn all_of(share: &Share) -> Vec<Lease> {
        std::iter::from_fn(|| share.try_take()).collect()
    }

    #[test]
    fn those_who_take_all_they_get_leave_some_for_others() {
        let pool = ResourcePool::new(100, 4);
        let taken = [(); 8].map(|()| all_of(&pool.share(1)));
        assert_eq!(taken.each_ref().map(Vec::len), [79, 4, 4, 4, 4, 4, 1, 0]);
        drop(taken);
        assert_eq!(all_of(&pool.share(1)).len(), 79);
        assert_eq!(all_of(&pool.share(16)).len(), 5);
    }

    #[tokio::test]
    async fn who_waits_gets_one_of_its_own_or_one_that_another_lets_go() {
        let pool = ResourcePool::new(100, 1);
        let (greedy, modest) = (pool.share(1), pool.share(1));
        let (mut many, one) = (all_of(&greedy), all_of(&modest));
        let mut second = Box::pin(modest.take());
        assert!((&mut second).now_or_never().is_none());
        assert!(pool.wanted(&one[0]).now_or_never().is_none(), "its going would not help");
        assert!(pool.wanted(&many[1]).now_or_never().is_some());
        drop(one);
        let second = second.await.expect("its own");

        let mut third = Box::pin(modest.take());
        assert!((&mut third).now_or_never().is_none());
        many.remove(0);
        assert!(second.is_own && !third.await.expect("the other's").is_own);
    }
}
