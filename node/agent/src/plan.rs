//! Decides what to do for one pod, as a pure function of its state and the time. The plan does not depend on what
//! changed, and is empty once the pod has reached its desired state.

use std::time::Duration;

use isopod_node_pod::state::{
    Cause, ContainerState, Failure, Phase, PodState, Role, Slot, Termination, spec,
};
use jiff::Timestamp;

use crate::hooks;

/// The minimum grace period of a sidecar, however late it is stopped, as in the kubelet.
pub(crate) const SIDECAR_GRACE_MIN: Duration = Duration::from_secs(2);

/// An action to perform. Each may safely be planned again until the state shows that it is done.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Assign an address to the pod.
    AssignAddress,
    /// Start a container.
    Start(Slot),
    /// Run the `preStop` hook of a sidecar that must not stop yet.
    Prepare(Slot),
    /// Stop a running container, or cancel its start.
    Stop {
        /// The container to stop.
        slot: Slot,
        /// The end of its grace period.
        deadline: Timestamp,
        /// Why it is stopped.
        cause: StopCause,
    },
    /// Record that the whole pod has failed.
    Fail(Failure),
    /// All containers have stopped: delete the object from the API.
    Delete,
    /// The object is deleted and all containers have stopped: drop the pod's state.
    Forget,
}

/// Why a container is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// The pod is terminating.
    PodEnds,
    /// A probe failed too often or the image changed; the container is restarted afterwards.
    Unhealthy,
}

/// The actions to perform now, and when to plan again without an event.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The actions, in order.
    pub actions: Vec<Action>,
    /// When the next time-based decision is due.
    pub wake_at: Option<Timestamp>,
}

impl Plan {
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |before| before.min(at)));
    }
}

/// Plans one pod.
pub fn plan(pod: &PodState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if let Some(deadline) = active_deadline(pod) {
        if now < deadline {
            plan.wake(deadline);
        } else {
            plan.actions.push(Action::Fail(Failure {
                cause: Cause::DeadlineExceeded,
                message: "Pod was active on the node longer than the specified deadline".to_owned(),
                grace: None,
            }));
            return plan;
        }
    }
    if pod.is_ending() {
        end(pod, now, &mut plan);
    } else if let Some((_, until)) = pod.restart_all_trigger() {
        stop_for_restart(pod, now, &mut plan);
        if now < until {
            plan.wake(until);
        }
    } else {
        run(pod, now, &mut plan);
    }
    plan
}

/// Kills the containers of a pod in which a `RestartAllContainers` rule matched. As in Kubernetes, they get no grace period.
fn stop_for_restart(pod: &PodState, now: Timestamp, plan: &mut Plan) {
    for (slot, container) in pod.slots().filter(|(_, container)| container.role != Role::Ephemeral) {
        if matches!(container.phase, Phase::Starting { .. } | Phase::Running(_)) {
            plan.actions.push(Action::Stop { slot, deadline: now, cause: StopCause::Unhealthy });
        }
    }
}

/// When `activeDeadlineSeconds` expires; `None` if it is unset or the pod is already terminating.
fn active_deadline(pod: &PodState) -> Option<Timestamp> {
    let seconds = spec(&pod.pod).active_deadline_seconds.filter(|_| !pod.is_ending())?;
    let span = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    Some(after(pod.start_time, span))
}

/// Plans a terminating pod: stops its containers, sidecars last, and then deletes or forgets it.
fn end(pod: &PodState, now: Timestamp, plan: &mut Plan) {
    for (slot, container) in pod.slots() {
        if container.is_to_be_found() {
            find(slot, container, now, plan);
        }
        prepare(pod, slot, plan);
        let deadline = with_least_grace(pod, container, deadline(pod, now), now);
        let stop = match &container.phase {
            Phase::Starting { .. } => true,
            Phase::Running(_) => !is_still_needed(pod, slot),
            // A second deletion or a forced one shortened the grace period.
            Phase::Stopping { deadline: before, .. } => deadline < *before,
            _ => false,
        };
        if stop {
            plan.actions.push(Action::Stop { slot, deadline, cause: StopCause::PodEnds });
        }
    }
    if pod.is_busy() {
        return;
    }
    if pod.removed {
        plan.actions.push(Action::Forget);
    } else if pod.deletion_deadline.is_some() {
        plan.actions.push(Action::Delete);
    }
}

