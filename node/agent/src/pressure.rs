//! Node-pressure eviction: when memory, disk space or process ids run low, sets the node's conditions and evicts pods
//! one at a time.
//!
//! [`plan`] decides. The monitor observes the machine and sends evictions to the agent.

mod collect;
mod observe;
mod plan;
mod thresholds;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use isopod_docker::Docker;
use isopod_images::Images;
use isopod_node_client::events::{Events, Kind};
use isopod_node_pod::logs::Logs;
use isopod_node_volumes::Volumes;
use isopod_spec::stats::PodReference;
use isopod_wasm::Runtime;
use tokio_util::sync::CancellationToken;

use self::collect::Goal;
use self::observe::Machine;
use self::plan::{Candidate, LastObserved, Observed, Share, Shortage, plan};
use self::thresholds::Signal;
pub use self::thresholds::{ParseError, Thresholds};
use crate::handle::{AgentHandle, PodSummary};
use crate::health;
use crate::start::Starter;
use crate::usage::{ContainerUsage, Usage};

/// The monitoring interval. Shorter than the kubelet's ten seconds, because an out-of-memory kill of this process also
/// ends its pods.
const PERIOD: Duration = Duration::from_secs(3);
/// The longest wait for an evicted pod to release its resources before the next eviction.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The eviction settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// The minimum available amounts.
    pub thresholds: Thresholds,
    /// How long no threshold must be crossed before a condition is cleared.
    pub transition: Duration,
}

/// Checks the machine's resources periodically.
pub struct Monitor {
    config: Config,
    node_name: String,
    machine: Machine,
    health: health::Shared,
    events: Events,
    usage: Usage,
    ask: AgentHandle,
    files: Files,
    collected_at: Instant,
    seen: LastObserved,
    /// The signal of the last event, while that pressure lasts.
    reported: Option<Signal>,
    /// The eviction in progress: a token that is cancelled when the pod's resources are released, and the start time.
    ending: Option<(CancellationToken, Instant)>,
    /// By pod, the lowest usage of its PersistentVolumeClaims during this shortage.
    claimed: HashMap<String, u64>,
}

/// The components that store files for pods.
#[derive(Clone)]
pub struct Files {
    pub(crate) volumes: Volumes,
    pub(crate) logs: Logs,
    pub(crate) docker: Option<Docker>,
    pub(crate) images: Images,
    pub(crate) runtime: Runtime,
}

impl Files {
    /// Takes the components from `starter`.
    pub fn of(starter: &Starter) -> Self {
        Self {
            volumes: starter.volumes.clone(),
            logs: starter.logs.clone(),
            docker: starter.docker.clone(),
            images: starter.images.clone(),
            runtime: starter.runtime.clone(),
        }
    }

    /// How much of the signal's resource the pod's files use. Does blocking disk I/O.
    fn held(&self, signal: Signal, pod: &PodReference) -> u64 {
        match signal {
            Signal::Memory => self.volumes.bytes_in_memory(&pod.uid),
            Signal::Storage => self.taken(pod).bytes,
            Signal::Inodes => self.taken(pod).files,
            Signal::Processes => 0,
        }
    }

    /// How much of the signal's resource the pod's claims use. Does blocking disk I/O.
    fn claimed(&self, signal: Signal, pod: &PodReference) -> u64 {
        match signal {
            Signal::Storage => self.volumes.claimed(&pod.uid).bytes,
            Signal::Inodes => self.volumes.claimed(&pod.uid).files,
            Signal::Memory | Signal::Processes => 0,
        }
    }
}

impl Monitor {
    /// Monitors the machine and the file system of `data_dir`, and measures pods with `usage`. Publishes conditions to
    /// `health` and sends evictions through `ask`.
    pub fn new(
        config: Config,
        data_dir: &Path,
        (health, events): (health::Shared, Events),
        (usage, ask): (Usage, AgentHandle),
        files: Files,
    ) -> Self {
        let (machine, node_name) = (Machine::new(data_dir.to_owned()), usage.node_name().to_owned());
        let (seen, reported, ending, claimed) = Default::default();
        let collected_at = Instant::now();
        Self {
            config,
            node_name,
            machine,
            health,
            events,
            usage,
            ask,
            files,
            collected_at,
            seen,
            reported,
            ending,
            claimed,
        }
    }

