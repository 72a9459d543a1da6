//! Who is let in to a container: so many requests at once, of which one caller has most at most.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::local::Caller;

/// Requests one container works on at once.
const CONCURRENT: usize = 512;
/// How many of them may be one caller's. The others are let in however many that one sends.
const OF_ONE_CALLER: usize = 448;
/// Requests that wait for one of these to end; the next is refused, to be tried elsewhere.
const WAITING: usize = 512;
/// How long they wait.
const WAIT: Duration = Duration::from_secs(2);
/// When so many callers are known, those that ask for nothing now are forgotten.
const CALLERS: usize = 64;

/// The way in to one container.
pub(super) struct Admission {
    all: Places,
    /// Places that one caller may have.
    of_one_caller: usize,
    callers: Mutex<HashMap<IpAddr, Arc<Places>>>,
}

/// Places for requests, and how many wait for one.
struct Places {
    free: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// A request's place, until it is dropped.
pub(super) struct Place {
    _of_all: OwnedSemaphorePermit,
    _of_caller: OwnedSemaphorePermit,
    /// Keeps the caller known.
    _caller: Arc<Places>,
}

impl Admission {
    /// For a component of which an instance takes the room of `weight` usual ones, and which gets no more of it for that.
    pub(super) fn new(weight: usize) -> Self {
        Self {
            all: Places::new(CONCURRENT / weight),
            of_one_caller: OF_ONE_CALLER / weight,
            callers: Mutex::default(),
        }
    }

    /// Waits for room, but not long, and not behind many. `None`: there is none, or nobody is let in any more.
    pub(super) async fn enter(&self, caller: Caller) -> Option<Place> {
        let caller = self.places_of(caller.addr);
        let of_caller = caller.take().await?;
        Some(Place { _of_all: self.all.take().await?, _of_caller: of_caller, _caller: caller })
    }

    /// Lets nobody in from now on.
    pub(super) fn close(&self) {
        self.all.free.close();
        self.callers().values().for_each(|places| places.free.close());
    }

    fn places_of(&self, caller: IpAddr) -> Arc<Places> {
        let mut callers = self.callers();
        if callers.len() >= CALLERS && !callers.contains_key(&caller) {
            callers.retain(|_, places| Arc::strong_count(places) > 1);
        }
        callers.entry(caller).or_insert_with(|| Arc::new(Places::new(self.of_one_caller))).clone()
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<IpAddr, Arc<Places>>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn new(count: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), waiting: AtomicUsize::new(0) }
    }

    async fn take(&self) -> Option<OwnedSemaphorePermit> {
        acquire(&self.free, &self.waiting).await
    }
}

/// Takes one of what there is so much of, or waits for it. `None`: too many wait already, it takes too long, or there will
/// be no more.
pub(super) async fn acquire(
    semaphore: &Arc<Semaphore>,
    waiting: &AtomicUsize,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(permit) = semaphore.clone().try_acquire_owned() {
        return Some(permit);
    }
    if semaphore.is_closed() || waiting.fetch_add(1, Ordering::Relaxed) >= WAITING {
        waiting.fetch_sub(1, Ordering::Relaxed);
        return None;
    }
    let waited = Waiting(waiting);
    let permit = tokio::time::timeout(WAIT, semaphore.clone().acquire_owned()).await;
    drop(waited);
    permit.ok()?.ok()
}

/// One who waits, also if it gives up by being dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn caller(number: usize) -> Caller {
        Caller { addr: IpAddr::from([127, 42, 1, u8::try_from(number).unwrap()]) }
    }

    #[tokio::test]
    async fn no_caller_has_all_places() {
        let admission = Admission::new(1);
        let mut inside = Vec::new();
        while let Some(entered) = admission.enter(caller(1)).now_or_never() {
            inside.push(entered.unwrap());
        }
        assert_eq!(inside.len(), OF_ONE_CALLER);
        for _ in OF_ONE_CALLER..CONCURRENT {
            inside.push(admission.enter(caller(2)).now_or_never().expect("there is room").unwrap());
        }
        assert!(admission.enter(caller(2)).now_or_never().is_none(), "now it waits");
        inside.remove(0);
        assert!(admission.enter(caller(3)).now_or_never().is_some());
        admission.close();
        assert!(admission.enter(caller(3)).await.is_none());
    }

    #[tokio::test]
    async fn callers_that_are_gone_are_forgotten() {
        let admission = Admission::new(1);
        let stays = admission.enter(caller(0)).await;
        for number in 1..=255 {
            admission.enter(caller(number)).await.expect("there is room");
        }
        assert!(admission.callers().len() <= CALLERS && admission.callers().contains_key(&caller(0).addr));
        drop(stays);
    }
}
