//! Carries out the actions of a pod's plan, and writes its status.

use isopod_node_client::cache::is_exclusive;
use isopod_node_client::events::Kind;
use isopod_node_pod::state::{Cause, ContainerState, Failure, Phase, PodState, Slot};
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::Instant;

use super::admission::AdmissionState;
use super::api;
use super::entry::{Entry, Removing, Uid, Write, Writing};
use super::{Agent, Outcome, RESYNC};
use crate::plan::{Action, StopCause, crash_wait, plan};
use crate::start::Request;
use crate::status;
use crate::supervise::{DesiredState, Drain, Stop};

/// Retry delay when no pod address is free.
const ADDRESS_RETRY: std::time::Duration = std::time::Duration::from_secs(10);

impl Agent {
    /// Reconciles one pod: computes its plan and starts the actions.
    pub(super) fn reconcile_pod(&mut self, uid: &Uid, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.marked = false;
        if entry.wake_at.is_some_and(|at| at <= now) {
            entry.wake_at = None;
            self.wake(uid, now + RESYNC);
        }
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.state.finished |= entry.has_final_phase() && !entry.state.is_busy();
        self.admission.release_if_over(entry);
        if entry.admission_state == AdmissionState::Waits {
            return;
        }
        entry.state.restart_all_if_due(now);
        self.advance_resize(uid, now);
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let plan = plan(&entry.state, now);
        if let Some(at) = plan.wake_at {
            self.wake(uid, at);
        }
        let mut remove = false;
        for action in plan.actions {
            match action {
                Action::AssignAddress => {
                    if !self.assign_address(uid, now) {
                        break;
                    }
                }
                Action::Start(slot) => self.start(uid, slot, now),
                Action::Prepare(slot) => self.prepare(uid, slot),
                Action::Stop { slot, deadline, cause } => self.stop(uid, slot, deadline, cause, now),
                // The next plan handles the consequences.
                Action::Fail(failure) => {
                    self.fail(uid, failure);
                }
                Action::Delete => remove = true,
                Action::Forget => return self.forget(uid),
            }
        }
        self.report_back_offs(uid, now);
        self.write_status(uid, now);
        self.clean(uid);
        if remove && self.listed_by_api {
            self.remove(uid, now);
        }
        if let Some(again) = self.pods.outline(uid).and_then(|entry| entry.rest(now)) {
            self.wake(uid, again);
        }
    }

    /// Marks a pod as failed. Returns false if it is already terminating.
    pub(super) fn fail(&mut self, uid: &Uid, failure: Failure) -> bool {
        let Some(entry) = self.pods.get_mut(uid).filter(|entry| !entry.state.is_ending()) else {
            return false;
        };
        let (reason, message) = (failure.cause.as_str(), failure.message.clone());
        let kind = if failure.cause == Cause::DeadlineExceeded { Kind::Normal } else { Kind::Warning };
        self.starter.events.pod(&entry.state.pod, None, kind, reason, message);
        entry.state.failure = Some(failure);
        entry.state.begin_grace(Timestamp::now());
        self.mark(uid);
        true
    }

    fn assign_address(&mut self, uid: &Uid, now: Timestamp) -> bool {
        let Some(entry) = self.pods.get_mut(uid) else { return false };
        entry.state.address = self.addresses.assign();
        if let Some(address) = entry.state.address {
            self.starter.policy.set_pod(address, &entry.state.pod);
            self.starter.local.lease(address, uid.clone());
            return true;
        }
        let capacity = self.addresses.capacity();
        let message =
            format!("Failed to create pod sandbox: all {capacity} addresses of this node are in use");
        self.starter.events.pod(&entry.state.pod, None, Kind::Warning, "FailedCreatePodSandBox", message);
        self.wake(uid, now + ADDRESS_RETRY);
        false
    }

