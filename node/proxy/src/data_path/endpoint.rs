//! The live state of one endpoint: its handler, its requests in flight, and whether it is ejected.
//!
//! An [`Endpoint`] lives as long as any route names its address, so load and health survive route changes. Its fields
//! are atomics: the data path takes no lock.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use isopod_node_net::local::{LocalPods, Slot};
use tokio::time::Instant;

use super::remote::Pool;
use crate::balance::State;
use crate::facts::Locality;

/// The duration of the first ejection; each consecutive failure doubles it.
const FIRST_EJECTION: Duration = Duration::from_millis(500);

/// The longest ejection, so that a recovered endpoint is soon used again.
const LONGEST_EJECTION: Duration = Duration::from_secs(30);

/// Milliseconds since the proxy was created; never 0, which means "not ejected".
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Clock {
        Clock(Instant::now())
    }

    pub(crate) fn now_ms(self) -> u64 {
        // A u64 of milliseconds outlasts any process.
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }
}

/// An address that serves requests.
pub(crate) struct Endpoint {
    pub(crate) addr: SocketAddr,
    pub(crate) place: Locality,
    /// The in-process handler's slot, which may be empty.
    pub(crate) slot: Arc<Slot>,
    /// Its idle connections.
    pub(crate) pool: Pool,
    /// It is on another node, which has reported that it is a `wasi:http` handler.
    is_remote_handler: AtomicBool,
    in_flight: AtomicU32,
    failures: AtomicU32,
    ejected_until_ms: AtomicU64,
    /// Until this time it gets no traffic through a Service, because its Deployment is scaling to zero.
    retired_until_ms: AtomicU64,
    was_reached: AtomicBool,
}

impl Endpoint {
    pub(crate) fn new(addr: SocketAddr, place: Locality, slot: Arc<Slot>) -> Endpoint {
        Endpoint {
            addr,
            place,
            slot,
            pool: Pool::default(),
            is_remote_handler: AtomicBool::new(false),
            in_flight: AtomicU32::new(0),
            failures: AtomicU32::new(0),
            ejected_until_ms: AtomicU64::new(0),
            retired_until_ms: AtomicU64::new(0),
            was_reached: AtomicBool::new(false),
        }
    }

    /// Counts a request or connection until the returned guard is dropped.
    pub(crate) fn enter(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(Arc::clone(self))
    }

    /// Its state for the balancer. The clock is read only if it was ejected or retired.
    pub(crate) fn state(&self, now_ms: impl Fn() -> u64) -> State {
        let retired_until = self.retired_until_ms.load(Ordering::SeqCst);
        if self.is_silent() || (retired_until != 0 && now_ms() < retired_until) {
            return State::Unusable;
        }
        let load = self.in_flight.load(Ordering::Relaxed);
        match self.ejected_until_ms.load(Ordering::Relaxed) {
            0 => State::Fit(load),
            until if now_ms() >= until => State::Fit(load),
            _ => State::Ejected(load),
        }
    }

    /// Excludes it from balancing until `until_ms`; 0 cancels that.
    pub(crate) fn retire(&self, until_ms: u64) {
        self.retired_until_ms.store(until_ms, Ordering::SeqCst);
    }

    /// Whether it has served traffic and can serve more, as opposed to starting or stopping.
    pub(crate) fn is_serving(&self, now_ms: impl Fn() -> u64) -> bool {
        self.was_reached.load(Ordering::Relaxed) && self.state(now_ms) != State::Unusable
    }

    /// Whether it is a pod of this node that serves nothing, because it is starting or gone. Its address must not be
    /// tried over TCP, where a closing listener could accept the request and lose it, or another program could respond.
    pub(crate) fn is_silent(&self) -> bool {
        let slot = &self.slot;
        self.place == Locality::Here && !slot.is_registered() && !slot.is_housed() && !slot.is_listening()
    }

    /// Whether it is reached over TCP: it is on another node, or has its own network namespace or socket on this one.
    pub(crate) fn is_connected_to(&self) -> bool {
        self.place != Locality::Here || self.slot.is_housed() || self.slot.is_claimed()
    }

    /// Whether an in-process handler serves its requests.
    pub(crate) fn has_local_handler(&self) -> bool {
        self.slot.is_registered()
    }

    /// Whether a request to it is an in-process call. Also true if it serves nothing, which may have become the case
    /// since it was picked.
    pub(crate) fn is_called_in_process(&self) -> bool {
        self.has_local_handler() || !self.is_connected_to() || self.is_silent()
    }

    /// Whether it is known to be a `wasi:http` handler on another node.
    pub(crate) fn is_remote_handler(&self) -> bool {
        self.is_remote_handler.load(Ordering::Relaxed)
    }

    pub(crate) fn set_remote_handler(&self, is_handler: bool) {
        self.is_remote_handler.store(is_handler, Ordering::Relaxed);
    }

