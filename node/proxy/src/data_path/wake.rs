//! Holds requests and connections that no endpoint can accept yet.
//!
//! Any Service gets a short wait, for routes that are about to change. One whose Deployment scales to zero gets a long
//! wait, in a bounded queue that the leader polls to decide what to scale up.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use isopod_traffic::idle::{DEMAND_WAIT, Demand, ServiceRef};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::DataPath;
use super::routes::Route;
use crate::facts::ServiceName;

/// The short wait: longer than a route change takes to arrive, shorter than a client's timeout.
const LONGEST_HOLD: Duration = Duration::from_secs(1);

/// How often a waiting request retries, in addition to each route change: a container that starts to listen changes no
/// route. The interval grows with the wait.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Maximum waiting requests and connections, per Service and per node.
pub(crate) const QUEUE_PER_SERVICE: usize = if cfg!(test) { 8 } else { 1024 };
const QUEUE_PER_NODE: usize = 4096;

/// While requests are waiting, the leader's long poll returns at least this often.
const REMINDER: Duration = Duration::from_secs(1);

/// The requests that wait for a scale-up from zero.
#[derive(Default)]
pub(crate) struct WakeQueue {
    state: Mutex<State>,
    /// Changes when a Service gets its first waiting request, or its first timeout.
    version: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    waiting: HashMap<Arc<ServiceName>, usize>,
    total: usize,
    timed_out: HashSet<Arc<ServiceName>>,
}

impl WakeQueue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn announce(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    /// The Services that have waiting requests. Returns once the version differs from `after`, or after a timeout.
    pub(crate) async fn demand(&self, after: Option<u64>) -> Demand {
        let mut versions = self.version.subscribe();
        let wait = if self.state().total > 0 { REMINDER } else { DEMAND_WAIT };
        drop(timeout(wait, versions.wait_for(|version| Some(*version) != after)).await);
        let version = *versions.borrow();
        let named = |name: &ServiceName| ServiceRef {
            namespace: name.namespace.to_string(),
            name: name.name.to_string(),
        };
        let mut state = self.state();
        let timed_out = state.timed_out.drain().map(|name| named(&name)).collect();
        Demand { version, waiting: state.waiting.keys().map(|name| named(name)).collect(), timed_out }
    }
}

/// A place in the queue.
struct Ticket<'a> {
    path: &'a DataPath,
    service: Arc<ServiceName>,
    timeout: Duration,
}

impl<'a> Ticket<'a> {
    fn take(path: &'a DataPath, service: &Arc<ServiceName>, timeout: Duration) -> Option<Ticket<'a>> {
        let mut state = path.wakes.state();
        let before = state.waiting.get(service).copied().unwrap_or(0);
        if before >= QUEUE_PER_SERVICE || state.total >= QUEUE_PER_NODE {
            return None;
        }
        state.waiting.insert(Arc::clone(service), before + 1);
        state.total += 1;
        drop(state);
        path.metrics.wake_waiting.inc();
        if before == 0 {
            path.wakes.announce();
        }
        Some(Ticket { path, service: Arc::clone(service), timeout })
    }

    fn expire(&self) {
        let mut state = self.path.wakes.state();
        let is_new =
            state.timed_out.len() < QUEUE_PER_NODE && state.timed_out.insert(Arc::clone(&self.service));
        drop(state);
        if is_new {
            self.path.wakes.announce();
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.path.metrics.wake_waiting.dec();
        let mut state = self.path.wakes.state();
        state.total -= 1;
        if let Some((service, count @ 2..)) = state.waiting.remove_entry(&self.service) {
            state.waiting.insert(service, count - 1);
        }
    }
}

/// Why a Service at zero did not get a pod in time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WakeError {
    QueueFull,
    TimedOut(Duration),
}

impl fmt::Display for WakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WakeError::QueueFull => f.write_str("too many requests are waiting for a pod to start"),
            WakeError::TimedOut(timeout) => {
                write!(
                    f,
                    "no pod became ready within {}s; see the events of its Deployment",
                    timeout.as_secs()
                )
            }
        }
    }
}

/// The wait of one request or connection.
#[derive(Default)]
pub(crate) struct Wait<'a> {
    since: Option<Instant>,
    ticket: Option<Ticket<'a>>,
}

impl<'a> Wait<'a> {
    /// Waits until a retry is worthwhile, and returns the then current route. None if waiting longer cannot help.
    /// `may_hold` says whether the last failure qualifies for the short wait.
    pub(crate) async fn next(
        &mut self,
        path: &'a DataPath,
        route: &Route,
        may_hold: bool,
    ) -> Result<Option<Route>, WakeError> {
        let failed = |error| {
            path.metrics.wake_failures.inc();
            error
        };
        let waited = self.since.get_or_insert_with(Instant::now).elapsed();
        if self.ticket.is_none()
            && let Some(timeout) = route.port.wake_timeout
            && route.backends().endpoints.iter().all(|endpoint| !endpoint.is_serving(|| path.clock.now_ms()))
        {
            let ticket = Ticket::take(path, &route.port.service, timeout);
            self.ticket = Some(ticket.ok_or_else(|| failed(WakeError::QueueFull))?);
        }
        let interval = match &self.ticket {
            Some(ticket) if waited >= ticket.timeout => {
                ticket.expire();
                return Err(failed(WakeError::TimedOut(ticket.timeout)));
            }
            Some(_) => (waited / 10).clamp(RETRY_MIN, RETRY_MAX),
            None if may_hold && waited < LONGEST_HOLD => RETRY_MIN,
            None => return Ok(None),
        };
        let mut swaps = path.swaps();
        let has_changed =
            |_: &u64| path.routes().renewed(route).is_none_or(|new| !Arc::ptr_eq(&new.port, &route.port));
        drop(timeout(interval, swaps.wait_for(has_changed)).await);
        Ok(path.routes().renewed(route))
    }
}
