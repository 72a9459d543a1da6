//! The agent's metrics under the kubelet's names: pod counts, start latency, runtime operations and evictions.

pub mod containers;
mod startup;
pub mod summary;

use std::fmt;
use std::time::Duration;

use isopod_node_pod::metrics::DURATION_BUCKETS;
use isopod_node_pod::state::{PodState, Slot};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use self::startup::Pulls;
use crate::handle::PodSummary;
use crate::probe::metrics::ProbeMetrics;

/// The agent's metrics. Clones share the counters.
///
/// Some kubelet counters lack the `_total` suffix that this format appends to every counter, so they are exported as
/// gauges that only increase.
#[derive(Clone)]
pub struct AgentMetrics {
    pod_starts: Histogram,
    promised_starts: Histogram,
    pulls: Pulls,
    passes: Durations,
    operations: Family<Operation, Counter>,
    failed: Family<Operation, Counter>,
    durations: Durations,
    evictions: Family<Eviction, Gauge>,
    renewals_failed: Gauge,
    /// The results of probes.
    pub probes: ProbeMetrics,
}

type Durations = Family<Operation, Histogram, fn() -> Histogram>;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Operation {
    operation_type: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Eviction {
    eviction_signal: &'static str,
}

impl Default for AgentMetrics {
    fn default() -> Self {
        let durations: fn() -> Histogram = || Histogram::new(DURATION_BUCKETS);
        Self {
            pod_starts: durations(),
            promised_starts: durations(),
            pulls: Pulls::default(),
            passes: Family::new_with_constructor(durations),
            operations: Family::default(),
            failed: Family::default(),
            durations: Family::new_with_constructor(durations),
            evictions: Family::default(),
            renewals_failed: Gauge::default(),
            probes: ProbeMetrics::default(),
        }
    }
}

impl AgentMetrics {
    /// Adds these metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let starts = "Time from first seeing a pod until all its containers are running";
        registry.register("kubelet_pod_start_duration_seconds", starts, self.pod_starts.clone());
        let starts = "Time from pod creation until all its containers are running, excluding image pulls and init \
         containers";
        registry.register("kubelet_pod_start_sli_duration_seconds", starts, self.promised_starts.clone());
        let passes = "Time to start a new pod (create) or to reconcile a pod once (sync)";
        registry.register("kubelet_pod_worker_duration_seconds", passes, self.passes.clone());
        registry.register(
            "kubelet_runtime_operations",
            "Runtime operations by type",
            self.operations.clone(),
        );
        registry.register(
            "kubelet_runtime_operations_errors",
            "Failed runtime operations by type",
            self.failed.clone(),
        );
        let durations = "Duration of runtime operations, including image pulls";
        registry.register("kubelet_runtime_operations_duration_seconds", durations, self.durations.clone());
        let evictions = "Pod evictions by eviction signal";
        registry.register("kubelet_evictions", evictions, self.evictions.clone());
        // One request renews both.
        for name in [
            "kubelet_certificate_manager_client_expiration_renew_errors",
            "kubelet_server_expiration_renew_errors",
        ] {
            registry.register(name, "Failed certificate renewals", self.renewals_failed.clone());
        }
    }

    /// Records the start of an image pull for a container that has not run yet.
    pub(crate) fn pulling(&self, uid: &str, slot: Slot) {
        self.pulls.begin(uid, slot, Timestamp::now());
    }

    /// Records that a container's image is available.
    pub(crate) fn pulled(&self, uid: &str, slot: Slot) {
        self.pulls.end(uid, slot, Timestamp::now());
    }

    /// Records that all containers of a pod are running for the first time.
    pub(crate) fn pod_started(&self, pod: &PodState, uid: &str, now: Timestamp) {
        let took = Duration::try_from(now.duration_since(pod.seen_at)).unwrap_or_default();
        self.pod_starts.observe(took.as_secs_f64());
        self.passes.get_or_create(&Operation { operation_type: "create" }).observe(took.as_secs_f64());
        if let Some(took) = startup::took(pod, self.pulls.take(uid), now) {
            self.promised_starts.observe(took.as_secs_f64());
        }
    }

    /// Records the duration of one reconciliation of a pod.
    pub fn pod_looked_at(&self, took: Duration) {
        self.passes.get_or_create(&Operation { operation_type: "sync" }).observe(took.as_secs_f64());
    }

    /// Records a container start; `well` is whether it succeeded.
    pub fn container_started(&self, took: Duration, well: bool) {
        self.operated("start_container", took, well);
    }

    /// Records an image pull; `well` is whether it succeeded.
    pub fn image_pulled(&self, took: Duration, well: bool) {
        self.operated("pull_image", took, well);
    }

    fn operated(&self, operation_type: &'static str, took: Duration, well: bool) {
        let operation = Operation { operation_type };
        self.operations.get_or_create(&operation).inc();
        if !well {
            self.failed.get_or_create(&operation).inc();
        }
        self.durations.get_or_create(&operation).observe(took.as_secs_f64());
    }

    /// Counts an eviction under the kubelet's name for its signal.
    pub fn evicted(&self, eviction_signal: &'static str) {
        self.evictions.get_or_create(&Eviction { eviction_signal }).inc();
    }

    /// Counts failed renewals of the node's certificates.
    pub fn renewal_failures(&self) -> Gauge {
        self.renewals_failed.clone()
    }

    /// Drops the metrics of a removed pod.
    pub(crate) fn forget(&self, pod: &Pod) {
        self.pulls.take(pod.metadata.uid.as_deref().unwrap_or_default());
        self.probes.forget(pod);
    }
}

/// Exports the node's current pod and container counts.
pub struct PodCollector {
    /// The node's name.
    pub node_name: String,
    /// Its pods.
    pub known: Vec<PodSummary>,
}

impl PodCollector {
    fn count(&self, of: impl Fn(&PodSummary) -> usize) -> i64 {
        i64::try_from(self.known.iter().map(of).sum::<usize>()).unwrap_or(i64::MAX)
    }
}

impl Collector for PodCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut name = gauge(&mut encoder, "kubelet_node_name", "The node's name")?;
        ConstGauge::new(1_i64).encode(name.encode_family(&[("node", self.node_name.as_str())])?)?;
        let running = self.count(|known| usize::from(!known.running.is_empty()));
        let pods = gauge(&mut encoder, "kubelet_running_pods", "Pods with at least one running container")?;
        ConstGauge::new(running).encode(pods)?;
        let mut containers = gauge(&mut encoder, "kubelet_running_containers", "Containers by state")?;
        for (state, count) in [
            ("running", self.count(|known| known.running.len())),
            ("exited", self.count(|known| known.exited)),
        ] {
            ConstGauge::new(count).encode(containers.encode_family(&[("container_state", state)])?)?;
        }
        Ok(())
    }
}

fn gauge<'e>(
    encoder: &'e mut DescriptorEncoder<'_>,
    name: &'static str,
    help: &str,
) -> Result<MetricEncoder<'e>, fmt::Error> {
    encoder.encode_descriptor(name, help, None, MetricType::Gauge)
}

impl fmt::Debug for PodCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pods")
    }
}