    /// Monitors until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let looks = async {
            loop {
                // Before the check, so that its readings include the released resources.
                self.ending
                    .take_if(|(freed, since)| freed.is_cancelled() || since.elapsed() >= EVICTION_TIMEOUT);
                if let Some(shortage) = self.look().await {
                    self.evict_one(&shortage).await;
                }
                tokio::time::sleep(PERIOD).await;
            }
        };
        shutdown.run_until_cancelled(looks).await;
    }

    /// Checks the machine and updates the node's health. Returns the shortage that requires an eviction, if any.
    pub async fn look(&mut self) -> Option<Shortage> {
        let mut observed = self.observe().await?;
        // Collect garbage first, because a condition lasts for minutes once it is set.
        let has_collected = self.collect(&observed).await;
        if has_collected {
            observed = self.observe().await?;
        }
        let Config { thresholds, transition } = &self.config;
        let plan = plan(&observed, thresholds, self.seen, *transition, Instant::now());
        self.seen = plan.seen;
        self.health.change(|health| {
            health.memory_pressure = plan.memory_pressure;
            health.disk_pressure = plan.disk_pressure;
            health.pid_pressure = plan.pid_pressure;
        });
        let signal = plan.short_of.map(|shortage| shortage.signal);
        if let Some(signal) = signal
            && self.reported != Some(signal)
        {
            let message = format!("Attempting to reclaim {}", signal.resource());
            self.events.node(&self.node_name, Kind::Warning, "EvictionThresholdMet", message);
        }
        if self.reported != signal {
            self.claimed.clear();
        }
        self.reported = signal;
        // Some file systems show freed space only later.
        plan.short_of.filter(|it| !(has_collected && matches!(it.signal, Signal::Storage | Signal::Inodes)))
    }

    async fn observe(&self) -> Option<Observed> {
        let machine = self.machine.clone();
        // A file system may respond slowly.
        tokio::task::spawn_blocking(move || machine.observe()).await.ok()
    }

    /// Deletes unused images and code if that is due. Returns whether it deleted any.
    async fn collect(&mut self, observed: &Observed) -> bool {
        let (files, goal) = (self.files.clone(), Goal::of(observed, &self.config.thresholds));
        if self.collected_at.elapsed() < goal.pause {
            return false;
        }
        let removed = tokio::task::spawn_blocking(move || files.collect(goal)).await;
        self.collected_at = Instant::now();
        match removed.map_err(io::Error::other).flatten() {
            Ok(0) => false,
            Ok(bytes) => {
                tracing::info!(bytes, "deleted unused images and compiled code");
                true
            }
            Err(error) => {
                tracing::warn!(%error, "failed to delete unused images");
                false
            }
        }
    }

    /// Evicts one pod, unless an eviction is in progress.
    async fn evict_one(&mut self, shortage: &Shortage) {
        if self.ending.is_some() {
            return;
        }
        let Ok(round) = self.usage.latest().await else { return };
        let Ok(mut pods) = self.usage.pods().await else { return };
        // Include pods that wait for a restart: they still have volumes, and a pod that fills a disk often crashes as a
        // result.
        pods.retain(|pod| pod.requested.is_some() || !pod.running.is_empty());
        let mut written = match (&self.files.docker, shortage.signal) {
            (Some(docker), Signal::Storage) => docker.written().await.unwrap_or_default(),
            _ => HashMap::new(),
        };
        let (files, signal) = (self.files.clone(), shortage.signal);
        let before = std::mem::take(&mut self.claimed);
        // This walks the pods' directories.
        let candidates = tokio::task::spawn_blocking(move || {
            let measured: HashMap<_, _> =
                round.pods.iter().map(|pod| (pod.pod.uid.as_str(), pod.containers.as_slice())).collect();
            let mut least = HashMap::new();
            let candidates = pods.iter().map(|pod| {
                // Eviction frees no claim, so only growth counts: it could fill a disk that a member also uses.
                let claimed = files.claimed(signal, &pod.pod);
                let grown = before.get(&pod.pod.uid).map_or(0, |before| claimed.saturating_sub(*before));
                least.insert(pod.pod.uid.clone(), claimed - grown);
                let containers = measured.get(pod.pod.uid.as_str()).copied().unwrap_or_default();
                let written = written.remove(&pod.pod.uid).unwrap_or_default();
                candidate(signal, pod, containers, files.held(signal, &pod.pod) + grown, &written)
            });
            (candidates.collect::<Vec<_>>(), least)
        });
        let (candidates, least) = candidates.await.unwrap_or_default();
        self.claimed = least;
        let Some(victim) = plan::victim(signal, &candidates) else {
            tracing::debug!(
                resource = signal.resource(),
                "node is under resource pressure, but no pod can be evicted"
            );
            return;
        };
        tracing::warn!(
            resource = signal.resource(),
            pod = victim.uid,
            "evicting pod: node is under resource pressure"
        );
        let message = plan::message(shortage, victim);
        let freed = self.ask.evict(victim.uid.clone(), shortage.signal.name(), message).await;
        self.ending = Some((freed, Instant::now()));
    }
}

