//! What the pods of this node and the machine use, measured in rounds.
//!
//! A round looks at every running container once. One is made when somebody asks and the last is no longer fresh, and
//! one from time to time without being asked, so that the next has something recent to compare with: how much
//! processor time is used *now* is what was used since the round before. Everybody who asks gets the same numbers.

mod machine;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use isopod_spec::quantity::Amount;
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::agent::{Ask, Known};
use crate::docker::{Cgroup, DiskUse};
use crate::runtime::{Latencies, Meter, Traps};
use crate::traffic::Carried;

/// Between two rounds that nobody asked for.
const PERIOD: Duration = Duration::from_secs(15);
/// Whoever asks gets a round that is no older than this.
const FRESH: Duration = Duration::from_secs(3);

/// What something has used so far, and holds now.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// Processor time of all its threads.
    pub cpu: Duration,
    /// Time for which it had to wait because it had used up its limit.
    pub throttled: Duration,
    /// Periods of 100 ms in which it ran under a limit, and those in which it used that up.
    pub periods: u64,
    /// See `periods`.
    pub throttled_periods: u64,
    /// Memory that cannot be taken from it without harm.
    pub working_set_bytes: u64,
    /// Memory of its own, as opposed to copies of files.
    pub resident_bytes: u64,
    /// Copies of files.
    pub cache_bytes: u64,
}

impl Counts {
    /// Memory with all copies of files.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.working_set_bytes.max(self.resident_bytes + self.cache_bytes)
    }

    fn plus(&self, other: &Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            throttled: self.throttled + other.throttled,
            periods: self.periods + other.periods,
            throttled_periods: self.throttled_periods + other.throttled_periods,
            working_set_bytes: self.working_set_bytes + other.working_set_bytes,
            resident_bytes: self.resident_bytes + other.resident_bytes,
            cache_bytes: self.cache_bytes + other.cache_bytes,
        }
    }
}

/// What is used at a time: processor time by comparison with an earlier look.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Use {
    pub(crate) counts: Counts,
    /// Billionths of a core, on average over the window.
    pub(crate) nanocores: u64,
    pub(crate) window: Duration,
}

/// Something that uses processor time, and how much it had used when somebody last looked.
#[derive(Debug)]
struct Mark(Mutex<(Instant, Duration)>);

impl Mark {
    fn new(now: Instant, cpu: Duration) -> Self {
        Self(Mutex::new((now, cpu)))
    }

    /// What is used now, which the next look will be compared with.
    fn advance(&self, now: Instant, counts: Counts) -> Use {
        let mut mark = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (then, cpu) = std::mem::replace(&mut *mark, (now, counts.cpu));
        let window = now.saturating_duration_since(then);
        let used = counts.cpu.saturating_sub(cpu).as_nanos();
        let nanocores = (used * 1_000_000_000).checked_div(window.as_nanos()).unwrap_or(0);
        Use { counts, nanocores: u64::try_from(nanocores).unwrap_or(u64::MAX), window }
    }
}

/// What counts for a running container.
#[derive(Clone)]
pub(crate) enum Source {
    /// The runtime itself, and the failures that it saw.
    Wasm(Arc<Meter>, watch::Receiver<Traps>),
    /// The kernel. `None` if it does not: the container ended before it was looked for.
    Docker(Option<Arc<Cgroup>>),
}

/// What a pod declares of a container, as far as it is told with the container's numbers. Kept apart from the pod, which
/// is packed while it idles.
pub(crate) struct Declared {
    pub(crate) name: Box<str>,
    pub(crate) image: Box<str>,
    /// The runtime's name for it, as in the pod's status.
    pub(crate) id: Box<str>,
    pub(crate) cpu_limit: Option<Amount>,
    pub(crate) memory_limit: Option<Amount>,
    /// What it asked for.
    pub(crate) memory_request_bytes: u64,
    pub(crate) storage_request_bytes: u64,
}

impl Declared {
    /// Of a container that the runtime calls `id`.
    pub(crate) fn of(container: &Container, id: &str) -> Self {
        let resources = container.resources.as_ref();
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        let limit = |resource: &str| Amount::try_from(limits?.get(resource)?).ok();
        let request_bytes = |resource: &str| {
            let request = requests.and_then(|requests| Amount::try_from(requests.get(resource)?).ok());
            request.and_then(|request| u64::try_from(request.value()).ok()).unwrap_or(0)
        };
        Self {
            name: container.name.as_str().into(),
            image: container.image.as_deref().unwrap_or_default().into(),
            id: id.into(),
            cpu_limit: limit("cpu"),
            memory_limit: limit("memory"),
            memory_request_bytes: request_bytes("memory"),
            storage_request_bytes: request_bytes("ephemeral-storage"),
        }
    }
}

/// A running container as it is measured.
pub(crate) struct Watched {
    pub(crate) declared: Declared,
    pub(crate) started_at: Timestamp,
    pub(crate) source: Source,
    mark: Mark,
}

impl Watched {
    /// From now on.
    pub(crate) fn new(declared: Declared, source: Source, started_at: Timestamp) -> Self {
        let mark = Mark::new(Instant::now(), source.counts().cpu);
        Self { declared, started_at, source, mark }
    }
}

impl Source {
    fn counts(&self) -> Counts {
        match self {
            Self::Wasm(meter, _) => meter.counts(),
            Self::Docker(cgroup) => cgroup.as_ref().map(|cgroup| cgroup.counts()).unwrap_or_default(),
        }
    }
}

/// One look at everything.
pub(crate) struct Round {
    /// When it was made.
    pub(crate) at: Timestamp,
    began: Instant,
    pub(crate) machine: Use,
    /// Memory that could still be used.
    pub(crate) available_bytes: u64,
    pub(crate) pods: Vec<PodUse>,
}

