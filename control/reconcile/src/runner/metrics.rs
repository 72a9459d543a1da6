//! Work queue metrics, under Kubernetes' metric names. Counters persist across leadership terms.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

type Name = [(&'static str, &'static str); 1];
type Durations = Family<Name, Histogram, fn() -> Histogram>;

/// The metrics of all work queues of a member. Clones share them.
#[derive(Clone)]
pub struct WorkQueues {
    adds: Family<Name, Counter>,
    depth: Family<Name, Gauge>,
    retries: Family<Name, Counter>,
    waited: Durations,
    worked: Durations,
}

/// The metrics of one queue, described in [`WorkQueues::register`].
#[derive(Debug)]
pub struct QueueMetrics {
    pub(super) adds: Counter,
    pub(super) depth: Gauge,
    pub(super) retries: Counter,
    pub(super) waited: Histogram,
    pub(super) worked: Histogram,
}

impl Default for WorkQueues {
    fn default() -> WorkQueues {
        // Powers of ten from a microsecond to 100 seconds.
        let durations =
            || Durations::new_with_constructor(|| Histogram::new(exponential_buckets(1e-6, 10.0, 9)));
        WorkQueues {
            adds: Family::default(),
            depth: Family::default(),
            retries: Family::default(),
            waited: durations(),
            worked: durations(),
        }
    }
}

impl WorkQueues {
    /// Registers the metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let WorkQueues { adds, depth, retries, waited, worked } = self.clone();
        let registry = registry.sub_registry_with_prefix("workqueue");
        registry.register("adds", "Keys added to the work queue", adds);
        registry.register("depth", "Current depth of the work queue", depth);
        registry.register("retries", "Retries after failed work", retries);
        registry.register(
            "queue_duration_seconds",
            "Time that a key waited in the queue, in seconds",
            waited,
        );
        registry.register("work_duration_seconds", "Time to reconcile a key, in seconds", worked);
    }

    /// The metrics of the named controller.
    pub fn of(&self, name: &'static str) -> QueueMetrics {
        let name = [("name", name)];
        QueueMetrics {
            adds: self.adds.get_or_create_owned(&name),
            depth: self.depth.get_or_create_owned(&name),
            retries: self.retries.get_or_create_owned(&name),
            waited: self.waited.get_or_create_owned(&name),
            worked: self.worked.get_or_create_owned(&name),
        }
    }
}

impl Default for QueueMetrics {
    /// Metrics that are not registered anywhere.
    fn default() -> QueueMetrics {
        WorkQueues::default().of("")
    }
}

impl Drop for QueueMetrics {
    /// A member that has lost the leadership has no queued keys.
    fn drop(&mut self) {
        self.depth.set(0);
    }
}
