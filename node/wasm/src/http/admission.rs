//! Limits the concurrent requests of a container, in total and per caller.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use isopod_node_net::local::Caller;
use tokio::sync::OwnedSemaphorePermit;

use crate::resources::pool::Permits;

/// Maximum concurrent requests of one container.
pub(super) const CONCURRENT: usize = 512;
/// Maximum concurrent requests of one caller, which leaves capacity for the others.
const OF_ONE_CALLER: usize = 448;
/// Idle callers are dropped from the map once it has this many entries.
const CALLERS: usize = 64;

/// The concurrency limiter of one container.
pub(super) struct Admission {
    all: Permits,
    /// The number of permits for each caller.
    of_one_caller: usize,
    callers: Mutex<HashMap<IpAddr, Arc<Permits>>>,
}

/// A request's permit, released on drop.
pub(super) struct Permit {
    _of_all: OwnedSemaphorePermit,
    _of_caller: OwnedSemaphorePermit,
    /// Keeps the caller's entry in the map.
    _caller: Arc<Permits>,
}

impl Admission {
    /// Divides the limits by `weight`, the number of pool slots that one instance takes.
    pub(super) fn new(weight: usize) -> Self {
        Self {
            all: Permits::new(CONCURRENT / weight),
            of_one_caller: OF_ONE_CALLER / weight,
            callers: Mutex::default(),
        }
    }

    /// Waits for a permit, with a timeout and a bounded queue. `None` if none is available or admission is closed.
    pub(super) async fn enter(&self, caller: Caller) -> Option<Permit> {
        let caller = self.permits_of(caller.addr);
        let of_caller = caller.take(1).await?;
        Some(Permit { _of_all: self.all.take(1).await?, _of_caller: of_caller, _caller: caller })
    }

    /// Refuses all further requests.
    pub(super) fn close(&self) {
        self.all.free.close();
        self.callers().values().for_each(|places| places.free.close());
    }

    fn permits_of(&self, caller: IpAddr) -> Arc<Permits> {
        let mut callers = self.callers();
        if callers.len() >= CALLERS && !callers.contains_key(&caller) {
            callers.retain(|_, places| Arc::strong_count(places) > 1);
        }
        callers.entry(caller).or_insert_with(|| Arc::new(Permits::new(self.of_one_caller))).clone()
    }

    fn callers(&self) -> MutexGuard<'_, HashMap<IpAddr, Arc<Permits>>> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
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
