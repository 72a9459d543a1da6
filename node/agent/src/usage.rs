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

/// The interval of periodic snapshots.
const PERIOD: Duration = Duration::from_secs(15);
/// The maximum age of a snapshot that is returned to a caller.
const FRESH: Duration = Duration::from_secs(3);

/// The usage of the node and all pods at one time.
pub struct Snapshot {
    /// When it was taken.
    pub at: Timestamp,
    began: Instant,
    pub(crate) machine: Sample,
    /// Available memory.
    pub(crate) available_bytes: u64,
    pub(crate) pods: Vec<PodUsage>,
}

/// A pod and the usage of its running containers.
pub(crate) struct PodUsage {
    pub(crate) pod: PodReference,
    pub(crate) seen_at: Timestamp,
    pub(crate) containers: Vec<ContainerUsage>,
    /// The pod's cumulative network traffic.
    pub(crate) traffic: TrafficTotals,
}

/// A running container and its usage.
pub(crate) struct ContainerUsage {
    pub(crate) watched: Arc<TrackedContainer>,
    pub(crate) now: Sample,
}

impl PodUsage {
    /// The total usage of the pod's containers.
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

    /// The part of the working set that is shared memory, including tmpfs files.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.stats().shared_bytes().min(self.now.counts.working_set_bytes)
    }
}

/// The machine's available memory.
pub(crate) fn available_bytes() -> Option<u64> {
    machine::used().available_bytes
}

/// The agent has exited, so the pods cannot be listed.
#[derive(Debug, thiserror::Error)]
#[error("the node is shutting down")]
pub struct ShuttingDown;

/// Takes usage snapshots. Clones are cheap and share the latest snapshot.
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
    /// Measures the pods that the agent lists.
    pub fn new(node_name: &str, ask: AgentHandle) -> Self {
        let machine = CpuBaseline::new(Instant::now(), machine::used().counts.cpu);
        let inner = Inner { node_name: node_name.to_owned(), ask, machine, last: Default::default() };
        Self { inner: Arc::new(inner) }
    }

    /// The node that is measured.
    pub fn node_name(&self) -> &str {
        &self.inner.node_name
    }

    /// All pods of the node, including those that are not running.
    pub async fn pods(&self) -> Result<Vec<PodSummary>, ShuttingDown> {
        self.inner.ask.pods().await.ok_or(ShuttingDown)
    }

    /// The latest snapshot, or a new one if it is stale.
    pub async fn latest(&self) -> Result<Arc<Snapshot>, ShuttingDown> {
        // The async lock is held while a snapshot is taken, so concurrent callers wait for it.
        let mut last = self.inner.last.lock().await;
        if let Some(round) = last.as_ref().filter(|round| round.began.elapsed() < FRESH) {
            return Ok(round.clone());
        }
        let (known, usage) = (self.pods().await?, self.clone());
        // This reads kernel files for up to 10,000 pods.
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
                traffic: known.carried,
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

    /// Takes periodic snapshots until `shutdown`.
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
