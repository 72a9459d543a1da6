//! Decides pressure conditions and which pod to evict, as pure functions of the observations.
//!
//! The rules are those of <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/>.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use isopod_spec::quantity::Amount;

use super::thresholds::{Signal, Thresholds};
use crate::health::CRITICAL;

/// The capacity of a resource and the available amount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Level {
    pub(crate) available: u64,
    /// Zero if unknown or unlimited.
    pub(crate) capacity: u64,
}

/// One reading of the machine's resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    pub(crate) memory: Level,
    pub(crate) storage: Level,
    pub(crate) inodes: Level,
    pub(crate) processes: Level,
}

/// When each condition was last seen to hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastObserved {
    pub(crate) memory: Option<Instant>,
    pub(crate) disk: Option<Instant>,
    pub(crate) processes: Option<Instant>,
}

/// The result of evaluating a reading.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// Input for the next evaluation.
    pub(crate) seen: LastObserved,
    pub(crate) memory_pressure: bool,
    pub(crate) disk_pressure: bool,
    pub(crate) pid_pressure: bool,
    /// The shortage that requires an eviction; the most urgent if there are several.
    pub(crate) short_of: Option<Shortage>,
}

/// A threshold that is crossed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub(crate) signal: Signal,
    pub(crate) least: u64,
    pub(crate) available: u64,
}

impl Signal {
    /// The kubelet's name for the resource.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Storage => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Processes => "pids",
        }
    }

    pub(super) fn level(self, observed: &Observed) -> Level {
        match self {
            Self::Memory => observed.memory,
            Self::Storage => observed.storage,
            Self::Inodes => observed.inodes,
            Self::Processes => observed.processes,
        }
    }

    fn show(self, number: u64) -> Amount {
        let number = i64::try_from(number).unwrap_or(i64::MAX);
        match self {
            Self::Memory | Self::Storage => Amount::bytes(number),
            Self::Inodes | Self::Processes => Amount::units(number),
        }
    }
}

/// Evaluates a reading. To avoid flapping, a condition stays set until its thresholds have not been crossed for
/// `transition`.
pub(crate) fn plan(
    observed: &Observed,
    thresholds: &Thresholds,
    seen: LastObserved,
    transition: Duration,
    now: Instant,
) -> Plan {
    let crossed = thresholds.iter().filter_map(|threshold| {
        let level = threshold.signal.level(observed);
        let least = threshold.least(level.capacity);
        let is_short = level.capacity > 0 && level.available < least;
        is_short.then_some(Shortage { signal: threshold.signal, least, available: level.available })
    });
    let (mut seen, mut short_of) = (seen, None);
    for shortage in crossed {
        match shortage.signal {
            Signal::Memory => seen.memory = Some(now),
            Signal::Storage | Signal::Inodes => seen.disk = Some(now),
            Signal::Processes => seen.processes = Some(now),
        }
        // Running out of memory kills everything; the other shortages only block new work.
        if short_of.is_none() || shortage.signal == Signal::Memory {
            short_of = Some(shortage);
        }
    }
    let holds = |seen: Option<Instant>| {
        seen.is_some_and(|seen| seen == now || now.saturating_duration_since(seen) < transition)
    };
    Plan {
        memory_pressure: holds(seen.memory),
        disk_pressure: holds(seen.disk),
        pid_pressure: holds(seen.processes),
        seen,
        short_of,
    }
}

/// A pod that may be evicted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Candidate {
    pub(crate) uid: String,
    pub(crate) priority: i32,
    /// The running containers.
    pub(crate) containers: Vec<Share>,
    /// The whole pod's request, including containers that are not running. If zero, the containers' requests are used.
    pub(crate) requested: u64,
    /// Usage that belongs to no running container, such as volumes.
    pub(crate) shared: u64,
}

/// A container's usage of, and request for, the scarce resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Share {
    pub(crate) container: String,
    pub(crate) used: u64,
    pub(crate) requested: u64,
}

