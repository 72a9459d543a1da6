//! Event handlers: update a pod's state and queue the pod for reconciliation.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use isopod_node_client::events::{Events, Kind};
use isopod_node_pod::consoles::Console;
use isopod_node_pod::identity;
use isopod_node_pod::state::{
    Blocked, Cause, ContainerState, Failure, Phase, PodState, Role, Running, Slot, Termination,
    WaitingReason, each_container, spec,
};
use isopod_node_volumes::LimitExceeded;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::Event;
use tokio::sync::watch;
use tokio::task::JoinError;

use super::api::WriteError;
use super::entry::{Entry, Removing, Uid, Write, Writing};
use super::orphans::Orphans;
use super::pod_watch::BoundPod;
use super::{Agent, Outcome, RESYNC};
use crate::hooks;
use crate::probe::{self, Finding, Prober, Purpose, Target};
use crate::run_marker::RunMarker;
use crate::sample::{ContainerInfo, TrackedContainer};
use crate::start::{StartError, Started};
use crate::supervise::{DesiredState, Observation, Report, Supervised};
use crate::termination_message::TerminationMessage;

/// Same wording as the kubelet.
const PORT_TAKEN: &str = "Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
/// Retry delay for a container whose configuration or volume is not ready.
const CONFIG_RETRY: Duration = Duration::from_secs(5);

/// Whether the pod's last container has just started and none has restarted. False for a pod that an earlier run of the
/// agent began to start.
fn is_first_start(pod: &PodState) -> bool {
    let is_new = pod.start_time == pod.seen_at;
    is_new && pod.containers.iter().all(|own| own.restarts == 0 && (own.role == Role::Init || own.is_up()))
}

/// Records that the container runs as `id` and returns its start time. A resumed container retains its start time and
/// probe state.
fn begin_run(
    state: &mut ContainerState,
    id: &str,
    probes: probe::Declared,
    prober: Option<&mut Prober>,
) -> Timestamp {
    let (now, resumes) = (Timestamp::now(), state.resumes.take());
    state.restarts += u32::from(resumes.is_none() && state.last.is_some());
    let since = resumes.filter(|before| before.id == id).map(|before| before.started_at);
    state.started = !probes.startup || (since.is_some() && state.started);
    state.ready = !probes.readiness || (since.is_some() && state.ready);
    (state.unhealthy, state.prepared) = (None, false);
    if let (Some(since), Some(prober)) = (since, prober) {
        prober.resume(state.started, now.duration_since(since).try_into().unwrap_or_default());
    }
    let started_at = since.unwrap_or(now);
    state.phase = Phase::Running(Running { id: id.to_owned(), started_at });
    started_at
}

impl Agent {
    /// Handles an event of the pod watch.
    pub(super) fn changed(&mut self, change: Event<BoundPod>) {
        match change {
            Event::Init => self.listing = Some(HashSet::new()),
            Event::InitApply(BoundPod(pod)) => {
                let uid = self.observe(*pod);
                if let (Some(listing), Some(uid)) = (&mut self.listing, uid) {
                    listing.insert(uid);
                }
            }
            Event::InitDone => self.all_listed(),
            Event::Apply(BoundPod(pod)) => {
                self.observe(*pod);
            }
            Event::Delete(BoundPod(pod)) => {
                if let Some(uid) = pod.metadata.uid {
                    self.gone(&Uid::from(uid));
                }
            }
        }
    }

    fn observe(&mut self, pod: Pod) -> Option<Uid> {
        let uid = Uid::from(pod.metadata.uid.as_deref()?);
        match self.pods.get_mut(&uid) {
            Some(entry) => {
                entry.update(pod);
                self.starter.volumes.pod_changed(&entry.state.pod);
                if let Some(address) = entry.state.address {
                    self.starter.policy.set_pod(address, &entry.state.pod);
                }
            }
            None => self.add(pod)?,
        }
        self.mark(&uid);
        Some(uid)
    }

