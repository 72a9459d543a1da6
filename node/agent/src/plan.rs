//! Decides what to do for one pod, as a pure function of its state and the time. The plan does not depend on what
//! changed, and is empty once the pod has reached its desired state.

use std::time::Duration;

use isopod_node_pod::state::{
    Cause, ContainerState, Failure, Phase, PodState, Role, Slot, Termination, spec,
};
use jiff::Timestamp;

use crate::hooks;

/// What a sidecar has to end in, however late its turn comes: as with the kubelet.
pub(crate) const SIDECAR_GRACE_MIN: Duration = Duration::from_secs(2);

/// Something to do. Each is safe to be asked for again until the state shows that it was done.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Give the pod an address.
    AssignAddress,
    /// Bring up a container.
    Start(Slot),
    /// Run the `preStop` of a sidecar whose turn to stop has not come.
    Prepare(Slot),
    /// Stop a container that runs, or give up bringing it up.
    Stop {
        /// Which.
        slot: Slot,
        /// Until when it may finish what it is doing.
        deadline: Timestamp,
        /// Why.
        cause: StopCause,
    },
    /// The pod as a whole failed: remember it.
    Fail(Failure),
    /// Everything has ended: remove the object from the API.
    Delete,
    /// The object is gone and everything has ended: forget the pod.
    Forget,
}

/// Why a container is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// Its pod is on its way out.
    PodEnds,
    /// A probe failed too often, or the pod names another image: it is started again afterwards.
    Unhealthy,
}

/// What to do now, and when to look again although nothing changed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// In this order.
    pub actions: Vec<Action>,
    /// The time of the next decision that only needs time to pass.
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

/// When the pod has been active for too long; `None` without a deadline, or when it is ending anyway.
fn active_deadline(pod: &PodState) -> Option<Timestamp> {
    let seconds = spec(&pod.pod).active_deadline_seconds.filter(|_| !pod.is_ending())?;
    let span = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    Some(after(pod.start_time, span))
}

/// Stops what runs: sidecars only in their turn. Then lets go of the pod.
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
            // The grace was shortened, by a second deletion or by force.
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

/// All hooks begin at once, as with the kubelet: a proxy begins to drain by its own. Only the stops take turns.
fn prepare(pod: &PodState, slot: Slot, plan: &mut Plan) {
    let container = pod.container(slot);
    let waits = matches!(container.phase, Phase::Running(_)) && is_still_needed(pod, slot);
    if waits && !container.prepared && !pod.removed && hooks::has_before_stop(&pod.declared(slot)) {
        plan.actions.push(Action::Prepare(slot));
    }
}

/// Whether it is a sidecar whose turn to stop has not come: they go after the others, the last one first.
pub(crate) fn is_still_needed(pod: &PodState, slot: Slot) -> bool {
    let goes_first = |at: Slot, role| match role {
        Role::Init | Role::Main => true,
        Role::Sidecar => at > slot,
        Role::Ephemeral => false,
    };
    pod.container(slot).role == Role::Sidecar
        && pod.slots().any(|(at, other)| other.occupies() && goes_first(at, other.role))
}

/// The deadline, or a little later for a sidecar whose turn came when the others had used up the grace.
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

/// Takes up what still runs, so that it can be stopped.
fn find(slot: Slot, container: &ContainerState, now: Timestamp, plan: &mut Plan) {
    match &container.phase {
        Phase::Waiting { blocked: Some(blocked) } if now < blocked.retry_at => plan.wake(blocked.retry_at),
        _ => plan.actions.push(Action::Start(slot)),
    }
}

fn deadline(pod: &PodState, now: Timestamp) -> Timestamp {
    let own = match pod.deletion_deadline {
        // The object was removed by force: whatever replaces it may already run elsewhere.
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
    // They are there to find out why the others do not start.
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
    // What may run already waits for nobody's turn.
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

/// Takes the init containers in their order, as far as they have come. True once they all did their part.
fn initialize(pod: &PodState, now: Timestamp, plan: &mut Plan, wanted: &mut Vec<Slot>) -> bool {
    for (slot, container) in pod.slots() {
        let goes_on = match (container.role, &container.phase) {
            (Role::Main | Role::Ephemeral, _) => continue,
            (Role::Init, Phase::Terminated(end)) if end.exit_code == 0 => true,
            // A sidecar holds up the ones after it only until it has started for the first time.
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

/// What ended in an earlier life of the agent does not count: a pod that died with its node comes up in order again.
fn later_ones_ran(pod: &PodState, slot: Slot) -> bool {
    let untouched = Phase::Waiting { blocked: None };
    pod.slots().any(|(other, container)| {
        let ran = (container.phase != untouched && !container.recalled) || container.resumes.is_some();
        other > slot && container.role != Role::Ephemeral && ran
    })
}

/// Starts the container if it should run and nothing forbids it now.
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

/// Until when a container that ended is held back; `None` when it may start at once.
pub fn crash_wait(container: &ContainerState, end: &Termination) -> Option<Timestamp> {
    container.crashes.wait(end.finished_at).map(|(_, until)| until)
}

/// Whether an init container has failed for good, so that the main containers never run.
fn an_init_has_failed(pod: &PodState) -> bool {
    pod.containers.iter().filter(|container| container.role == Role::Init).any(|container| {
        matches!(&container.phase, Phase::Terminated(end) if end.exit_code != 0 && !pod.restarts_after(container, end.exit_code))
    })
}

/// Whether it does not end with the main containers by itself.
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
