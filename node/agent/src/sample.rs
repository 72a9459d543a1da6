//! Tracks running containers and turns their cumulative counters into usage samples.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use isopod_node_pod::stats::{Counts, StatsSource};
use isopod_spec::quantity::Amount;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;

/// A usage sample. CPU usage is relative to the previous sample.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) counts: Counts,
    /// Billionths of a core, on average over the window.
    pub(crate) nanocores: u64,
    pub(crate) window: Duration,
}

/// The time and cumulative CPU time of the previous sample.
#[derive(Debug)]
pub(crate) struct CpuBaseline(Mutex<(Instant, Duration)>);

impl CpuBaseline {
    pub(crate) fn new(now: Instant, cpu: Duration) -> Self {
        Self(Mutex::new((now, cpu)))
    }

    /// Returns the current sample and makes it the baseline for the next.
    pub(crate) fn advance(&self, now: Instant, counts: Counts) -> Sample {
        let mut mark = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (then, cpu) = std::mem::replace(&mut *mark, (now, counts.cpu));
        let window = now.saturating_duration_since(then);
        let used = counts.cpu.saturating_sub(cpu).as_nanos();
        let nanocores = (used * 1_000_000_000).checked_div(window.as_nanos()).unwrap_or(0);
        Sample { counts, nanocores: u64::try_from(nanocores).unwrap_or(u64::MAX), window }
    }
}

/// The parts of a container's spec that are reported with its metrics. Copied from the pod, which is packed while idle.
pub struct ContainerInfo {
    pub(crate) name: Box<str>,
    pub(crate) image: Box<str>,
    /// The runtime's container id, as in the pod's status.
    pub(crate) id: Box<str>,
    pub(crate) cpu_limit: Option<Amount>,
    pub(crate) memory_limit: Option<Amount>,
    pub(crate) memory_request_bytes: u64,
    pub(crate) storage_request_bytes: u64,
}

impl ContainerInfo {
    /// Describes `container`, whose runtime id is `id`.
    pub fn of(container: &Container, id: &str) -> Self {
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

/// A running container whose usage is measured.
pub struct TrackedContainer {
    pub(crate) declared: ContainerInfo,
    pub(crate) started_at: Timestamp,
    pub(crate) stats: Arc<dyn StatsSource>,
    pub(crate) mark: CpuBaseline,
}

impl TrackedContainer {
    /// Starts measuring now.
    pub fn new(declared: ContainerInfo, stats: Arc<dyn StatsSource>, started_at: Timestamp) -> Self {
        let mark = CpuBaseline::new(Instant::now(), stats.counts().cpu);
        Self { declared, started_at, stats, mark }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_now_is_what_was_used_since_the_last_look() {
        let began = Instant::now();
        let mark = CpuBaseline::new(began, Duration::from_secs(100));
        let counts = |seconds| Counts { cpu: Duration::from_secs(seconds), ..Counts::default() };
        for (after, cpu, nanocores, window) in [
            (10, 105, 500_000_000, 10),
            (30, 105, 0, 20),
            (40, 145, 4_000_000_000, 10),
            // An empty window or a counter that decreased yields zero.
            (40, 146, 0, 0),
            (50, 1, 0, 10),
        ] {
            let found = mark.advance(began + Duration::from_secs(after), counts(cpu));
            assert_eq!((found.nanocores, found.window.as_secs()), (nanocores, window), "after {after} s");
        }
    }
}
