//! Takes snapshots of the resource usage of the node and its pods.
//!
//! A snapshot samples every running container once, and is shared by all readers. One is taken on demand when the
//! last is stale, and periodically, because current CPU usage is the difference from the previous sample.

mod machine;

use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_node_net::traffic::TrafficTotals;
use isopod_node_pod::stats::StatsSource;
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::handle::{AgentHandle, PodSummary};
use crate::sample::{CpuBaseline, Sample, TrackedContainer};

/// Between two rounds that nobody asked for.
const PERIOD: Duration = Duration::from_secs(15);
/// Whoever asks gets a round that is no older than this.
const FRESH: Duration = Duration::from_secs(3);

/// One look at everything.
pub struct Snapshot {
    /// When it was made.
    pub at: Timestamp,
    began: Instant,
    pub(crate) machine: Sample,
    /// Memory that could still be used.
    pub(crate) available_bytes: u64,
    pub(crate) pods: Vec<PodUsage>,
}

/// A pod and what its running containers use.
pub(crate) struct PodUsage {
    pub(crate) pod: PodReference,
    pub(crate) seen_at: Timestamp,
    pub(crate) containers: Vec<ContainerUsage>,
    /// What it has received and sent since it began.
    pub(crate) carried: TrafficTotals,
}

/// A running container and what it uses.
pub(crate) struct ContainerUsage {
    pub(crate) watched: Arc<TrackedContainer>,
    pub(crate) now: Sample,
}

impl PodUsage {
    /// What all of them use together.
    pub(crate) fn total(&self) -> Sample {
        self.containers.iter().map(|container| container.now).fold(Sample::default(), |sum, one| Sample {
            counts: sum.counts.plus(&one.counts),
            nanocores: sum.nanocores + one.nanocores,
            window: sum.window.max(one.window),
        })
    }
}

impl ContainerUsage {
    /// The statistics that are read on demand and are not part of the sample.
    pub(crate) fn stats(&self) -> &dyn StatsSource {
        &*self.watched.stats
    }

    /// What of its working set is shared memory, files in memory among it.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.stats().shared_bytes().min(self.now.counts.working_set_bytes)
    }
}

/// Memory that could still be used on this machine.
pub(crate) fn available_bytes() -> Option<u64> {
    machine::used().available_bytes
}

/// The node does not know its pods: it is about to end.
#[derive(Debug, thiserror::Error)]
#[error("the node is shutting down")]
pub struct ShuttingDown;

/// Measures. A cheap clone shares the last round.
#[derive(Clone)]
pub struct Usage {
    inner: Arc<Inner>,
}

struct Inner {
    node_name: String,
    ask: AgentHandle,
    machine: CpuBaseline,
    last: tokio::sync::Mutex<Option<Arc<Snapshot>>>,
}

impl Usage {
    /// Measures the pods that the agent tells of.
    pub fn new(node_name: &str, ask: AgentHandle) -> Self {
        let machine = CpuBaseline::new(Instant::now(), machine::used().counts.cpu);
        let inner = Inner { node_name: node_name.to_owned(), ask, machine, last: Default::default() };
        Self { inner: Arc::new(inner) }
    }

    /// The node that is measured.
    pub fn node_name(&self) -> &str {
        &self.inner.node_name
    }

    /// All pods of the node, also those that do not run.
    pub async fn pods(&self) -> Result<Vec<PodSummary>, ShuttingDown> {
        self.inner.ask.pods().await.ok_or(ShuttingDown)
    }

    /// The last round, or a new one if that is no longer fresh.
    pub async fn latest(&self) -> Result<Arc<Snapshot>, ShuttingDown> {
        // Whoever comes while a round is made waits for it: the lock is one that may be held meanwhile.
        let mut last = self.inner.last.lock().await;
        if let Some(round) = last.as_ref().filter(|round| round.began.elapsed() < FRESH) {
            return Ok(round.clone());
        }
        let (known, usage) = (self.pods().await?, self.clone());
        // Files of the kernel are read, and a node may have ten thousand pods.
        let made = tokio::task::spawn_blocking(move || usage.round(known)).await.map_err(|_| ShuttingDown)?;
        let round = Arc::new(made);
        *last = Some(round.clone());
        Ok(round)
    }

    fn round(&self, known: Vec<PodSummary>) -> Snapshot {
        let began = Instant::now();
        let used = machine::used();
        let pods = known.into_iter().filter(|known| !known.running.is_empty()).map(|known| {
            let containers = known.running.into_iter().map(|watched| {
                let now = watched.mark.advance(began, watched.stats.counts());
                ContainerUsage { watched, now }
            });
            PodUsage {
                pod: known.pod,
                seen_at: known.seen_at,
                containers: containers.collect(),
                carried: known.carried,
            }
        });
        Snapshot {
            at: Timestamp::now(),
            began,
            machine: self.inner.machine.advance(began, used.counts),
            available_bytes: used.available_bytes.unwrap_or(0),
            pods: pods.collect(),
        }
    }

    /// Makes rounds until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let rounds = async {
            loop {
                tokio::time::sleep(PERIOD).await;
                if self.latest().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        shutdown.run_until_cancelled(rounds).await;
    }
}
