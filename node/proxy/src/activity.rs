//! Serves the control plane's queries about traffic: counters, waiting requests and idle Services.

use std::sync::Arc;

use isopod_traffic::Report;
use isopod_traffic::idle::{Action, Demand, IdleCheck};

use crate::data_path::DataPath;

/// How long a retired endpoint gets no traffic. Its deletion normally arrives much sooner; this bounds the effect of a
/// leader that fails in between.
const RETIREMENT_MS: u64 = 10_000;

/// A handle to one proxy's traffic statistics. Cheap to clone.
#[derive(Clone)]
pub struct Activity(pub(crate) Arc<DataPath>);

impl Activity {
    /// The counters of the Services of one namespace, or of all.
    pub fn report(&self, namespace: Option<&str>) -> Report {
        self.0.metrics.report(namespace)
    }

    /// The Services that have waiting requests. Given the version of an earlier response, waits for a change.
    pub async fn demand(&self, after: Option<u64>) -> Demand {
        self.0.wakes.demand(after).await
    }

    /// Performs an idle check, and returns the milliseconds since the last traffic to any of its Services. That is 0
    /// for a Service whose requests this node would not hold yet.
    pub fn check(&self, check: &IdleCheck) -> u64 {
        let routes = self.0.routes();
        let services: Vec<_> =
            check.services.iter().map(|name| routes.service(&check.namespace, name)).collect();
        let ports = || services.iter().flatten().flat_map(|service| &service.ports);
        let retire_until = |until_ms| {
            let endpoints =
                ports().flat_map(|port| port.inside.endpoints.iter().chain(port.outside.endpoints.iter()));
            endpoints
                .filter(|endpoint| check.pods.contains(&endpoint.addr.ip()))
                .for_each(|own| own.retire(until_ms));
        };
        // Retire before reading the load, so that a request missed by that read sees the retirement.
        if check.action == Action::Retire {
            retire_until(self.0.clock.now_ms() + RETIREMENT_MS);
        }
        let idle = ports().map(|port| port.wake_timeout.map_or(0, |_| port.stats.idle_micros() / 1000));
        let idle = idle.min().filter(|_| services.iter().all(Option::is_some)).unwrap_or(0);
        if check.action == Action::Release || (check.action == Action::Retire && idle < check.idle_millis) {
            retire_until(0);
        }
        idle
    }
}
