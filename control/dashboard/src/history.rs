//! The last hour of Service traffic, within a fixed amount of memory.
//!
//! Nodes report cumulative counters. Each round of reports becomes one sample with the increase of every active edge.
//! When the samples exceed their budget, adjacent ones are merged, so a busy cluster loses resolution, not time.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use isopod_traffic::{BUCKETS, Client, Counts, Edge, Report};
use serde::Serialize;

/// How long samples and timeline entries are kept.
pub(crate) const RETENTION_MS: u64 = 3_600_000;
/// Maximum rows across all samples.
const ROWS_MAX: usize = 20_480;
/// Maximum distinct edges across all samples.
const EDGES_MAX: usize = 2_048;
/// Maximum counters from the previous round, one per node and edge.
const BASELINES_MAX: usize = 16_384;

/// A caller and the Service that it calls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub(crate) struct EdgeKey {
    pub(crate) namespace: String,
    pub(crate) service: String,
    pub(crate) from: Client,
}

/// Counters in 32 bits: 5xx responses, relayed connections, and then the latency buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Tally([u32; BUCKETS + 2]);

impl Tally {
    /// Truncates the counters; differences stay right when they wrap.
    fn of(edge: &Edge) -> Tally {
        Tally(std::array::from_fn(|index| match index {
            0 => edge.counts.server_errors as u32,
            1 => edge.connections as u32,
            _ => edge.counts.latency[index - 2] as u32,
        }))
    }

    /// The increase since `earlier`; after a reset of the counters, all of them.
    fn since(&self, earlier: &Tally) -> Tally {
        let increase = Tally(std::array::from_fn(|index| self.0[index].wrapping_sub(earlier.0[index])));
        if increase.0.iter().any(|count| *count > u32::MAX / 2) { *self } else { increase }
    }

    fn add(&mut self, other: &Tally) {
        self.0 = std::array::from_fn(|index| self.0[index].saturating_add(other.0[index]));
    }

    fn rates(&self, milliseconds: u64) -> Rates {
        let latency = std::array::from_fn(|bucket| u64::from(self.0[bucket + 2]));
        let counts = Counts { latency, ..Counts::default() };
        let rounded = |value: f64| (value * 1000.0).round() / 1000.0;
        let per_second = |count: u64| rounded(count as f64 * 1000.0 / milliseconds.max(1) as f64);
        let quantile = |share: f64| counts.quantile_micros(share).map(|micros| rounded(micros / 1000.0));
        Rates {
            requests: per_second(counts.requests()),
            errors: per_second(self.0[0].into()),
            connections: per_second(self.0[1].into()),
            p50: quantile(0.5),
            p95: quantile(0.95),
            p99: quantile(0.99),
        }
    }
}

/// Events per second, and latencies in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Rates {
    requests: f64,
    errors: f64,
    connections: f64,
    p50: Option<f64>,
    p95: Option<f64>,
    p99: Option<f64>,
}

type Row = (Arc<EdgeKey>, Tally);

/// The traffic between two times, in milliseconds since the member started.
struct Sample {
    start: u64,
    end: u64,
    rows: Box<[Row]>,
}

/// A node's counters in the previous round.
struct Baseline {
    epoch: u64,
    /// Sorted by the hash of the edge's key.
    counters: Box<[(u64, Tally)]>,
    /// Whether every edge of the report fitted, so that an edge that is absent here is new.
    is_complete: bool,
}

#[derive(Default)]
pub(crate) struct History {
    samples: VecDeque<Sample>,
    edges: HashSet<Arc<EdgeKey>>,
    baselines: HashMap<String, Baseline>,
    hasher: RandomState,
    last_round: u64,
    /// Whether a limit excluded traffic from the last round.
    pub(crate) is_truncated: bool,
    /// Nodes that did not report in the last round.
    pub(crate) missing_nodes: usize,
}