    fn add(&mut self, pod: Pod) -> Option<()> {
        let now = Timestamp::now();
        let (uid, mut entry) = Entry::new(pod, now)?;
        if !entry.state.is_ending() {
            self.cache.reclaim(&uid);
        }
        // An address that two pods claim belongs to the one seen first; the other gets a new one.
        if entry.state.address.is_some_and(|address| !self.addresses.reserve(address)) {
            entry.state.address = None;
        }
        if let Some(address) = entry.state.address {
            self.starter.policy.set_pod(address, &entry.state.pod);
            self.starter.local.lease(address, uid.clone());
        }
        if entry.written.start_time.is_some() && self.starter.volumes.has_lost_files(&entry.state.pod) {
            entry.state.initialize_again();
        }
        entry.state.lose_untold(|name| RunMarker::new(&self.starter.volumes, &uid, name).is_set());
        self.starter.logs.add_pod(identity::pod_ref(&entry.state.pod));
        self.starter.volumes.mind_limits(&entry.state.pod);
        for (container, _) in each_container(spec(&entry.state.pod)) {
            if let Some(image) = container.image.as_deref().and_then(|name| self.starter.images.present(name))
            {
                self.starter.images.hold(&uid, &image);
            }
        }
        let refusal = self.refusal(&entry);
        if refusal.is_none() {
            self.admission.receive(&uid, &mut entry);
        }
        self.pods.insert(uid.clone(), entry);
        self.wake(&uid, now + RESYNC);
        if let Some(failure) = refusal {
            self.fail(&uid, failure);
        }
        Some(())
    }

    /// Returns the reason to reject a pod that has not started on this node yet, if any.
    fn refusal(&self, entry: &Entry) -> Option<Failure> {
        if entry.written.start_time.is_some() {
            return None;
        }
        let health = self.health.now();
        let (cause, message) = if health.leaving {
            (Cause::NodeShutdown, "Pod was rejected as the node is shutting down.".to_owned())
        } else if health.is_too_short_for(spec(&entry.state.pod)) {
            (Cause::Evicted, format!("The node had condition: [{}]. ", health.pressures().join(" ")))
        } else if !entry.host_ports.is_empty()
            && self.pods.outlines().any(|other| other.keeps_port_from(entry))
        {
            // Only pods that set `nodeName` themselves get here: the scheduler checks host ports.
            (Cause::NodePorts, PORT_TAKEN.to_owned())
        } else {
            return None;
        };
        Some(Failure { cause, message, grace: None })
    }

    fn all_listed(&mut self) {
        let listed = self.listing.take().unwrap_or_default();
        let gone: Vec<_> = self.pods.uids().filter(|uid| !listed.contains(*uid)).cloned().collect();
        for uid in gone {
            self.gone(&uid);
        }
        self.listed = true;
        self.starter.images.set_all_held();
        // The cache may lack pods, so only a list from the API shows what is left over.
        if !self.cache.is_restored() && !std::mem::replace(&mut self.listed_by_api, true) {
            self.clean_up_after_earlier_runs();
            for uid in &listed {
                self.mark(uid);
            }
        }
    }

    fn clean_up_after_earlier_runs(&mut self) {
        let starter = self.starter.clone();
        let known: HashSet<String> = self.pods.uids().map(|uid| uid.to_string()).collect();
        // List outside the task: by the time it runs, pods that are not in `known` may have started.
        let leftovers = Orphans::list(&known, starter.docker.as_ref(), &starter.logs, &starter.volumes);
        self.spawn_cleanup(async move {
            leftovers.remove(starter.docker.as_ref(), starter.volumes.clone()).await
        });
    }

    fn gone(&mut self, uid: &Uid) {
        if let Some(entry) = self.pods.outline(uid) {
            entry.state.removed = true;
        }
        self.mark(uid);
    }

    /// Handles the result of a finished task.
    pub(super) fn finished(&mut self, outcome: Result<Outcome, JoinError>) {
        let uid = match outcome {
            Ok(Outcome::CleanedUp) => {
                self.pending_cleanups -= 1;
                return;
            }
            Ok(Outcome::Cleared(left)) => return self.cleared(left),
            Ok(Outcome::RemovalRetried) => return,
            Ok(Outcome::NodeRead(pods, node)) => return self.admit(&pods, node.as_deref()),
            Ok(Outcome::VolumeLimitsExceeded(pods)) => {
                self.watch_volume_limits();
                for LimitExceeded { uid, message } in pods {
                    self.evict(&Uid::from(uid), LimitExceeded::SIGNAL, message, None);
                }
                return;
            }
            Ok(Outcome::Started(uid, slot, started)) => {
                match *started {
                    Ok(started) => self.started(&uid, slot, started),
                    Err(refused) => self.refused(&uid, slot, refused),
                }
                uid
            }
            Ok(Outcome::Ended(uid, slot, end)) => {
                self.ended(&uid, slot, end);
                uid
            }
            Ok(Outcome::Resized(uid, slot, result)) => {
                self.resized(&uid, slot, result);
                uid
            }
            Ok(Outcome::Wrote(uid, write, result)) => {
                self.wrote(&uid, *write, result);
                uid
            }
            Ok(Outcome::Removed(uid, result)) => {
                self.removed(&uid, result);
                uid
            }
            Err(error) => {
                tracing::error!(%error, "agent task panicked");
                return;
            }
        };
        self.mark(&uid);
    }