/// All `preStop` hooks start at once, as in the kubelet, so that a proxy sidecar can start draining. Only stops are
/// ordered.
fn prepare(pod: &PodState, slot: Slot, plan: &mut Plan) {
    let container = pod.container(slot);
    let waits = matches!(container.phase, Phase::Running(_)) && is_still_needed(pod, slot);
    if waits && !container.prepared && !pod.removed && hooks::has_before_stop(&pod.declared(slot)) {
        plan.actions.push(Action::Prepare(slot));
    }
}

/// Whether the container is a sidecar that must not stop yet. Sidecars stop after the other containers, in reverse
/// order.
pub(crate) fn is_still_needed(pod: &PodState, slot: Slot) -> bool {
    let goes_first = |at: Slot, role| match role {
        Role::Init | Role::Main => true,
        Role::Sidecar => at > slot,
        Role::Ephemeral => false,
    };
    pod.container(slot).role == Role::Sidecar
        && pod.slots().any(|(at, other)| other.occupies() && goes_first(at, other.role))
}

/// Extends the deadline for a sidecar that is stopped after the other containers have used up the grace period.
fn with_least_grace(
    pod: &PodState,
    container: &ContainerState,
    deadline: Timestamp,
    now: Timestamp,
) -> Timestamp {
    if container.role != Role::Sidecar || pod.removed {
        return deadline;
    }
    let asked = if let Phase::Stopping { since, .. } = container.phase { since } else { now };
    deadline.max(after(asked, SIDECAR_GRACE_MIN.min(pod.grace())))
}

/// Adopts a container that may still be running, so that it can be stopped.
fn find(slot: Slot, container: &ContainerState, now: Timestamp, plan: &mut Plan) {
    match &container.phase {
        Phase::Waiting { blocked: Some(blocked) } if now < blocked.retry_at => plan.wake(blocked.retry_at),
        _ => plan.actions.push(Action::Start(slot)),
    }
}

fn deadline(pod: &PodState, now: Timestamp) -> Timestamp {
    let own = match pod.deletion_deadline {
        // The object was force-deleted, so its replacement may already run elsewhere.
        _ if pod.removed => now,
        Some(deadline) => deadline.max(now),
        None => pod.end_of_grace(now),
    };
    pod.node_ends.map_or(own, |ends| own.min(ends.max(now)))
}

fn after(now: Timestamp, span: Duration) -> Timestamp {
    now.saturating_add(span).unwrap_or(Timestamp::MAX)
}

fn run(pod: &PodState, now: Timestamp, plan: &mut Plan) {
    let mut wanted = Vec::new();
    // Ephemeral containers do not wait for initialization, since they may be needed to debug it.
    for (slot, container) in pod.slots().filter(|(_, container)| container.role == Role::Ephemeral) {
        keep_up(pod, slot, container, now, plan, &mut wanted);
    }
    let initialized = initialize(pod, now, plan, &mut wanted);
    if initialized {
        for (slot, container) in pod.slots().filter(|(_, container)| container.role == Role::Main) {
            keep_up(pod, slot, container, now, plan, &mut wanted);
        }
    }
    if pod.containers.iter().any(outlives_mains) && (pod.mains_are_done() || an_init_has_failed(pod)) {
        wanted.clear();
        stop_outliving(pod, now, plan);
    }
    // A container that may already be running is adopted regardless of the start order.
    for (slot, container) in pod.slots() {
        if container.is_to_be_found() && !wanted.contains(&slot) {
            keep_up(pod, slot, container, now, plan, &mut wanted);
        }
    }
    if !wanted.is_empty() && pod.address.is_none() {
        plan.actions.push(Action::AssignAddress);
    }
    plan.actions.extend(wanted.into_iter().map(Action::Start));
}

