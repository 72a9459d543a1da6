//! Collects the WebAssembly runtime's metrics, and adds timestamps to samples for metrics-server.

use std::fmt;

use isopod_spec::exposition::is_open_metrics;
use isopod_wasm::Runtime;
use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// Appends a timestamp to each sample in `text`, since the encoder writes none: milliseconds in Prometheus' format,
/// seconds in OpenMetrics.
pub(crate) fn stamped(text: &str, at: Timestamp, accept: &str) -> String {
    let ms = at.as_millisecond();
    let end =
        if is_open_metrics(accept) { format!(" {:.3}\n", ms as f64 / 1000.0) } else { format!(" {ms}\n") };
    text.lines().flat_map(|line| [line, if line.starts_with('#') { "\n" } else { end.as_str() }]).collect()
}

/// A registry with the runtime's metrics. If nodes in one process share a runtime, each reports the totals.
pub(crate) fn registry(runtime: &Runtime) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(RuntimeCollector(runtime.clone())));
    runtime.register_metrics(&mut registry);
    registry
}

/// Reports live instances and failed requests on each scrape.
struct RuntimeCollector(Runtime);

impl fmt::Debug for RuntimeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RuntimeCollector")
    }
}

impl Collector for RuntimeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, help, count) in [
            ("isopod_runtime_live_instances", "Live component instances", self.0.instances_in_use()),
            (
                "isopod_runtime_loaded_artifacts",
                "Artifacts whose compiled code is in memory",
                u32::try_from(self.0.in_use().len()).unwrap_or(u32::MAX),
            ),
            (
                "isopod_runtime_live_instances_max",
                "Maximum number of live component instances",
                self.0.live_instances(),
            ),
        ] {
            let out = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::from(count)).encode(out)?;
        }
        let (trapped, out_of_memory) = self.0.failed_requests();
        let mut failed = encoder.encode_descriptor(
            "isopod_runtime_failed_requests",
            "Requests that failed in a component, by reason",
            None,
            MetricType::Counter,
        )?;
        for (reason, count) in [("trap", trapped), ("out_of_memory", out_of_memory)] {
            ConstCounter::new(count).encode(failed.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}