/// A pod and what its running containers use.
pub(crate) struct PodUse {
    pub(crate) pod: PodReference,
    pub(crate) seen_at: Timestamp,
    pub(crate) containers: Vec<ContainerUse>,
    /// What it has received and sent since it began.
    pub(crate) carried: Carried,
}

/// A running container and what it uses.
pub(crate) struct ContainerUse {
    pub(crate) watched: Arc<Watched>,
    pub(crate) now: Use,
}

impl PodUse {
    /// What all of them use together.
    pub(crate) fn total(&self) -> Use {
        self.containers.iter().map(|container| container.now).fold(Use::default(), |sum, one| Use {
            counts: sum.counts.plus(&one.counts),
            nanocores: sum.nanocores + one.nanocores,
            window: sum.window.max(one.window),
        })
    }
}

impl ContainerUse {
    /// Its processes. A guest of WebAssembly is none. Asks the kernel, as the next three do.
    pub(crate) fn processes(&self) -> u64 {
        self.cgroup().map_or(0, Cgroup::processes)
    }

    /// What of its memory lies in swap space, if that is counted.
    pub(crate) fn swap_bytes(&self) -> Option<u64> {
        self.cgroup()?.swap_bytes()
    }

    /// What of its working set is shared memory, files in memory among it.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.cgroup().map_or(0, Cgroup::shared_bytes).min(self.now.counts.working_set_bytes)
    }

    /// The disks that it used, as far as that is counted.
    pub(crate) fn disks(&self) -> Vec<DiskUse> {
        self.cgroup().map(Cgroup::disks).unwrap_or_default()
    }

    fn cgroup(&self) -> Option<&Cgroup> {
        match &self.watched.source {
            Source::Wasm(..) => None,
            Source::Docker(cgroup) => cgroup.as_deref(),
        }
    }

    /// Requests that it answered, if the runtime sees them.
    pub(crate) fn latencies(&self) -> Option<Latencies> {
        match &self.watched.source {
            Source::Wasm(meter, _) => meter.latencies(),
            Source::Docker(_) => None,
        }
    }

    /// Requests that failed, if the runtime sees them.
    pub(crate) fn traps(&self) -> Option<Traps> {
        match &self.watched.source {
            Source::Wasm(_, traps) => Some(traps.borrow().clone()),
            Source::Docker(_) => None,
        }
    }
}

/// Memory that could still be used on this machine.
pub(crate) fn available_bytes() -> Option<u64> {
    machine::used().available_bytes
}

/// The node does not know its pods: it is about to end.
#[derive(Debug, thiserror::Error)]
#[error("the node is shutting down")]
pub(crate) struct Ended;

/// Measures. A cheap clone shares the last round.
#[derive(Clone)]
pub struct Usage {
    inner: Arc<Inner>,
}

struct Inner {
    node_name: String,
    ask: Ask,
    machine: Mark,
    last: tokio::sync::Mutex<Option<Arc<Round>>>,
}

impl Usage {
    /// Measures the pods that the agent tells of.
    pub fn new(node_name: &str, ask: Ask) -> Self {
        let machine = Mark::new(Instant::now(), machine::used().counts.cpu);
        let inner = Inner { node_name: node_name.to_owned(), ask, machine, last: Default::default() };
        Self { inner: Arc::new(inner) }
    }

    /// The node that is measured.
    pub(crate) fn node_name(&self) -> &str {
        &self.inner.node_name
    }

    /// All pods of the node, also those that do not run.
    pub(crate) async fn pods(&self) -> Result<Vec<Known>, Ended> {
        self.inner.ask.pods().await.ok_or(Ended)
    }

    /// The last round, or a new one if that is no longer fresh.
    pub(crate) async fn latest(&self) -> Result<Arc<Round>, Ended> {
        // Whoever comes while a round is made waits for it: the lock is one that may be held meanwhile.
        let mut last = self.inner.last.lock().await;
        if let Some(round) = last.as_ref().filter(|round| round.began.elapsed() < FRESH) {
            return Ok(round.clone());
        }
        let (known, usage) = (self.pods().await?, self.clone());
        // Files of the kernel are read, and a node may have ten thousand pods.
        let made = tokio::task::spawn_blocking(move || usage.round(known)).await.map_err(|_| Ended)?;
        let round = Arc::new(made);
        *last = Some(round.clone());
        Ok(round)
    }

    fn round(&self, known: Vec<Known>) -> Round {
        let began = Instant::now();
        let used = machine::used();
        let pods = known.into_iter().filter(|known| !known.running.is_empty()).map(|known| {
            let containers = known.running.into_iter().map(|watched| {
                let now = watched.mark.advance(began, watched.source.counts());
                ContainerUse { watched, now }
            });
            PodUse {
                pod: known.pod,
                seen_at: known.seen_at,
                containers: containers.collect(),
                carried: known.carried,
            }
        });
        Round {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_now_is_what_was_used_since_the_last_look() {
        let began = Instant::now();
        let mark = Mark::new(began, Duration::from_secs(100));
        let counts = |seconds| Counts { cpu: Duration::from_secs(seconds), ..Counts::default() };
        for (after, cpu, nanocores, window) in [
            (10, 105, 500_000_000, 10),
            (30, 105, 0, 20),
            (40, 145, 4_000_000_000, 10),
            // Nothing can be said of no time, nor of a counter that went back.
            (40, 146, 0, 0),
            (50, 1, 0, 10),
        ] {
            let found = mark.advance(began + Duration::from_secs(after), counts(cpu));
            assert_eq!((found.nanocores, found.window.as_secs()), (nanocores, window), "after {after} s");
        }
    }
}
