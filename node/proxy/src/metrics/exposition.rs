//! Encodes the counters of Services and routes for Prometheus.
//!
//! Label values are names of API objects and status codes. Nothing that a client sends becomes a label.

use std::fmt;
use std::sync::Arc;

use isopod_traffic::{Counts, LATENCY_BOUNDS_MICROS};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::Tables;

pub(super) struct Exposition(pub(super) Arc<Tables>);

/// One Service or route.
struct Row<'a> {
    labels: Vec<(&'static str, &'a str)>,
    codes: Vec<(u16, u64)>,
    counts: Counts,
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (services, now) = (self.0.services.values(), self.0.now());
        let (mut rows, mut loads) = (Vec::new(), Vec::new());
        for stats in &services {
            let Some(traffic) = stats.traffic(now) else { continue };
            let labels = vec![("namespace", &*stats.name.namespace), ("service", &*stats.name.name)];
            rows.push(Row { labels, codes: stats.counters().codes.read(), counts: traffic.total() });
            loads.push(traffic.in_flight.cast_signed());
        }
        encode_rows(&mut encoder, "", "service", &rows)?;
        let help = "Open requests and relayed connections by service.";
        let mut gauge = encoder.encode_descriptor("requests_in_flight", help, None, MetricType::Gauge)?;
        for (row, in_flight) in rows.iter().zip(&loads) {
            gauge.encode_family(&row.labels)?.encode_gauge(in_flight)?;
        }

        let routes = self.0.routes.values();
        let rows = routes.iter().filter_map(|stats| {
            let ((codes, latencies), name) = (&**stats.used.get()?, &stats.name);
            let labels = vec![("kind", name.kind), ("namespace", &*name.namespace), ("route", &*name.name)];
            Some(Row { labels, codes: codes.read(), counts: latencies.read() })
        });
        encode_rows(&mut encoder, "route_", "route", &rows.collect::<Vec<_>>())
    }
}

fn encode_rows(encoder: &mut DescriptorEncoder<'_>, prefix: &str, by: &str, rows: &[Row<'_>]) -> fmt::Result {
    let (name, help) = (format!("{prefix}requests"), format!("HTTP requests by {by} and status code."));
    let mut counter = encoder.encode_descriptor(&name, &help, None, MetricType::Counter)?;
    for row in rows {
        for (code, count) in &row.codes {
            let code = code.to_string();
            let labels: Vec<(&str, &str)> =
                row.labels.iter().copied().chain([("code", code.as_str())]).collect();
            counter.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
        }
    }
    let (name, help) =
        (format!("{prefix}request_duration_seconds"), format!("Time until the response head by {by}."));
    let mut histogram = encoder.encode_descriptor(&name, &help, None, MetricType::Histogram)?;
    let seconds = |micros: u64| micros as f64 / 1e6;
    for Row { labels, counts, .. } in rows {
        let bounds = LATENCY_BOUNDS_MICROS.into_iter().map(seconds).chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(counts.latency).collect();
        let (sum, count) = (seconds(counts.latency_sum_micros), counts.requests());
        histogram.encode_family(labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}

impl fmt::Debug for Exposition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Exposition")
    }
}
