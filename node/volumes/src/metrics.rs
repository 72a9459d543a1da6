//! Volume metrics under the kubelet's names: counts, mount latency, and the usage of claims.

use std::fmt;
use std::time::Duration;

use isopod_node_pod::metrics::{DURATION_BUCKETS, encode_metrics, gauge};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::{ClaimUsage, Plugin, VolumeStats};

/// Metrics of volume operations. Clones share the same counters.
#[derive(Clone)]
pub(crate) struct Operations {
    durations: Family<CompletedOperation, Histogram, fn() -> Histogram>,
    failed: Family<Operation, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Operation {
    operation_name: &'static str,
    volume_plugin: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CompletedOperation {
    #[prometheus(flatten)]
    operation: Operation,
    status: &'static str,
}

impl Default for Operations {
    fn default() -> Self {
        Self {
            durations: Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS)),
            failed: Family::default(),
        }
    }
}

impl Operations {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let durations = "Time that containers waited for their volumes";
        registry.register("storage_operation_duration_seconds", durations, self.durations.clone());
        let failed = "Failed volume operations";
        registry.register("storage_operation_errors", failed, self.failed.clone());
    }

    /// Records a successful or failed mount.
    pub(crate) fn mounted(&self, plugin: Plugin, took: Duration, well: bool) {
        let operation = Operation { operation_name: "volume_mount", volume_plugin: plugin.name() };
        if !well {
            self.failed.get_or_create(&operation).inc();
        }
        let status = if well { "success" } else { "fail-unknown" };
        self.durations.get_or_create(&CompletedOperation { operation, status }).observe(took.as_secs_f64());
    }
}

/// Exports the node's current volume statistics.
pub struct VolumeCollector(pub VolumeStats);

impl Collector for VolumeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = ("volume_manager_total_volumes", "Volumes in the desired and the actual state");
        let mut out = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (plugin, total) in &self.0.totals {
            for (state, count) in
                [("desired_state_of_world", total.wanted), ("actual_state_of_world", total.ready)]
            {
                let labels = [("plugin_name", plugin.name()), ("state", state)];
                ConstGauge::new(i64::from(count)).encode(out.encode_family(&labels)?)?;
            }
        }
        let numbers = [
            gauge::<ClaimUsage>(
                "kubelet_volume_stats_capacity_bytes",
                "Capacity of the volume's file system",
                |claim| Some(claim.storage.capacity_bytes as f64),
            ),
            gauge(
                "kubelet_volume_stats_available_bytes",
                "Bytes available on the volume's file system",
                |claim| Some(claim.storage.available_bytes as f64),
            ),
            gauge("kubelet_volume_stats_used_bytes", "Bytes used on the volume's file system", |claim| {
                Some(claim.storage.used_bytes() as f64)
            }),
            gauge("kubelet_volume_stats_inodes", "Total inodes of the volume's file system", |claim| {
                Some(claim.storage.inodes as f64)
            }),
            gauge("kubelet_volume_stats_inodes_free", "Free inodes of the volume's file system", |claim| {
                Some(claim.storage.inodes_free as f64)
            }),
            gauge("kubelet_volume_stats_inodes_used", "Used inodes of the volume's file system", |claim| {
                Some(claim.storage.inodes_used() as f64)
            }),
        ];
        encode_metrics(&mut encoder, &numbers, &self.0.claims, |claim| {
            Some([("namespace", claim.namespace.as_str()), ("persistentvolumeclaim", claim.name.as_str())])
        })
    }
}

impl fmt::Debug for VolumeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Volumes")
    }
}
