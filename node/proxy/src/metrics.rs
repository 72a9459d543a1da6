//! The proxy's metrics, registered under the prefix of the given registry.

mod counters;
mod exposition;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Instant;

use http::StatusCode;
use isopod_traffic::{Client, Report, ServiceTraffic};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use self::counters::{Codes, Edges, Latencies, Load};
use crate::facts::ServiceName;

/// The proxy's metrics. Clones share the counters.
#[derive(Clone, Default)]
pub(crate) struct Metrics {
    tables: Arc<Tables>,
    /// Requests and connections that were tried on another endpoint.
    pub(crate) retries: Counter,
    /// Endpoints temporarily ejected after a failure.
    pub(crate) ejections: Counter,
    /// Open client connections.
    pub(crate) connections: Gauge,
    /// Connections that were closed because of a limit.
    pub(crate) refused: Counter,
    /// Addresses with an open listener.
    pub(crate) listeners: Gauge,
    /// Addresses whose listener could not be opened.
    pub(crate) listeners_failed: Gauge,
    /// Cluster addresses of Services at zero that have no listener.
    pub(crate) listeners_skipped: Gauge,
    /// Other nodes whose link is down.
    pub(crate) peers_down: Gauge,
    /// Requests and connections that wait for a Deployment to scale up from zero.
    pub(crate) wake_waiting: Gauge,
    /// Waiting requests and connections that were refused or timed out.
    pub(crate) wake_failures: Counter,
}

/// The counters of all Services and routes.
struct Tables {
    started: Instant,
    epoch: u64,
    services: Table<Arc<ServiceName>, ServiceStats>,
    routes: Table<RouteName, RouteStats>,
}

impl Default for Tables {
    fn default() -> Tables {
        let epoch = rand::random::<u32>().into();
        Tables {
            started: Instant::now(),
            epoch,
            services: Table(Mutex::default()),
            routes: Table(Mutex::default()),
        }
    }
}

impl Tables {
    /// Microseconds since the proxy was created.
    fn now(&self) -> u64 {
        let elapsed = self.started.elapsed();
        elapsed.as_secs() * 1_000_000 + u64::from(elapsed.subsec_micros())
    }
}

/// Counters by name, held weakly.
struct Table<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K: Hash + Eq, V> Table<K, V> {
    fn lock(&self) -> MutexGuard<'_, HashMap<K, Weak<V>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get_or_insert(&self, key: K, make: impl FnOnce() -> V) -> Arc<V> {
        let mut all = self.lock();
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let value = Arc::new(make());
            all.insert(key, Arc::downgrade(&value));
            value
        })
    }

    /// Removes a dropped value, unless it has already been replaced.
    fn release(&self, key: &K) {
        let mut all = self.lock();
        if all.get(key).is_some_and(|value| value.strong_count() == 0) {
            all.remove(key);
        }
    }

    fn values(&self) -> Vec<Arc<V>> {
        self.lock().values().filter_map(Weak::upgrade).collect()
    }
}