    fn start(&mut self, uid: &Uid, slot: Slot, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let Some(address) = entry.state.address else { return };
        let mut declared = entry.state.declared(slot).into_owned();
        // The registry may be the API itself. A container that has run here was already allowed its image.
        if self.cache.is_restored()
            && declared.image_pull_policy.as_deref() == Some("Always")
            && !entry.state.container(slot).image_id.is_empty()
        {
            declared.image_pull_policy = Some("IfNotPresent".to_owned());
        }
        let beside = entry.state.target(slot);
        let pod = entry.state.pod.clone();
        let once = entry.state.is_single_run(entry.state.container(slot));
        let renewals = entry.state.follows_inits(slot).then_some(entry.renewals);
        entry.progress.remove(&slot);
        let state = entry.state.container_mut(slot);
        state.recalled = false;
        if let Phase::Terminated(end) = std::mem::replace(&mut state.phase, Phase::Starting { since: now }) {
            state.crashes.advance(end.finished_at, now);
            state.last = Some(end);
        }
        let resumes = state.resumes.as_ref().map(|running| running.id.clone());
        // A resumed container is the run that the API already counts, not a restart.
        let again = state.last.is_some() && resumes.is_none();
        let restart = state.restarts + u32::from(again);
        let (stop, stopped) = watch::channel(DesiredState::Run);
        let request = Request {
            pod,
            declared,
            slot,
            role: state.role,
            address,
            restart,
            once,
            resumes,
            renewals,
            beside,
            stopped,
            reports: self.reporter.clone(),
        };
        entry.stops[slot.0] = Some(stop);
        let (starter, uid) = (self.starter.clone(), uid.clone());
        self.tasks.spawn(async move {
            let started = starter.start(&request).await;
            Outcome::Started(uid, slot, Box::new(started))
        });
    }

    fn prepare(&mut self, uid: &Uid, slot: Slot) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let state = entry.state.container_mut(slot);
        state.prepared = true;
        // The same plan may have stopped it for a failed probe.
        if let (Phase::Running(_), Some(stop)) = (&state.phase, &entry.stops[slot.0]) {
            stop.send_replace(DesiredState::Prepare);
        }
    }

    fn stop(&mut self, uid: &Uid, slot: Slot, deadline: Timestamp, cause: StopCause, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let pod = entry.state.pod.clone();
        let removed = entry.state.removed;
        if cause == StopCause::PodEnds {
            entry.state.begin_grace(now);
        }
        let state = entry.state.container_mut(slot);
        let grace = state.unhealthy_grace.take().filter(|_| cause == StopCause::Unhealthy);
        let deadline = grace.and_then(|grace| now.saturating_add(grace).ok()).unwrap_or(deadline);
        let (running, since, first) = match &state.phase {
            Phase::Running(running) => (running.clone(), now, true),
            Phase::Stopping { running, since, .. } => (running.clone(), *since, false),
            // If the start completes anyway, the next plan stops the container.
            Phase::Starting { .. } => {
                if let Some(stop) = &entry.stops[slot.0] {
                    stop.send_replace(DesiredState::Stop(Stop {
                        deadline: Instant::now(),
                        drain: Drain::Refuse,
                    }));
                }
                return;
            }
            _ => return,
        };
        state.phase = Phase::Stopping { running, since, deadline };
        if first {
            let message = match (cause, &state.unhealthy) {
                (StopCause::Unhealthy, Some(message)) => message.clone(),
                (StopCause::Unhealthy, None) => {
                    format!("Container {} definition changed, will be restarted", state.name)
                }
                _ => format!("Stopping container {}", state.name),
            };
            let about = Some((state.name.as_str(), state.role));
            self.starter.events.pod(&pod, about, Kind::Normal, "Killing", message);
        }
        let left = std::time::Duration::try_from(deadline.duration_since(now)).unwrap_or_default();
        let drain = if cause == StopCause::PodEnds && !removed { Drain::Serve } else { Drain::Refuse };
        if let Some(stop) = &entry.stops[slot.0] {
            stop.send_replace(DesiredState::Stop(Stop { deadline: Instant::now() + left, drain }));
        }
    }

    /// Emits one event at the start of each back-off.
    fn report_back_offs(&mut self, uid: &Uid, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        if entry.state.is_ending() {
            return;
        }
        for index in 0..entry.state.containers.len() {
            let container = &entry.state.containers[index];
            let Some((number, reason, message)) = back_off_event(&entry.state, Slot(index), container, now)
            else {
                continue;
            };
            if entry.reported_back_offs[index].replace(number) != Some(number) {
                let about = Some((container.name.as_str(), container.role));
                self.starter.events.pod(&entry.state.pod, about, Kind::Warning, reason, message);
            }
        }
    }

    /// Writes the status if it differs from the API's. Each pod has at most one write in flight; later changes go into
    /// the next.
    fn write_status(&mut self, uid: &Uid, now: Timestamp) {
        // Thousands of writes would delay the list that shows which restored pods must stop. Every pod is queued when
        // it completes.
        if self.is_resuming(uid, now) || !self.listed_by_api {
            return;
        }
        let host = self.host();
        let Some(entry) = self.pods.get_mut(uid) else { return };
        if let Writing::Idle { not_before, .. } = &mut entry.writing {
            *not_before = not_before.filter(|at| now < *at);
            if let Some(at) = *not_before {
                return self.wake(uid, at);
            }
        }
        let Some(failures) = may_write(entry) else { return };
        if let Some(soon) = entry.status_delayed_until(now, self.starter.is_busy()) {
            return self.wake(uid, soon);
        }
        let wakes =
            entry.state.containers.iter().filter_map(|container| status::next_change(container, now)).min();
        let mut status = status::pod_status(&entry.state, host, &entry.written, now);
        entry.describe_resources(&mut status, now);
        entry.describe_progress(&mut status);
        if let Some(patch) = status::patch(&entry.written, &status, &entry.name.uid) {
            entry.writing = Writing::UnderWay { failures };
            let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
            let cache = (has_ended && is_exclusive(&entry.state.pod)).then(|| self.cache.clone());
            let write = Box::new(Write { status, patch });
            let (client, name, turns) = (self.client.clone(), entry.name.clone(), self.writes.clone());
            let uid = uid.clone();
            self.tasks.spawn(async move {
                let _turn = turns.acquire().await.expect("the semaphore is never closed");
                if let Some(cache) = cache {
                    Box::pin(cache.release(&uid)).await;
                }
                let result = Box::pin(api::patch_status(&client, &name, write.patch.clone())).await;
                Outcome::Wrote(uid, write, result)
            });
        }
        if let Some(at) = wakes {
            self.wake(uid, at);
        }
    }

    /// Deletes the pod object once its final status is written.
    fn remove(&mut self, uid: &Uid, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        if matches!(entry.writing, Writing::UnderWay { .. } | Writing::Idle { not_before: Some(_), .. }) {
            return;
        }
        match entry.removing {
            Removing::UnderWay => return,
            Removing::No { not_before: Some(at) } if now < at => return self.wake(uid, at),
            Removing::No { .. } => {}
        }
        entry.removing = Removing::UnderWay;
        let cache = is_exclusive(&entry.state.pod).then(|| self.cache.clone());
        let (client, name, turns) = (self.client.clone(), entry.name.clone(), self.writes.clone());
        let uid = uid.clone();
        self.tasks.spawn(async move {
            let _turn = turns.acquire().await.expect("the semaphore is never closed");
            if let Some(cache) = cache {
                Box::pin(cache.release(&uid)).await;
            }
            let result = Box::pin(api::remove(&client, &name)).await;
            Outcome::Removed(uid, result)
        });
    }
}

