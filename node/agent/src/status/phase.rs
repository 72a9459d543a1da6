//! Computes a pod's phase by the kubelet's rules.

use isopod_node_pod::state::{ContainerState, Phase as Container, PodState, Role};
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};

/// A pod's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

impl Phase {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }
}

#[derive(Default)]
struct Count {
    waiting: usize,
    running: usize,
    stopped: usize,
    succeeded: usize,
}

impl Count {
    fn of(statuses: &[ContainerStatus]) -> Self {
        let mut count = Self::default();
        for status in statuses {
            match (ended(status, Which::Now), ended(status, Which::Before)) {
                (Some(exit_code), _) => {
                    count.stopped += 1;
                    count.succeeded += usize::from(exit_code == 0);
                }
                _ if is_running(status) => count.running += 1,
                (None, Some(_)) => count.stopped += 1,
                (None, None) => count.waiting += 1,
            }
        }
        count
    }
}

enum Which {
    Now,
    Before,
}

fn ended(status: &ContainerStatus, which: Which) -> Option<i32> {
    let state = match which {
        Which::Now => &status.state,
        Which::Before => &status.last_state,
    };
    state.as_ref()?.terminated.as_ref().map(|terminated| terminated.exit_code)
}

fn is_running(status: &ContainerStatus) -> bool {
    status.state.as_ref().is_some_and(|state| state.running.is_some())
}

pub(super) fn phase(
    pod: &PodState,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    previous: &PodStatus,
) -> Phase {
    // A final phase never changes.
    match previous.phase.as_deref() {
        Some("Failed") => return Phase::Failed,
        Some("Succeeded") => return Phase::Succeeded,
        _ => {}
    }
    if pod.failure.is_some() && !pod.is_busy() {
        return Phase::Failed;
    }
    let by_policy = by_policy(pod, init, main);
    // A container that waits to run again, such as after an image change, is not finished, whatever its last exit code.
    let runs_again = |container: &&ContainerState| {
        matches!(container.role, Role::Init | Role::Main)
            && container.last.is_some()
            && matches!(container.phase, Container::Waiting { .. } | Container::Starting { .. })
    };
    let goes_on = !pod.is_ending() && !pod.mains_are_done();
    match (by_policy, pod.containers.iter().find(runs_again).filter(|_| goes_on)) {
        (Phase::Failed | Phase::Succeeded, Some(container)) if container.role == Role::Init => Phase::Pending,
        (Phase::Failed | Phase::Succeeded, Some(_)) => Phase::Running,
        (phase, _) => phase,
    }
}

/// The phase according to the container statuses and the restart policy.
fn by_policy(pod: &PodState, init: &[ContainerStatus], main: &[ContainerStatus]) -> Phase {
    let exit_code = |status: &ContainerStatus| {
        ended(status, Which::Now).or(ended(status, Which::Before)).filter(|_| !is_running(status))
    };
    let init_failed = pod.containers.iter().zip(init).any(|(container, status)| {
        container.role == Role::Init
            && exit_code(status).is_some_and(|code| code != 0 && !pod.restarts_after(container, code))
    });
    if init_failed {
        return Phase::Failed;
    }
    let count = Count::of(main);
    let init_pending = !pod.is_initialized() && count.running + count.stopped == 0;
    if init_pending || count.waiting > 0 {
        // Containers that have not started when the pod is deleted never will.
        return if pod.deletion_deadline.is_some() && !pod.is_busy() {
            Phase::Failed
        } else {
            Phase::Pending
        };
    }
    let all_well = count.stopped == count.succeeded;
    let mut mains = pod.containers.iter().filter(|container| container.role == Role::Main).zip(main);
    let restarts =
        mains.any(|(own, status)| exit_code(status).is_some_and(|code| pod.restarts_after(own, code)));
    match () {
        () if count.running > 0 || sidecar_runs(pod) => Phase::Running,
        // The pod is terminating, so exited containers are not restarted.
        () if pod.is_ending() && !pod.is_busy() => {
            if all_well {
                Phase::Succeeded
            } else {
                Phase::Failed
            }
        }
        () if restarts => Phase::Running,
        () if all_well => Phase::Succeeded,
        () => Phase::Failed,
    }
}

/// Whether a sidecar still runs. Sidecars stop last, and the pod has not finished until they do.
fn sidecar_runs(pod: &PodState) -> bool {
    pod.containers.iter().any(|container| container.role == Role::Sidecar && container.runs_as().is_some())
}
