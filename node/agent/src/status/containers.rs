//! Computes the status of each container.

use std::time::Duration;

use isopod_node_pod::backoff::in_words;
use isopod_node_pod::state::{Blocked, ContainerState, Phase, PodState, Role, Slot, Termination};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState as State, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::plan::crash_wait;

/// A failed pull or run shows its own reason for this long, then the back-off reason.
const ERROR_SHOWN: Duration = Duration::from_secs(2);

/// The statuses of a pod's containers, in the API's three lists.
#[derive(Default)]
pub(super) struct Statuses {
    pub(super) init: Vec<ContainerStatus>,
    pub(super) main: Vec<ContainerStatus>,
    pub(super) ephemeral: Vec<ContainerStatus>,
}

pub(super) fn statuses(pod: &PodState, now: Timestamp) -> Statuses {
    let mut statuses = Statuses::default();
    for (slot, container) in pod.slots() {
        let list = match container.role {
            Role::Init | Role::Sidecar => &mut statuses.init,
            Role::Main => &mut statuses.main,
            Role::Ephemeral => &mut statuses.ephemeral,
        };
        list.push(status(pod, slot, container, now));
    }
    statuses
}

fn status(pod: &PodState, slot: Slot, container: &ContainerState, now: Timestamp) -> ContainerStatus {
    let (mut state, last) = states(pod, container, now);
    // kubectl prefers a container's reason to the pod's, and would show an interrupted pod as Completed.
    if let (Some(failure), Some(end)) = (&pod.failure, &mut state.terminated)
        && failure.cause.is_disruption()
        && container.role == Role::Main
        && end.exit_code == 0
    {
        end.reason = Some(failure.cause.as_str().to_owned());
    }
    let running = state.running.is_some();
    let ready = match container.role {
        Role::Init => matches!(&container.phase, Phase::Terminated(end) if end.exit_code == 0),
        Role::Main | Role::Sidecar => running && container.started && container.ready,
        Role::Ephemeral => false,
    };
    ContainerStatus {
        name: container.name.clone(),
        image: pod.declared(slot).image.clone().unwrap_or_default(),
        image_id: container.image_id.clone(),
        container_id: id_of(container),
        ready,
        started: Some(running && container.started),
        restart_count: i32::try_from(container.restarts).unwrap_or(i32::MAX),
        state: Some(state),
        last_state: Some(last),
        ..ContainerStatus::default()
    }
}

fn id_of(container: &ContainerState) -> Option<String> {
    let id = match &container.phase {
        Phase::Running(running) | Phase::Stopping { running, .. } => &running.id,
        Phase::Terminated(end) => &end.id,
        Phase::Waiting { .. } | Phase::Starting { .. } => match container.runs_as() {
            Some(running) => &running.id,
            None => &container.last.as_ref()?.id,
        },
    };
    (!id.is_empty()).then(|| id.clone())
}

/// `state` and `lastState`.
fn states(pod: &PodState, container: &ContainerState, now: Timestamp) -> (State, State) {
    let last = container.last.as_ref().map(terminated).unwrap_or_default();
    if let Some(running) = container.runs_as() {
        let running = ContainerStateRunning { started_at: Some(Time(running.started_at)) };
        return (State { running: Some(running), ..State::default() }, last);
    }
    match &container.phase {
        Phase::Waiting { blocked: Some(blocked) } => {
            let (reason, message) = blocked_reason(pod, container, blocked, now);
            (waiting(reason, Some(message).filter(|message| !message.is_empty())), last)
        }
        Phase::Terminated(end) => match crash_message(pod, container, end, now) {
            Some(message) => (waiting("CrashLoopBackOff", Some(message)), terminated(end)),
            None => (terminated(end), last),
        },
        _ => (waiting(starting_reason(pod, container), None), last),
    }
}

fn starting_reason(pod: &PodState, container: &ContainerState) -> &'static str {
    match container.role {
        Role::Main if pod.is_initialized() => "ContainerCreating",
        Role::Ephemeral => "ContainerCreating",
        _ if !pod.containers.iter().any(|other| matches!(other.role, Role::Init | Role::Sidecar)) => {
            "ContainerCreating"
        }
        _ => "PodInitializing",
    }
}

fn blocked_reason(
    pod: &PodState,
    container: &ContainerState,
    blocked: &Blocked,
    now: Timestamp,
) -> (&'static str, String) {
    let shown_long_enough = now >= blocked.since.saturating_add(ERROR_SHOWN).unwrap_or(Timestamp::MAX);
    if blocked.reason.is_failed_run() && shown_long_enough && !pod.is_ending() {
        let delay = blocked.retry_at.duration_since(blocked.since).unsigned_abs();
        return ("CrashLoopBackOff", back_off_message(pod, container, delay));
    }
    if !blocked.reason.is_failed_pull() || !shown_long_enough {
        return (blocked.reason.as_str(), blocked.message.clone());
    }
    let slot = pod.slots().find(|(_, own)| own.name == container.name).map(|(slot, _)| slot);
    let image = slot.and_then(|slot| pod.declared(slot).image.clone());
    let message = format!(
        "Back-off pulling image \"{}\": {}: {}",
        image.unwrap_or_default(),
        blocked.reason.as_str(),
        blocked.message
    );
    ("ImagePullBackOff", message)
}

/// The back-off message of a container that waits for a restart, if it does.
fn crash_message(
    pod: &PodState,
    container: &ContainerState,
    end: &Termination,
    now: Timestamp,
) -> Option<String> {
    let waits = !pod.is_ending() && pod.restarts_after(container, end.exit_code);
    if !waits || crash_wait(container, end).is_none_or(|until| now >= until) {
        return None;
    }
    let (delay, _) = container.crashes.wait(end.finished_at)?;
    Some(back_off_message(pod, container, delay))
}

/// The kubelet's back-off message.
fn back_off_message(pod: &PodState, container: &ContainerState, delay: Duration) -> String {
    let meta = &pod.pod.metadata;
    format!(
        "back-off {} restarting failed container={} pod={}_{}({})",
        in_words(delay),
        container.name,
        meta.name.as_deref().unwrap_or_default(),
        meta.namespace.as_deref().unwrap_or_default(),
        meta.uid.as_deref().unwrap_or_default(),
    )
}

fn waiting(reason: &str, message: Option<String>) -> State {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    State { waiting: Some(waiting), ..State::default() }
}

fn terminated(end: &Termination) -> State {
    let terminated = ContainerStateTerminated {
        container_id: (!end.id.is_empty()).then(|| end.id.clone()),
        exit_code: end.exit_code,
        finished_at: Some(Time(end.finished_at)),
        message: (!end.message.is_empty()).then(|| end.message.clone()),
        reason: Some(end.reason.clone()),
        signal: None,
        started_at: end.started_at.map(Time),
    };
    State { terminated: Some(terminated), ..State::default() }
}

/// When this container's waiting reason next changes without an event.
pub(crate) fn next_change(container: &ContainerState, now: Timestamp) -> Option<Timestamp> {
    let Phase::Waiting { blocked: Some(blocked) } = &container.phase else { return None };
    let change = blocked.since.saturating_add(ERROR_SHOWN).ok()?;
    let backs_off = blocked.reason.is_failed_pull() || blocked.reason.is_failed_run();
    (backs_off && now < change).then_some(change)
}
