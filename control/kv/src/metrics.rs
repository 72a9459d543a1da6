//! The `isopod_kv_*` metrics of a member.

use std::time::Duration;

use http::StatusCode;
use isopod_spec::key_value::WriteResult;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::data::Usage;
use crate::supervisor::State;

type Verb = [(&'static str, &'static str); 1];

/// Per-request metrics.
pub(crate) struct Requests {
    responses: Family<[(&'static str, String); 2], Counter>,
    durations: Family<Verb, Histogram>,
    operations: Family<Verb, Counter>,
    over_quota: Counter,
}

impl Requests {
    pub(crate) fn register(registry: &mut Registry) -> Requests {
        let requests = Requests {
            responses: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.00025, 4.0, 9))),
            operations: Family::default(),
            over_quota: Counter::default(),
        };
        let Requests { responses, durations, operations, over_quota } = &requests;
        registry.register("isopod_kv_requests", "Key-value requests", responses.clone());
        registry.register(
            "isopod_kv_request_duration_seconds",
            "Duration of key-value requests",
            durations.clone(),
        );
        registry.register("isopod_kv_operations", "Operations in key-value requests", operations.clone());
        registry.register(
            "isopod_kv_quota_rejections",
            "Key-value writes refused by a quota",
            over_quota.clone(),
        );
        requests
    }

    pub(crate) fn record(&self, verb: &'static str, code: StatusCode, duration: Duration) {
        self.responses.get_or_create(&[("verb", verb.to_owned()), ("code", code.as_str().to_owned())]).inc();
        self.durations.get_or_create(&[("verb", verb)]).observe(duration.as_secs_f64());
    }

    pub(crate) fn count_operations(&self, verb: &'static str, count: usize) {
        self.operations.get_or_create(&[("verb", verb)]).inc_by(count as u64);
    }

    pub(crate) fn count_writes(&self, verb: &'static str, results: &[WriteResult]) {
        self.count_operations(verb, results.len());
        self.over_quota
            .inc_by(results.iter().filter(|result| matches!(result, WriteResult::Full(_))).count() as u64);
    }
}

/// Reads the state of the group at each scrape.
pub(crate) struct GroupMetrics(pub(crate) watch::Receiver<State>);

impl std::fmt::Debug for GroupMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupMetrics")
    }
}

impl Collector for GroupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let state = self.0.borrow().clone();
        let mut gauge = |name, help, value: u64| {
            ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
        };
        let is_running = matches!(state, State::Running(_));
        gauge("isopod_kv_running", "Whether this member runs the key-value group", is_running.into())?;
        let State::Running(store) = state else { return Ok(()) };
        let (status, voters) = (store.status(), store.members().borrow().voters.len());
        gauge(
            "isopod_kv_has_leader",
            "Whether the key-value group has a leader",
            status.leadership.leader.is_some().into(),
        )?;
        gauge(
            "isopod_kv_is_leader",
            "Whether this member leads the key-value group",
            status.leadership.is_leader.into(),
        )?;
        gauge("isopod_kv_voters", "Voters of the key-value group", voters as u64)?;
        gauge("isopod_kv_log_bytes", "Size of the key-value log on disk", status.log_bytes)?;
        let help = "Key-value bytes that count against the quota of a namespace";
        let mut used = encoder.encode_descriptor("isopod_kv_used_bytes", help, None, MetricType::Gauge)?;
        // A deleted namespace's data remains briefly, and can coexist with a new namespace of the same name.
        let mut by_name = std::collections::BTreeMap::<String, u64>::new();
        for (_, usage) in Usage::all(&store.snapshot()) {
            *by_name.entry(usage.namespace).or_default() += usage.bytes;
        }
        for (namespace, bytes) in by_name {
            ConstGauge::new(bytes).encode(used.encode_family(&[("namespace", namespace)])?)?;
        }
        Ok(())
    }
}