impl Candidate {
    fn used(&self) -> u64 {
        self.shared + self.containers.iter().map(|share| share.used).sum::<u64>()
    }

    fn requested(&self) -> u64 {
        self.requested.max(self.containers.iter().map(|share| share.requested).sum())
    }
}

/// Chooses the pod to evict: pods that exceed their request first, then the lowest priority, then the largest excess.
/// Processes and inodes have no requests, so they rank by priority and then usage.
///
/// Skips critical pods, and pods that use nothing, such as most idle WebAssembly pods. `None` if no pod remains.
pub(crate) fn victim(signal: Signal, candidates: &[Candidate]) -> Option<&Candidate> {
    let may_go = |candidate: &&Candidate| candidate.priority < CRITICAL && candidate.used() > 0;
    let evictable = candidates.iter().filter(may_go);
    evictable.min_by_key(|candidate| {
        let (used, requested) = (candidate.used(), candidate.requested());
        let asks = matches!(signal, Signal::Memory | Signal::Storage);
        let is_within = asks && used <= requested;
        let beyond = i128::from(used) - i128::from(if asks { requested } else { 0 });
        (is_within, candidate.priority, Reverse(beyond))
    })
}

/// The eviction message, in the kubelet's wording.
pub(crate) fn message(shortage: &Shortage, victim: &Candidate) -> String {
    let Shortage { signal, least, available } = *shortage;
    let resource = signal.resource();
    let mut message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        signal.show(least),
        signal.show(available)
    );
    let asks = matches!(signal, Signal::Memory | Signal::Storage);
    for share in victim.containers.iter().filter(|share| asks && share.used > share.requested) {
        message += &format!(
            "Container {} was using {}, request is {}, has larger consumption of {resource}. ",
            share.container,
            signal.show(share.used),
            // The kubelet's format for a missing request.
            if share.requested == 0 { Amount::ZERO } else { signal.show(share.requested) },
        );
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSITION: Duration = Duration::from_secs(300);

    fn level(available: u64, capacity: u64) -> Level {
        Level { available, capacity }
    }

    /// Returns the shortage, and the memory, disk and PID conditions.
    fn judge(observed: Observed) -> (Option<(Signal, u64)>, [bool; 3]) {
        let thresholds = "memory.available<100,nodefs.available<10%,nodefs.inodesFree<5%,pid.available<20";
        let thresholds = thresholds.parse().unwrap();
        let plan = plan(&observed, &thresholds, LastObserved::default(), TRANSITION, Instant::now());
        let short = plan.short_of.map(|short| (short.signal, short.least));
        (short, [plan.memory_pressure, plan.disk_pressure, plan.pid_pressure])
    }

    #[test]
    fn what_is_below_its_threshold_is_short() {
        let well = Observed {
            memory: level(100, 1000),
            storage: level(100, 1000),
            inodes: level(50, 1000),
            processes: level(20, 1000),
        };
        for (observed, want) in [
            (well, (None, [false, false, false])),
            (
                Observed { memory: level(99, 1000), ..well },
                (Some((Signal::Memory, 100)), [true, false, false]),
            ),
            (
                Observed { storage: level(99, 1000), ..well },
                (Some((Signal::Storage, 100)), [false, true, false]),
            ),
            (
                Observed { inodes: level(49, 1000), ..well },
                (Some((Signal::Inodes, 50)), [false, true, false]),
            ),
            (
                Observed { processes: level(1, 1000), ..well },
                (Some((Signal::Processes, 20)), [false, false, true]),
            ),
            // Memory is more urgent than any other shortage.
            (
                Observed { processes: level(1, 1000), memory: level(0, 1000), ..well },
                (Some((Signal::Memory, 100)), [true, false, true]),
            ),
            // Some file systems have no inode limit, and unreadable values are ignored.
            (Observed { inodes: level(0, 0), memory: level(0, 0), ..well }, (None, [false, false, false])),
        ] {
            assert_eq!(judge(observed), want, "{observed:?}");
        }
    }

    #[test]
    fn a_condition_stays_for_a_while_after_its_cause() {
        let thresholds = Thresholds::of_kubelet();
        let short = Observed { storage: level(1, 1000), ..Observed::default() };
        let well = Observed { storage: level(900, 1000), ..Observed::default() };
        let start = Instant::now();
        let mut seen = LastObserved::default();
        for (after, observed, want) in [
            (0, well, (false, false)),
            (10, short, (true, true)),
            (20, well, (true, false)),
            (309, well, (true, false)),
            (310, well, (false, false)),
            (320, short, (true, true)),
            (330, short, (true, true)),
            (629, well, (true, false)),
            (630, well, (false, false)),
        ] {
            let plan = plan(&observed, &thresholds, seen, TRANSITION, start + Duration::from_secs(after));
            assert_eq!((plan.disk_pressure, plan.short_of.is_some()), want, "after {after} s");
            seen = plan.seen;
        }
    }

    /// A pod with one container, from its UID, priority, usage and request.
    fn pod((uid, priority, used, requested): (&str, i32, u64, u64)) -> Candidate {
        let containers = vec![Share { container: "c".into(), used, requested }];
        Candidate { uid: uid.into(), priority, containers, ..Candidate::default() }
    }

    #[test]
    fn pods_go_by_what_they_use_beyond_what_they_asked_for() {
        let of = |signal, pods: &[(&str, i32, u64, u64)]| {
            let pods: Vec<_> = pods.iter().copied().map(pod).collect();
            victim(signal, &pods).map(|victim| victim.uid.clone())
        };
        for (signal, pods, want) in [
            (Signal::Memory, vec![("more", 0, 300, 100), ("less", 0, 150, 100)], Some("more")),
            // Pods within their request are evicted last, regardless of priority.
            (Signal::Memory, vec![("within", -5, 900, 1000), ("beyond", 1000, 2, 1)], Some("beyond")),
            (Signal::Memory, vec![("important", 10, 900, 0), ("other", 0, 5, 0)], Some("other")),
            (Signal::Memory, vec![("near", 0, 90, 100), ("far", 0, 10, 100)], Some("near")),
            (Signal::Storage, vec![("a", 0, 5, 0), ("b", 0, 7, 0)], Some("b")),
            (
                Signal::Processes,
                vec![("few", 0, 1, 0), ("many", 0, 40, 0), ("system", 9, 99, 0)],
                Some("many"),
            ),
            (Signal::Memory, vec![("system", CRITICAL, 900, 0), ("idle", 0, 0, 0)], None),
            (Signal::Memory, vec![], None),
        ] {
            assert_eq!(of(signal, &pods).as_deref(), want, "{signal:?} {pods:?}");
        }
    }

    #[test]
    fn a_pod_of_which_nothing_runs_has_what_it_asked_for() {
        for (requested, want) in [(0, "down"), (900, "up")] {
            let down = Candidate { uid: "down".into(), requested, shared: 900, ..Candidate::default() };
            let pods = [pod(("up", 0, 5, 0)), down];
            assert_eq!(victim(Signal::Storage, &pods).unwrap().uid, want);
        }
    }

    #[test]
    fn the_reason_uses_the_kubelets_wording() {
        let shortage = Shortage { signal: Signal::Memory, least: 100 << 20, available: 50 << 20 };
        let want = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. \
                    Container c was using 64Mi, request is 0, has larger consumption of memory. ";
        assert_eq!(message(&shortage, &pod(("a", 0, 64 << 20, 0))), want);
        let shortage = Shortage { signal: Signal::Processes, least: 100, available: 7 };
        let want = "The node was low on resource: pids. Threshold quantity: 100, available: 7. ";
        assert_eq!(message(&shortage, &pod(("a", 0, 9, 0))), want);
    }
}