/// Advances the init containers and sidecars in order. Returns true once initialization is complete.
fn initialize(pod: &PodState, now: Timestamp, plan: &mut Plan, wanted: &mut Vec<Slot>) -> bool {
    for (slot, container) in pod.slots() {
        let goes_on = match (container.role, &container.phase) {
            (Role::Main | Role::Ephemeral, _) => continue,
            (Role::Init, Phase::Terminated(end)) if end.exit_code == 0 => true,
            // A sidecar blocks later containers only until its first start.
            (Role::Sidecar, Phase::Running(_)) if container.started => true,
            (Role::Sidecar, _) => later_ones_ran(pod, slot),
            (Role::Init, _) => false,
        };
        keep_up(pod, slot, container, now, plan, wanted);
        if !goes_on {
            return false;
        }
    }
    true
}

/// Whether a later container has run. Runs that ended before the agent restarted do not count: a pod that died with its
/// node starts in order again.
fn later_ones_ran(pod: &PodState, slot: Slot) -> bool {
    let untouched = Phase::Waiting { blocked: None };
    pod.slots().any(|(other, container)| {
        let ran = (container.phase != untouched && !container.recalled) || container.resumes.is_some();
        other > slot && container.role != Role::Ephemeral && ran
    })
}

/// Starts the container if it should run and is not in back-off.
fn keep_up(
    pod: &PodState,
    slot: Slot,
    container: &ContainerState,
    now: Timestamp,
    plan: &mut Plan,
    wanted: &mut Vec<Slot>,
) {
    let not_before = match &container.phase {
        Phase::Waiting { blocked: None } => None,
        Phase::Waiting { blocked: Some(blocked) } => Some(blocked.retry_at),
        Phase::Terminated(end) if pod.restarts_after(container, end.exit_code) => crash_wait(container, end),
        Phase::Running(_) if container.unhealthy.is_some() || container.outdated => {
            plan.actions.push(Action::Stop {
                slot,
                deadline: after(now, pod.grace()),
                cause: StopCause::Unhealthy,
            });
            return;
        }
        Phase::Starting { .. } | Phase::Running(_) | Phase::Stopping { .. } | Phase::Terminated(_) => return,
    };
    match not_before {
        Some(time) if now < time => plan.wake(time),
        _ => wanted.push(slot),
    }
}

/// When a terminated container's back-off ends; `None` if it may restart at once.
pub fn crash_wait(container: &ContainerState, end: &Termination) -> Option<Timestamp> {
    container.crashes.wait(end.finished_at).map(|(_, until)| until)
}

/// Whether an init container has failed permanently, so that the main containers never run.
fn an_init_has_failed(pod: &PodState) -> bool {
    pod.containers.iter().filter(|container| container.role == Role::Init).any(|container| {
        matches!(&container.phase, Phase::Terminated(end) if end.exit_code != 0 && !pod.restarts_after(container, end.exit_code))
    })
}

/// Whether the container has to be stopped when the main containers have finished.
fn outlives_mains(container: &ContainerState) -> bool {
    matches!(container.role, Role::Sidecar | Role::Ephemeral)
}

fn stop_outliving(pod: &PodState, now: Timestamp, plan: &mut Plan) {
    for (slot, container) in pod.slots() {
        prepare(pod, slot, plan);
        let is_due = match container.phase {
            Phase::Starting { .. } => true,
            Phase::Running(_) => !is_still_needed(pod, slot),
            _ => false,
        };
        if outlives_mains(container) && is_due {
            plan.actions.push(Action::Stop {
                slot,
                deadline: with_least_grace(pod, container, pod.end_of_grace(now), now),
                cause: StopCause::PodEnds,
            });
        }
    }
}

#[cfg(test)]
mod tests;