    /// Evicts a pod that exceeds its own limits or the node's resources. `signal` names the resource.
    pub(super) fn evict(
        &mut self,
        uid: &Uid,
        signal: &'static str,
        message: String,
        grace: Option<Duration>,
    ) {
        if self.fail(uid, Failure { cause: Cause::Evicted, message, grace }) {
            self.starter.work.evicted(signal);
        }
    }

    fn started(&mut self, uid: &Uid, slot: Slot, started: Started) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let Started { container, image_id, registrations, open_ports } = started;
        // It was started with the pod's address, which stays until the pod is forgotten.
        let Some(address) = entry.state.address else { return };
        let declared = entry.state.declared(slot);
        let probes = probe::declared(&declared);
        let (local, from) = (self.starter.local.clone(), self.starter.host.address);
        let target = Target { local, address, from, exec: container.exec() };
        let (pod, work) = (identity::pod_ref(&entry.state.pod), &self.starter.work);
        let results = |purpose| work.probes.of(&pod, &declared.name, purpose);
        let mut prober = Prober::new(&declared, target.clone(), results);
        let before_stop = hooks::has_before_stop(&declared).then(|| Box::new(declared.clone().into_owned()));
        let info = ContainerInfo::of(&declared, container.id());
        let message_source =
            TerminationMessage::new(&self.starter.volumes, &entry.state.pod, &declared, &container);
        let about = Some((declared.name.as_str(), entry.state.container(slot).role));
        let about = Box::new(Events::about(&entry.state.pod, about));
        drop(declared);
        let state = entry.state.container_mut(slot);
        let started_at = begin_run(state, container.id(), probes, prober.as_mut());
        if !image_id.is_empty() {
            state.image_id = image_id;
        }
        if is_first_start(&entry.state) {
            self.starter.work.pod_started(&entry.state, uid, started_at);
        }
        let (stop, stopped) = watch::channel(DesiredState::Run);
        entry.stops[slot.0] = Some(stop);
        entry.resizers[slot.0] = Some(container.resizer());
        entry.watched[slot.0] = Some(Arc::new(TrackedContainer::new(info, container.stats(), started_at)));
        let name = &entry.state.container(slot).name;
        let console = Console { attach: container.attach(), exec: container.exec() };
        let open = self.starter.consoles.open(&pod, name, console);
        let supervised = Supervised {
            container,
            registrations,
            open_ports,
            prober,
            target,
            before_stop,
            about,
            uid: uid.clone(),
            slot,
            reports: self.reporter.clone(),
            events: self.starter.events.clone(),
        };
        let (uid, starter) = (uid.clone(), self.starter.clone());
        // Boxed, because the task's future would otherwise store it twice.
        let running = Box::pin(supervised.run(stopped));
        self.tasks.spawn(async move {
            let end = running.await;
            drop(open);
            Outcome::Ended(uid, slot, Box::pin(message_source.apply(&starter.logs, end)).await)
        });
    }

    fn refused(&mut self, uid: &Uid, slot: Slot, refused: StartError) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.stops[slot.0] = None;
        let now = Timestamp::now();
        let StartError { reason, message } = refused;
        let docker = self.starter.docker.as_ref().filter(|_| entry.state.follows_inits(slot));
        let is_renewed = docker.is_some_and(|docker| entry.note_renewals(docker.renewals(uid)));
        let state = entry.state.container_mut(slot);
        // These failures count as a run, so the restart policy applies.
        let end = match reason {
            WaitingReason::CannotRun => Some(Termination::cannot_run(message.clone(), now)),
            WaitingReason::PostStartHookError => Some(Termination::after_hook(message.clone(), now)),
            _ => None,
        };
        state.restarts += u32::from(end.is_some() && state.last.is_some());
        if std::mem::take(&mut state.outdated) || (is_renewed && end.is_none()) {
            // No back-off: the old image's failure does not apply to the new one, and a new sandbox only requires
            // initializing again.
            state.last = end.or(state.last.take());
            state.phase = Phase::Waiting { blocked: None };
            return;
        }
        if let Some(end) = end {
            let again = entry.state.restarts_after(entry.state.container(slot), end.exit_code);
            let state = entry.state.container_mut(slot);
            if !again {
                state.phase = Phase::Terminated(end);
                return;
            }
            state.last = Some(end);
        }
        let state = entry.state.container_mut(slot);
        let retry_at = match reason {
            WaitingReason::CreateContainerConfigError | WaitingReason::ContainerCreating => {
                now + CONFIG_RETRY
            }
            _ if reason.is_failed_run() => {
                let until = state.crashes.wait(now).map_or(now, |(_, until)| until);
                state.crashes.advance(now, now);
                until
            }
            _ => {
                state.pulls.advance(now, now);
                state.pulls.wait(now).map_or(now, |(_, until)| until)
            }
        };
        state.phase = Phase::Waiting { blocked: Some(Blocked { reason, message, since: now, retry_at }) };
    }

    fn ended(&mut self, uid: &Uid, slot: Slot, mut end: Termination) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        entry.stops[slot.0] = None;
        entry.watched[slot.0] = None;
        entry.resizers[slot.0] = None;
        let is_ending = entry.state.is_ending();
        let state = entry.state.container_mut(slot);
        if let Some(unhealthy) = state.unhealthy.take()
            && end.exit_code == 0
        {
            // It was stopped for a failed probe, so the restart policy must treat the exit as a failure.
            (end.exit_code, end.reason, end.message) = (137, "Error".to_owned(), unhealthy);
        }
        (state.started, state.ready) = (false, false);
        if std::mem::take(&mut state.outdated) && !is_ending {
            // It was stopped for an update, so it restarts at once regardless of the restart policy.
            state.last = Some(end);
            state.phase = Phase::Waiting { blocked: None };
        } else {
            state.phase = Phase::Terminated(end);
        }
    }

    fn wrote(&mut self, uid: &Uid, write: Write, result: Result<String, WriteError>) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        match result {
            Ok(version) => {
                entry.writing = Writing::Idle { failures: 0, not_before: None };
                let version = version.parse().unwrap_or(0);
                // The watch may already have delivered a newer version.
                if version >= entry.version {
                    entry.version = version;
                    entry.written = write.status;
                }
            }
            Err(WriteError::Gone) => {
                entry.writing = Writing::Idle { failures: 0, not_before: None };
                entry.state.removed = true;
            }
            Err(WriteError::Failed(error)) => {
                tracing::warn!(pod = entry.name.name, namespace = entry.name.namespace, %error, "failed to update pod status");
                entry.write_failed(Timestamp::now());
            }
        }
    }

    fn removed(&mut self, uid: &Uid, result: Result<(), WriteError>) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let now = Timestamp::now();
        // Also on success: if finalizers hold the object, the deletion is repeated later.
        entry.removing = Removing::No { not_before: Some(now + CONFIG_RETRY) };
        match result {
            Ok(()) => {}
            Err(WriteError::Gone) => entry.state.removed = true,
            Err(WriteError::Failed(error)) => {
                tracing::warn!(pod = entry.name.name, namespace = entry.name.namespace, %error, "failed to delete pod");
            }
        }
    }

    /// Handles a probe result, start progress or an out-of-memory report.
    pub(super) fn found(&mut self, report: Report) {
        let Report { uid, slot, id, found } = report;
        let Some(entry) = self.pods.get_mut(&uid) else { return };
        let pod = entry.state.pod.clone();
        let ending = entry.state.is_ending();
        let state = entry.state.container_mut(slot);
        let current = matches!(&state.phase, Phase::Running(running) | Phase::Stopping { running, .. } if running.id == id);
        let about = Some((state.name.as_str(), state.role));
        let finding = match found {
            Observation::Progress(message) => {
                match message.filter(|_| matches!(state.phase, Phase::Starting { .. })) {
                    Some(message) => entry.progress.insert(slot, message),
                    None => entry.progress.remove(&slot),
                };
                return self.mark(&uid);
            }
            _ if !current => return,
            Observation::Probe(finding) => finding,
            Observation::OutOfMemory(end) => {
                state.last = Some(end);
                return self.mark(&uid);
            }
        };
        match finding {
            Finding::Failed { purpose, message } => {
                let message = format!("{} probe failed: {message}", purpose.as_str());
                self.starter.events.pod(&pod, about, Kind::Warning, "Unhealthy", message);
                return;
            }
            Finding::Started => state.started = true,
            Finding::Ready => state.ready = true,
            Finding::NotReady => state.ready = false,
            Finding::Unhealthy { purpose, grace } if !ending => {
                let probe = if purpose == Purpose::Startup { "startup" } else { "liveness" };
                state.unhealthy =
                    Some(format!("Container {} failed {probe} probe, will be restarted", state.name));
                state.unhealthy_grace = grace;
            }
            Finding::Unhealthy { .. } => {}
        }
        self.mark(&uid);
    }
}