    /// Records that the endpoint could not be reached, which ejects it for a while.
    pub(crate) fn failed(&self, now_ms: u64) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        self.ejected_until_ms.store(now_ms + ejection(failures), Ordering::Relaxed);
    }

    /// Records that the endpoint was reached.
    pub(crate) fn reached(&self) {
        if !self.was_reached.load(Ordering::Relaxed) {
            self.was_reached.store(true, Ordering::Relaxed);
        }
        if self.failures.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
            self.ejected_until_ms.store(0, Ordering::Relaxed);
        }
    }

    /// The number of its requests and connections in flight.
    #[cfg(test)]
    pub(crate) fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.addr, self.place)
    }
}

/// The duration of an ejection after this many earlier consecutive failures, in milliseconds.
fn ejection(failures: u32) -> u64 {
    isopod_retry::exponential(FIRST_EJECTION, LONGEST_EJECTION, failures.saturating_add(1)).as_millis() as u64
}

/// Counts one request or connection of an endpoint, until dropped.
pub(crate) struct InFlight(Arc<Endpoint>);

impl InFlight {
    pub(crate) fn endpoint(&self) -> &Arc<Endpoint> {
        &self.0
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All endpoints that routes refer to, keyed by address and by whether they are on this node. An address has both
/// entries only while a move propagates.
pub(crate) struct Endpoints {
    local: LocalPods,
    known: Mutex<HashMap<(SocketAddr, bool), Weak<Endpoint>>>,
}

impl Endpoints {
    pub(crate) fn new(local: LocalPods) -> Endpoints {
        Endpoints { local, known: Mutex::default() }
    }

    /// The endpoint of this address. Returns the same instance as long as a reference to it exists.
    pub(crate) fn intern(&self, addr: SocketAddr, place: Locality) -> Arc<Endpoint> {
        let mut known = self.known();
        let key = (addr, place == Locality::Here);
        if let Some(endpoint) = known.get(&key).and_then(Weak::upgrade).filter(|known| known.place == place) {
            return endpoint;
        }
        let endpoint = Arc::new(Endpoint::new(addr, place, self.local.slot(addr)));
        known.insert(key, Arc::downgrade(&endpoint));
        endpoint
    }

    /// The endpoint of this address, if it is known.
    pub(crate) fn get(&self, addr: SocketAddr) -> Option<Arc<Endpoint>> {
        let known = self.known();
        [true, false].iter().find_map(|is_here| known.get(&(addr, *is_here))?.upgrade())
    }

    /// Removes endpoints that no route refers to, and closes connections that have been unused for `idle`.
    pub(crate) fn sweep(&self, idle: Duration) {
        self.known().retain(|_, endpoint| {
            endpoint.upgrade().is_some_and(|endpoint| {
                endpoint.pool.close_idle(idle);
                true
            })
        });
    }

    /// Closes the idle connections of some endpoints.
    pub(crate) fn close_idle(&self, of: impl Fn(&Endpoint) -> bool) {
        let all: Vec<_> = self.known().values().filter_map(Weak::upgrade).collect();
        all.iter()
            .filter(|endpoint| of(endpoint))
            .for_each(|endpoint| endpoint.pool.close_idle(Duration::ZERO));
    }

    fn known(&self) -> MutexGuard<'_, HashMap<(SocketAddr, bool), Weak<Endpoint>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(place: Locality) -> (LocalPods, Endpoint) {
        let local = LocalPods::default();
        let addr = "127.42.0.5:80".parse().unwrap();
        let slot = local.slot(addr);
        (local, Endpoint::new(addr, place, slot))
    }

    #[test]
    fn failures_in_a_row_eject_for_longer_and_one_success_forgives() {
        let (_local, endpoint) = endpoint(Locality::Elsewhere);
        assert_eq!(endpoint.state(|| 1), State::Fit(0));
        let mut now_ms = 1;
        for ejected_ms in [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000] {
            endpoint.failed(now_ms);
            assert_eq!(endpoint.state(|| now_ms + ejected_ms - 1), State::Ejected(0));
            now_ms += ejected_ms;
            assert_eq!(endpoint.state(|| now_ms), State::Fit(0));
        }
        endpoint.failed(now_ms);
        endpoint.reached();
        assert_eq!(endpoint.state(|| now_ms), State::Fit(0));
    }

    #[test]
    fn pod_of_this_node_is_usable_only_while_registered() {
        let (_local, endpoint) = endpoint(Locality::Here);
        assert_eq!(endpoint.state(|| 1), State::Unusable);
    }

    #[test]
    fn load_is_what_is_in_flight() {
        let (_local, endpoint) = endpoint(Locality::Elsewhere);
        let endpoint = Arc::new(endpoint);
        let (one, two) = (endpoint.enter(), endpoint.enter());
        assert_eq!(endpoint.in_flight(), 2);
        drop(one);
        assert_eq!(endpoint.state(|| 1), State::Fit(1));
        drop(two);
        assert_eq!(endpoint.in_flight(), 0);
    }

    #[test]
    fn endpoint_is_the_same_while_held_and_forgotten_after() {
        let endpoints = Endpoints::new(LocalPods::default());
        let addr = "127.42.0.5:80".parse().unwrap();
        let held = endpoints.intern(addr, Locality::Elsewhere);
        assert!(Arc::ptr_eq(&held, &endpoints.intern(addr, Locality::Elsewhere)));
        drop(held);
        endpoints.sweep(Duration::ZERO);
        assert!(endpoints.known().is_empty());
    }
}