impl Metrics {
    /// Metrics that `registry` exposes.
    pub(crate) fn registered(registry: &mut Registry) -> Metrics {
        let all = Metrics::default();
        registry.register_collector(Box::new(exposition::Exposition(Arc::clone(&all.tables))));
        for (name, help, counter) in [
            ("retries", "Requests and connections retried on another endpoint", &all.retries),
            ("refused_connections", "Client connections closed because of a limit", &all.refused),
            ("ejections", "Endpoints temporarily ejected after a failure", &all.ejections),
            (
                "wake_failures",
                "Requests that failed while waiting for a scale-up from zero",
                &all.wake_failures,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        for (name, help, gauge) in [
            ("connections", "Open client connections", &all.connections),
            ("listeners", "Addresses with an open listener", &all.listeners),
            ("listeners_failed", "Addresses whose listener could not be opened", &all.listeners_failed),
            (
                "listeners_skipped",
                "Cluster addresses of Services at zero without a listener",
                &all.listeners_skipped,
            ),
            ("peers_down", "Other nodes whose link is down", &all.peers_down),
            ("wake_waiting", "Requests waiting for a scale-up from zero", &all.wake_waiting),
        ] {
            registry.register(name, help, gauge.clone());
        }
        all
    }

    /// Microseconds since the proxy was created.
    pub(crate) fn now(&self) -> u64 {
        self.tables.now()
    }

    /// The counters of one Service; they leave the registry when the last holder drops them.
    pub(crate) fn service(&self, name: &Arc<ServiceName>) -> Arc<ServiceStats> {
        let make = || ServiceStats {
            name: Arc::clone(name),
            tables: Arc::clone(&self.tables),
            used: OnceLock::new(),
        };
        self.tables.services.get_or_insert(Arc::clone(name), make)
    }

    /// As [`Self::service`], for an Ingress or an HTTPRoute.
    pub(crate) fn route(&self, kind: &'static str, namespace: &str, name: &str) -> Arc<RouteStats> {
        let name = RouteName { kind, namespace: namespace.into(), name: name.into() };
        let make =
            || RouteStats { name: name.clone(), tables: Arc::clone(&self.tables), used: OnceLock::new() };
        self.tables.routes.get_or_insert(name.clone(), make)
    }

    /// The counters of the Services of one namespace, or of all.
    pub(crate) fn report(&self, namespace: Option<&str>) -> Report {
        let (all, now) = (self.tables.services.values(), self.now());
        let wanted =
            all.iter().filter(|stats| namespace.is_none_or(|wanted| *stats.name.namespace == *wanted));
        let services = wanted.filter_map(|stats| stats.traffic(now)).collect();
        Report { epoch: self.tables.epoch, uptime_micros: now, services }
    }
}

/// The counters of one Service. They take memory only once it has had traffic.
pub(crate) struct ServiceStats {
    name: Arc<ServiceName>,
    tables: Arc<Tables>,
    used: OnceLock<Box<ServiceCounters>>,
}

#[derive(Default)]
struct ServiceCounters {
    load: Load,
    codes: Codes,
    edges: Edges,
}

impl ServiceStats {
    fn counters(&self) -> &ServiceCounters {
        self.used.get_or_init(Box::default)
    }

    /// Counts a request or a connection as in flight until the guard is dropped.
    pub(crate) fn enter(self: &Arc<Self>) -> Active {
        let started = self.tables.now();
        self.counters().load.enter(started);
        Active { stats: Arc::clone(self), started }
    }

    /// Microseconds since the last traffic ended, or since the proxy was created.
    pub(crate) fn idle_micros(&self) -> u64 {
        let now = self.tables.now();
        self.used.get().map_or(now, |used| used.load.idle(now))
    }

    fn traffic(&self, now: u64) -> Option<ServiceTraffic> {
        let used = self.used.get()?;
        let (in_flight, busy_micros) = used.load.read(now);
        let (namespace, name) = (self.name.namespace.to_string(), self.name.name.to_string());
        Some(ServiceTraffic { namespace, name, in_flight, busy_micros, edges: used.edges.read() })
    }

    /// Responses counted so far.
    #[cfg(test)]
    pub(crate) fn count(&self, status: StatusCode) -> u64 {
        let codes = self.counters().codes.read();
        codes.iter().find(|(code, _)| *code == status.as_u16()).map_or(0, |(_, count)| *count)
    }
}

impl Drop for ServiceStats {
    fn drop(&mut self) {
        self.tables.services.release(&self.name);
    }
}

impl fmt::Debug for ServiceStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)
    }
}

/// A request or a connection that is in flight to a Service.
pub(crate) struct Active {
    stats: Arc<ServiceStats>,
    started: u64,
}

impl Active {
    /// Counts the head of the response.
    pub(crate) fn responded(&self, client: &Client, status: StatusCode) {
        let (counters, now) = (self.stats.counters(), self.stats.tables.now());
        counters.codes.count(status);
        counters.edges.of(client).latencies.count(status, now.saturating_sub(self.started));
    }

    /// Counts a connection that is relayed as bytes.
    pub(crate) fn connected(&self, client: &Client) {
        self.stats.counters().edges.of(client).connected();
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.stats.counters().load.leave(self.stats.tables.now());
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct RouteName {
    kind: &'static str,
    namespace: Arc<str>,
    name: Arc<str>,
}

/// The counters of one Ingress or HTTPRoute.
pub(crate) struct RouteStats {
    name: RouteName,
    tables: Arc<Tables>,
    used: OnceLock<Box<(Codes, Latencies)>>,
}

impl RouteStats {
    /// Counts the head of the response to a request that arrived at `started`, a value of [`Metrics::now`].
    pub(crate) fn responded(&self, status: StatusCode, started: u64) {
        let (codes, latencies) = &**self.used.get_or_init(Box::default);
        codes.count(status);
        latencies.count(status, self.tables.now().saturating_sub(started));
    }
}

impl Drop for RouteStats {
    fn drop(&mut self) {
        self.tables.routes.release(&self.name);
    }
}

impl fmt::Debug for RouteStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.name.kind, self.name.namespace, self.name.name)
    }
}
