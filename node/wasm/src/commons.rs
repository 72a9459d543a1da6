//! What the containers of a node have only so much of together: instances, and descriptors.
//!
//! Three quarters go to whoever comes first. The last quarter is for a few that each container has a claim to: so however much
//! some containers want, a part is left for those that want little.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// One in so many is left for containers that hold few.
const KEPT_FRACTION: usize = 4;
/// Those who wait for a permit of one [`Stock`]; the next is refused, to try elsewhere.
const WAITING: usize = 512;
/// How long they wait.
pub(super) const WAIT: Duration = Duration::from_secs(2);

/// Permits, and those who wait for one.
pub(super) struct Stock {
    pub(super) free: Arc<Semaphore>,
    pub(super) waiting: AtomicUsize,
}

impl Stock {
    pub(super) fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), waiting: AtomicUsize::new(0) }
    }

    /// Takes so many if they are there.
    pub(super) fn try_take(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_many_owned(count).ok()
    }

    /// Takes them, or waits. `None`: too many wait already, it takes too long, or there will be no more.
    pub(super) async fn take(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.try_take(count) {
            return Some(permit);
        }
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        if self.free.is_closed() || before >= WAITING {
            return None;
        }
        tokio::time::timeout(WAIT, self.free.clone().acquire_many_owned(count)).await.ok()?.ok()
    }
}

/// One who waits, also if it gives up by being dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All that there is of one thing.
pub(super) struct Commons {
    pub(super) all: Stock,
    /// Each needs a second permit: one of these, which are fewer, or else one of its container's own.
    common: Stock,
    /// How many of its own a container has.
    own: usize,
    /// Told when the one or the other has run out: who holds one without need then lets it go.
    wanted: Notify,
    wanted_common: Notify,
}

/// One container's way to them.
pub(super) struct Share {
    commons: Arc<Commons>,
    own: Arc<Semaphore>,
    /// Each of the container's counts as so many.
    weight: u32,
}

/// One of them, until it is dropped.
pub(super) struct Taken {
    _of_all: OwnedSemaphorePermit,
    _second: OwnedSemaphorePermit,
    is_own: bool,
}

impl Commons {
    /// So many in all, of which each container has a claim to `own`.
    pub(super) fn new(total: usize, own: usize) -> Arc<Self> {
        Arc::new(Self {
            all: Stock::new(total),
            common: Stock::new(total - total / KEPT_FRACTION),
            own,
            wanted: Notify::new(),
            wanted_common: Notify::new(),
        })
    }

    /// For another container, which takes `weight` at a time.
    pub(super) fn share(self: &Arc<Self>, weight: u32) -> Share {
        let own = Arc::new(Semaphore::new(self.own.max(weight as usize)));
        Share { commons: self.clone(), own, weight }
    }

    /// Returns when somebody waits for what the holder of `taken` could let go.
    pub(super) async fn wanted(&self, taken: &Taken) {
        tokio::select! {
            () = self.wanted.notified() => {}
            () = self.wanted_common.notified(), if !taken.is_own => {}
        }
    }
}

impl Share {
    /// Takes one if the container may have it now.
    pub(super) fn try_take(&self) -> Option<Taken> {
        let (second, is_own) = self.try_second()?;
        Some(Taken { _of_all: self.commons.all.try_take(self.weight)?, _second: second, is_own })
    }

    /// The same, and waits as [`Stock::take`] does. Cancel-safe.
    pub(super) async fn take(&self) -> Option<Taken> {
        let Commons { all, common, wanted, wanted_common, .. } = &*self.commons;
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
        Some(Taken { _of_all: all.take(self.weight).await?, _second: second, is_own })
    }

    fn try_second(&self) -> Option<(OwnedSemaphorePermit, bool)> {
        match self.commons.common.try_take(self.weight) {
            Some(common) => Some((common, false)),
            None => Some((self.own.clone().try_acquire_many_owned(self.weight).ok()?, true)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn all_of(share: &Share) -> Vec<Taken> {
        std::iter::from_fn(|| share.try_take()).collect()
    }

    #[test]
    fn those_who_take_all_they_get_leave_some_for_others() {
        let commons = Commons::new(100, 4);
        let taken = [(); 8].map(|()| all_of(&commons.share(1)));
        assert_eq!(taken.each_ref().map(Vec::len), [79, 4, 4, 4, 4, 4, 1, 0]);
        drop(taken);
        assert_eq!(all_of(&commons.share(1)).len(), 79);
        assert_eq!(all_of(&commons.share(16)).len(), 5);
    }

    #[tokio::test]
    async fn who_waits_gets_one_of_its_own_or_one_that_another_lets_go() {
        let commons = Commons::new(100, 1);
        let (greedy, modest) = (commons.share(1), commons.share(1));
        let (mut many, one) = (all_of(&greedy), all_of(&modest));
        let mut second = Box::pin(modest.take());
        assert!((&mut second).now_or_never().is_none());
        assert!(commons.wanted(&one[0]).now_or_never().is_none(), "its going would not help");
        assert!(commons.wanted(&many[1]).now_or_never().is_some());
        drop(one);
        let second = second.await.expect("its own");

        let mut third = Box::pin(modest.take());
        assert!((&mut third).now_or_never().is_none());
        many.remove(0);
        assert!(second.is_own && !third.await.expect("the other's").is_own);
    }
}