impl History {
    /// Adds the reports of one round, by node name.
    pub(crate) fn record(&mut self, now: u64, reports: Vec<(String, Report)>) {
        let start = std::mem::replace(&mut self.last_round, now);
        let previous = std::mem::take(&mut self.baselines);
        let (mut rows, mut room) = (BTreeMap::new(), BASELINES_MAX);
        self.is_truncated = false;
        for (node, report) in reports {
            let before = previous.get(&node).filter(|before| before.epoch == report.epoch);
            let has_just_started = report.uptime_micros / 1000 <= now.saturating_sub(start);
            let counts_from_zero = before.map_or(has_just_started, |before| before.is_complete);
            let (mut counters, mut is_complete) = (Vec::new(), true);
            for (key, tally) in flatten(&report) {
                if counters.len() == room {
                    is_complete = false;
                    break;
                }
                let hash = self.hasher.hash_one(&key);
                counters.push((hash, tally));
                let increase = match before.and_then(|before| before.get(hash)) {
                    Some(earlier) => tally.since(earlier),
                    None if counts_from_zero => tally,
                    None => continue,
                };
                self.add(&mut rows, key, &increase);
            }
            counters.sort_unstable_by_key(|(hash, _)| *hash);
            room -= counters.len();
            self.is_truncated |= !is_complete;
            let baseline = Baseline { epoch: report.epoch, counters: counters.into(), is_complete };
            self.baselines.insert(node, baseline);
        }
        // Right after the member's start, nodes that have run for longer have no baseline yet.
        if !previous.is_empty() || !rows.is_empty() || !self.samples.is_empty() {
            self.samples.push_back(Sample { start, end: now, rows: rows.into_iter().collect() });
        }
        self.shrink(now);
    }

    fn add(&mut self, rows: &mut BTreeMap<Arc<EdgeKey>, Tally>, key: EdgeKey, increase: &Tally) {
        if *increase == Tally::default() {
            return;
        }
        let key = match self.edges.get(&key) {
            Some(known) => Arc::clone(known),
            None if self.edges.len() < EDGES_MAX => Arc::new(key),
            None => {
                self.is_truncated = true;
                return;
            }
        };
        self.edges.insert(Arc::clone(&key));
        rows.entry(key).or_default().add(increase);
    }

    fn shrink(&mut self, now: u64) {
        self.samples.retain(|sample| sample.end + RETENTION_MS > now);
        while self.row_count() > ROWS_MAX {
            // The newest sample stays as it is, because it gives the current rates.
            let span = |index: &usize| self.samples[index + 1].end - self.samples[*index].start;
            let Some(index) = (0..self.samples.len().saturating_sub(2)).min_by_key(span) else { break };
            let Some(later) = self.samples.remove(index + 1) else { break };
            let earlier = &mut self.samples[index];
            let mut rows: BTreeMap<Arc<EdgeKey>, Tally> = BTreeMap::new();
            for (key, tally) in earlier.rows.iter().chain(later.rows.iter()) {
                rows.entry(Arc::clone(key)).or_default().add(tally);
            }
            (earlier.end, earlier.rows) = (later.end, rows.into_iter().collect());
        }
        self.edges.retain(|key| Arc::strong_count(key) > 1);
    }

    fn row_count(&self) -> usize {
        self.samples.iter().map(|sample| sample.rows.len()).sum()
    }

    /// The end of each sample from `since` on, with the rates of the selected edges together.
    pub(crate) fn points(&self, since: u64, select: impl Fn(&EdgeKey) -> bool) -> Vec<(u64, Rates)> {
        let point = |sample: &Sample| {
            let mut sum = Tally::default();
            sample.rows.iter().filter(|(key, _)| select(key)).for_each(|(_, tally)| sum.add(tally));
            (sample.end, sum.rates(sample.end - sample.start))
        };
        self.samples.iter().filter(|sample| sample.end >= since).map(point).collect()
    }

    /// The rates of edges over the newest samples that cover `window` milliseconds. `group` omits or renames edges.
    pub(crate) fn edges(
        &self,
        window: u64,
        group: impl Fn(&EdgeKey) -> Option<EdgeKey>,
    ) -> Vec<(EdgeKey, Rates)> {
        let (mut sums, mut covered) = (BTreeMap::<EdgeKey, Tally>::new(), 0);
        for sample in self.samples.iter().rev() {
            for (key, tally) in sample.rows.iter().filter_map(|(key, tally)| Some((group(key)?, tally))) {
                sums.entry(key).or_default().add(tally);
            }
            covered += sample.end - sample.start;
            if covered >= window {
                break;
            }
        }
        sums.into_iter().map(|(key, tally)| (key, tally.rates(covered))).collect()
    }

