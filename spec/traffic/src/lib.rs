//! What a node reports about the requests that it routes, and the messages with which Deployments scale to zero.
//!
//! A request is counted once, by the node that picks its endpoint, so the cluster's figures are the sum over nodes.
//! Members fetch these on demand from a node's server; nothing is stored. Fields may be added but not renamed.

pub mod idle;

use serde::{Deserialize, Serialize};

/// `GET` returns a [`Report`]; `?namespace=` limits it to one namespace.
pub const REPORT_PATH: &str = "/traffic";

/// The inclusive upper bounds of the latency buckets, in microseconds. One more bucket holds everything slower.
pub const LATENCY_BOUNDS_MICROS: [u64; 17] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 30_000_000,
];

/// The number of latency buckets.
pub const BUCKETS: usize = LATENCY_BOUNDS_MICROS.len() + 1;

/// [`ServiceTraffic::busy_micros`] wraps around at this value.
pub const BUSY_MODULUS: u64 = 1 << 44;

/// The counters of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// Changes when the node restarts, which resets every counter.
    pub epoch: u64,
    /// The node's monotonic clock, in microseconds since its start.
    pub uptime_micros: u64,
    /// The Services that have had traffic through this node.
    pub services: Vec<ServiceTraffic>,
}

/// The traffic to one Service through one node. The counters restart if the Service is deleted and created again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceTraffic {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// Open requests and relayed connections, including those that wait for a pod.
    pub in_flight: u64,
    /// The integral of `in_flight` over time, modulo [`BUSY_MODULUS`].
    pub busy_micros: u64,
    /// The same traffic by caller.
    pub edges: Vec<Edge>,
}

/// The traffic from one caller to a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Edge {
    /// The caller.
    pub from: Client,
    /// TCP connections that were relayed without being parsed as HTTP.
    pub connections: u64,
    /// HTTP requests.
    pub counts: Counts,
}

/// The caller of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Client {
    /// A client of a public listener or of the ingress address.
    Ingress,
    /// A client other than a pod, at a cluster address, a node port or a load balancer's port.
    External,
    /// The pods of one workload.
    Workload {
        /// Its namespace.
        namespace: String,
        /// `Deployment`, `StatefulSet`, `DaemonSet`, `Job` or another owner's kind; `Pod` for a pod without one.
        kind: String,
        /// Its name.
        name: String,
    },
    /// All callers beyond the number that a node tracks for one Service.
    #[default]
    #[serde(other)]
    Other,
}

/// Cumulative counters of HTTP responses. Latency is the time until the response's head.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Counts {
    /// Responses with a 4xx status.
    pub client_errors: u64,
    /// Responses with a 5xx status.
    pub server_errors: u64,
    /// The sum of all latencies.
    pub latency_sum_micros: u64,
    /// Responses per bucket of [`LATENCY_BOUNDS_MICROS`]; each response is in exactly one.
    pub latency: [u64; BUCKETS],
}

impl ServiceTraffic {
    /// The sum over all callers.
    pub fn total(&self) -> Counts {
        self.edges.iter().fold(Counts::default(), |sum, edge| sum.plus(&edge.counts))
    }
}

impl Counts {
    /// The number of responses.
    pub fn requests(&self) -> u64 {
        self.latency.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The sum of both.
    pub fn plus(&self, other: &Counts) -> Counts {
        self.combine(other, u64::saturating_add)
    }

    /// The counts since `earlier`, or the full counts if the counters were reset in between.
    pub fn since(&self, earlier: &Counts) -> Counts {
        let was_reset = self.latency.iter().zip(&earlier.latency).any(|(now, before)| now < before);
        if was_reset { *self } else { self.combine(earlier, u64::saturating_sub) }
    }

    fn combine(&self, other: &Counts, with: fn(u64, u64) -> u64) -> Counts {
        Counts {
            client_errors: with(self.client_errors, other.client_errors),
            server_errors: with(self.server_errors, other.server_errors),
            latency_sum_micros: with(self.latency_sum_micros, other.latency_sum_micros),
            latency: std::array::from_fn(|bucket| with(self.latency[bucket], other.latency[bucket])),
        }
    }

    /// The latency that a share `quantile` (0 to 1) of the responses did not exceed, interpolated within its bucket as
    /// Prometheus does. None without responses.
    pub fn quantile_micros(&self, quantile: f64) -> Option<f64> {
        let rank = quantile.clamp(0.0, 1.0) * self.requests() as f64;
        let (mut below, mut lower) = (0.0, 0.0);
        for (bucket, count) in self.latency.iter().map(|count| *count as f64).enumerate() {
            let upper = LATENCY_BOUNDS_MICROS.get(bucket).map_or(lower, |bound| *bound as f64);
            if count > 0.0 && below + count >= rank {
                return Some(lower + (upper - lower) * (rank - below) / count);
            }
            (below, lower) = (below + count, upper);
        }
        None
    }
}

/// The index of the bucket that holds a latency.
pub fn bucket_of(micros: u64) -> usize {
    LATENCY_BOUNDS_MICROS.iter().position(|bound| micros <= *bound).unwrap_or(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(latencies: &[u64]) -> Counts {
        let mut counts = Counts::default();
        latencies.iter().for_each(|micros| counts.latency[bucket_of(*micros)] += 1);
        counts
    }

    #[test]
    fn quantiles_are_interpolated_within_their_bucket() {
        assert_eq!(counts(&[]).quantile_micros(0.5), None);
        assert_eq!(counts(&[600, 700]).quantile_micros(0.5), Some(750.0));
        assert_eq!(counts(&[100, 100, 100, 2_000]).quantile_micros(1.0), Some(2_500.0));
        assert_eq!(counts(&[u64::MAX]).quantile_micros(0.99), Some(30_000_000.0));
    }

    #[test]
    fn a_difference_survives_a_reset() {
        assert_eq!(counts(&[1, 1, 600]).since(&counts(&[1])), counts(&[1, 600]));
        assert_eq!(counts(&[600]).since(&counts(&[1])), counts(&[600]));
    }

    #[test]
    fn reports_of_later_releases_are_read() {
        let json = r#"{"new":1,"services":[{"name":"web","edges":[
            {"from":{"type":"ingress"},"connections":2},{"from":{"type":"new"}}]}]}"#;
        let report: Report = serde_json::from_str(json).unwrap();
        let callers: Vec<_> = report.services[0].edges.iter().map(|edge| edge.from.clone()).collect();
        assert_eq!(callers, [Client::Ingress, Client::Other]);
    }
}
