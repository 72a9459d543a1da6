//! Flow control metrics, under Kubernetes' metric names.
//!
//! `priority_level` is the level, and `flow_schema` is the level plus the request class. Values are read from the pools
//! at scrape time.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::pool::{Pool, PoolStats};
use super::{Fairness, Level};

/// Collects the metrics of pools and quotas.
#[derive(Debug)]
pub(crate) struct FlowControl(pub(crate) Arc<Fairness>);

impl fmt::Debug for Fairness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fairness")
    }
}

/// A pool and its labels.
struct Flow<'a> {
    labels: [(&'static str, String); 2],
    pool: &'a Pool,
    stats: PoolStats,
}

impl Fairness {
    fn flows(&self) -> Vec<Flow<'_>> {
        let mut flows = Vec::new();
        for (level, pools) in Level::ALL.into_iter().zip(&self.pools) {
            for (what, pool) in ["reads", "writes"].into_iter().zip(pools) {
                let schema = format!("{}-{what}", level.name());
                let labels = [("priority_level", level.name().to_owned()), ("flow_schema", schema)];
                flows.push(Flow { labels, pool, stats: pool.stats() });
            }
        }
        flows
    }
}

impl Collector for FlowControl {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let flows = self.0.flows();
        gauges(&mut encoder, "nominal_limit_seats", "Concurrency limit", &flows, |own| own.seats)?;
        gauges(&mut encoder, "current_executing_requests", "Requests being executed", &flows, |own| {
            own.taken
        })?;
        gauges(&mut encoder, "current_inqueue_requests", "Requests waiting in a queue", &flows, |own| {
            own.waiting
        })?;
        dispatched(&mut encoder, &flows)?;
        rejected(&mut encoder, &flows)?;
        waits(&mut encoder, &flows)?;
        let (bytes, long_running) = self.0.quotas.held();
        for (name, help, value) in [
            ("isopod_api_held_bytes", "Bytes of buffered request bodies and unread responses", bytes),
            ("isopod_api_lasting_requests", "Open watches and other long-running requests", long_running),
        ] {
            let gauge = gauge(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}

fn gauge(value: usize) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn gauges(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    flows: &[Flow<'_>],
    value: impl Fn(&PoolStats) -> usize,
) -> fmt::Result {
    let name = format!("apiserver_flowcontrol_{name}");
    let mut family = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
    for flow in flows {
        gauge(value(&flow.stats)).encode(family.encode_family(&flow.labels)?)?;
    }
    Ok(())
}

fn dispatched(encoder: &mut DescriptorEncoder<'_>, flows: &[Flow<'_>]) -> fmt::Result {
    let name = "apiserver_flowcontrol_dispatched_requests";
    let help = "Requests dispatched";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for flow in flows {
        let counter = ConstCounter::new(flow.stats.counts.dispatched);
        counter.encode(family.encode_family(&flow.labels)?)?;
    }
    Ok(())
}

fn rejected(encoder: &mut DescriptorEncoder<'_>, flows: &[Flow<'_>]) -> fmt::Result {
    let name = "apiserver_flowcontrol_rejected_requests";
    let help = "Requests rejected";
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for flow in flows {
        let counts = &flow.stats.counts;
        for (reason, count) in
            [("queue-full", counts.full), ("time-out", counts.timed_out), ("memory", counts.memory)]
        {
            let [level, schema] = &flow.labels;
            let labels = [level.clone(), schema.clone(), ("reason", reason.to_owned())];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn waits(encoder: &mut DescriptorEncoder<'_>, flows: &[Flow<'_>]) -> fmt::Result {
    let name = "apiserver_flowcontrol_request_wait_duration";
    let help = "Time that queued requests waited, in seconds";
    let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
    for flow in flows {
        flow.pool.waits().encode(family.encode_family(&flow.labels)?)?;
    }
    Ok(())
}