/// Builds an eviction candidate. `held` is the usage of the pod's files; `written` is the size of its containers'
/// writable layers, by container id.
fn candidate(
    signal: Signal,
    known: &PodSummary,
    containers: &[ContainerUsage],
    held: u64,
    written: &HashMap<String, u64>,
) -> Candidate {
    let share = |container: &ContainerUsage| {
        let declared = &container.watched.declared;
        let (used, requested) = match signal {
            Signal::Memory => (container.now.counts.working_set_bytes, declared.memory_request_bytes),
            Signal::Storage => {
                (written.get(&*declared.id).copied().unwrap_or(0), declared.storage_request_bytes)
            }
            Signal::Processes => (container.stats().processes(), 0),
            Signal::Inodes => (0, 0),
        };
        Share { container: declared.name.to_string(), used, requested }
    };
    let shares: Vec<_> = containers.iter().map(share).collect();
    let PodSummary { pod, priority, requested, .. } = known;
    let (memory, storage) = requested.as_ref().map_or((0, 0), |own| (own.memory_bytes, own.storage_bytes));
    let (shared, requested) = match signal {
        // The kernel charges tmpfs files to the Docker container that wrote them, while it runs.
        Signal::Memory => {
            let counted: u64 = containers.iter().map(ContainerUsage::shared_bytes).sum();
            (held.saturating_sub(counted), memory)
        }
        // Writable layers remain after their containers exit.
        Signal::Storage => {
            let counted: u64 = shares.iter().map(|share| share.used).sum();
            (held + written.values().sum::<u64>().saturating_sub(counted), storage)
        }
        Signal::Inodes => (held, 0),
        Signal::Processes => (0, 0),
    };
    let requested = u64::try_from(requested).unwrap_or(u64::MAX);
    Candidate { uid: pod.uid.clone(), priority: *priority, containers: shares, requested, shared }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use isopod_node_pod::stats::{Counts, StatsSource};
    use jiff::Timestamp;

    use super::*;
    use crate::sample::{ContainerInfo, Sample, TrackedContainer};

    struct SharedMemory(u64);

    impl StatsSource for SharedMemory {
        fn counts(&self) -> Counts {
            Counts::default()
        }

        fn shared_bytes(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn what_no_running_container_wrote_counts_for_the_pod_and_nothing_twice() {
        let source = Arc::new(SharedMemory(30));
        let declared = ContainerInfo::of(&Default::default(), "runs");
        let watched = Arc::new(TrackedContainer::new(declared, source, Timestamp::UNIX_EPOCH));
        let mut now = Sample::default();
        now.counts.working_set_bytes = 50;
        let known = PodSummary {
            pod: PodReference { name: "p".into(), namespace: "ns".into(), uid: "u".into() },
            seen_at: Timestamp::UNIX_EPOCH,
            running: vec![watched.clone()],
            carried: Default::default(),
            exited: 1,
            priority: 0,
            requested: None,
        };
        let containers = [ContainerUsage { watched, now }];
        let written = HashMap::from([("runs".to_owned(), 5), ("ended".to_owned(), 700)]);
        for (signal, held, want) in
            [(Signal::Memory, 1000, (50, 970)), (Signal::Memory, 0, (50, 0)), (Signal::Storage, 9, (5, 709))]
        {
            let found = candidate(signal, &known, &containers, held, &written);
            assert_eq!((found.containers[0].used, found.shared), want, "{signal:?} {held}");
        }
    }
}