/// `Some` with the number of failures so far, if a status may be written now.
fn may_write(entry: &Entry) -> Option<u32> {
    // Nobody would read the status if the object is deleted, or about to be without having run, unless finalizers hold
    // it.
    let is_held = entry.state.pod.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty());
    let never_ran = entry
        .state
        .containers
        .iter()
        .all(|container| matches!(container.phase, Phase::Waiting { .. }) && container.last.is_none());
    if entry.state.removed || (never_ran && !is_held && entry.state.deletion_deadline.is_some()) {
        return None;
    }
    match entry.writing {
        Writing::UnderWay { .. } => None,
        Writing::Idle { failures, .. } => Some(failures),
    }
}

/// The event for a container in back-off: a number that identifies the back-off, the reason and the message.
fn back_off_event(
    pod: &PodState,
    slot: Slot,
    container: &ContainerState,
    now: Timestamp,
) -> Option<(u32, &'static str, String)> {
    let crashed = || {
        let meta = &pod.pod.metadata;
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let (name, namespace, uid) = (text(&meta.name), text(&meta.namespace), text(&meta.uid));
        let container_name = &container.name;
        let words =
            format!("Back-off restarting failed container {container_name} in pod {name}_{namespace}({uid})");
        (container.restarts, "BackOff", words)
    };
    match &container.phase {
        Phase::Terminated(end) if pod.restarts_after(container, end.exit_code) => {
            crash_wait(container, end).is_some_and(|until| now < until).then(crashed)
        }
        Phase::Waiting { blocked: Some(blocked) } if blocked.reason.is_failed_run() => {
            (now < blocked.retry_at).then(crashed)
        }
        Phase::Waiting { blocked: Some(blocked) }
            if blocked.reason.is_failed_pull() && status::next_change(container, now).is_none() =>
        {
            let image = pod.declared(slot).image.clone().unwrap_or_default();
            // Each failed pull starts a new back-off.
            let number =
                u32::try_from(blocked.since.as_second().rem_euclid(i64::from(u32::MAX))).unwrap_or(0);
            Some((number, "BackOff", format!("Back-off pulling image \"{image}\"")))
        }
        _ => None,
    }
}