    /// The heap memory of samples, edge names and baselines, without the allocator's overhead.
    pub(crate) fn memory_bytes(&self) -> usize {
        let edge = |key: &Arc<EdgeKey>| {
            let caller = match &key.from {
                Client::Workload { namespace, kind, name } => namespace.len() + kind.len() + name.len(),
                _ => 0,
            };
            size_of::<EdgeKey>() + 3 * size_of::<usize>() + key.namespace.len() + key.service.len() + caller
        };
        let baseline = |(node, baseline): (&String, &Baseline)| {
            size_of::<(String, Baseline)>() + node.len() + size_of_val(&*baseline.counters)
        };
        self.samples.capacity() * size_of::<Sample>()
            + self.row_count() * size_of::<Row>()
            + self.edges.iter().map(edge).sum::<usize>()
            + self.baselines.iter().map(baseline).sum::<usize>()
    }
}

impl Baseline {
    fn get(&self, hash: u64) -> Option<&Tally> {
        let index = self.counters.binary_search_by_key(&hash, |(hash, _)| *hash).ok()?;
        Some(&self.counters[index].1)
    }
}

fn flatten(report: &Report) -> impl Iterator<Item = (EdgeKey, Tally)> {
    report.services.iter().flat_map(|service| {
        service.edges.iter().map(move |edge| {
            let (namespace, service) = (service.namespace.clone(), service.name.clone());
            (EdgeKey { namespace, service, from: edge.from.clone() }, Tally::of(edge))
        })
    })
}

#[cfg(test)]
mod tests {
    use isopod_traffic::ServiceTraffic;

    use super::*;

    /// A node that has run for a day, with `requests` to each of `services` Services.
    fn report(node: &str, epoch: u64, services: usize, requests: u64) -> (String, Report) {
        let mut counts = Counts { server_errors: requests / 10, ..Counts::default() };
        counts.latency[3] = requests;
        let service = |number: usize| ServiceTraffic {
            namespace: "n".repeat(63),
            name: format!("{number:063}"),
            edges: vec![Edge { from: Client::Ingress, connections: 0, counts }],
            ..ServiceTraffic::default()
        };
        let services = (0..services).map(service).collect();
        (node.to_owned(), Report { epoch, uptime_micros: 86_400_000_000, services })
    }

    fn requests(history: &History) -> Vec<f64> {
        history.points(0, |_| true).iter().map(|(_, rates)| rates.requests).collect()
    }

    #[test]
    fn rates_are_summed_over_nodes_and_survive_resets() {
        let mut history = History::default();
        let wrap = u64::from(u32::MAX);
        history.record(5_000, vec![report("a", 1, 1, 1_000), report("b", 1, 1, wrap - 10)]);
        history.record(10_000, vec![report("a", 1, 1, 1_100), report("b", 1, 1, wrap + 40)]);
        // The Service was recreated on one node; the other does not report.
        history.record(15_000, vec![report("a", 1, 1, 50)]);
        // One node has restarted; what the other counted during the gap is not one spike.
        let mut restarted = report("a", 2, 1, 500);
        restarted.1.uptime_micros = 2_000_000;
        history.record(20_000, vec![restarted, report("b", 1, 1, 2 * wrap)]);
        assert_eq!(requests(&history), [30.0, 10.0, 100.0]);
        let edges = history.edges(10_000, |key| Some(key.clone()));
        assert_eq!((edges.len(), edges[0].1.requests, edges[0].1.errors), (1, 55.0, 5.5));
        assert_eq!(edges[0].1.p50, Some(0.75));
    }

    #[test]
    fn a_busy_cluster_keeps_its_hour_within_the_memory_bound() {
        let mut history = History::default();
        for round in 1..=30 {
            let nodes = if round < 29 { 1 } else { 7 };
            let reports = (0..nodes).map(|node| report(&node.to_string(), 1, 3_000, round * 1_500));
            history.record(round * 150_000, reports.collect());
        }
        assert!(history.is_truncated && history.edges.len() == EDGES_MAX);
        assert!(history.memory_bytes() < 4 << 20, "{}", history.memory_bytes());
        let oldest = history.samples.front().unwrap();
        assert!(oldest.start + RETENTION_MS <= 30 * 150_000 && oldest.end + RETENTION_MS > 30 * 150_000);
        assert_eq!(requests(&history)[0], 10.0 * EDGES_MAX as f64);

        history.record(30 * 150_000 + RETENTION_MS, Vec::new());
        assert_eq!((history.row_count(), history.edges.len()), (0, 0));
    }
}
