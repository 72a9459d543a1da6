//! The loop's record of one pod: its state, the status that the API holds, and handles to its running containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_node_pod::backoff::Backoff;
use isopod_node_pod::runtime::Resizer;
use isopod_node_pod::state::{Phase, PodState, Role, Slot, each_container, spec};
use isopod_spec::core::pod::host_ports::{self, HostPort};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::admission::AdmissionState;
use super::api::PodName;
use super::pods::PackedEntry;
use super::resize::Resize;
use crate::sample::TrackedContainer;
use crate::supervise::DesiredState;

/// A pod's UID.
pub(super) type Uid = Arc<str>;

/// How long a status write waits for a container that is starting or stopping, so that a fast transition takes one
/// write.
pub(super) const STATUS_DELAY: Duration = Duration::from_millis(100);
/// The same wait for starts while many pods start at once, to reduce the load on the API.
const BUSY_STATUS_DELAY: Duration = Duration::from_secs(10);
/// The first retry delay after a failed write; it doubles up to `LAST_RETRY`.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const LAST_RETRY: Duration = Duration::from_secs(10);

/// One pod of this node.
pub(super) struct Entry {
    pub(super) name: PodName,
    pub(super) state: PodState,
    /// The host ports that the pod requests.
    pub(super) host_ports: BTreeSet<HostPort>,
    /// Copied from the spec, which may be packed.
    pub(super) priority: i32,
    pub(super) admission_state: AdmissionState,
    /// The last known status in the API.
    pub(super) written: PodStatus,
    /// The resource version of `written`. Statuses from older watch events are ignored.
    pub(super) version: u64,
    pub(super) writing: Writing,
    pub(super) removing: Removing,
    /// By slot: stops the running or starting container.
    pub(super) stops: Vec<Option<watch::Sender<DesiredState>>>,
    /// By slot: the resource usage of the running container.
    pub(super) watched: Vec<Option<Arc<TrackedContainer>>>,
    /// By slot: changes the limits of the running container.
    pub(super) resizers: Vec<Option<Arc<dyn Resizer>>>,
    /// The resize in progress, if any.
    pub(super) resize: Option<Box<Resize>>,
    /// The waiting messages of containers that are being started.
    pub(super) progress: BTreeMap<Slot, String>,
    /// By slot: the last back-off for which an event was emitted.
    pub(super) reported_back_offs: Vec<Option<u32>>,
    /// The number of sandboxes that preceded the one in which the init containers run.
    pub(super) renewals: u32,
    /// The pod has terminated and its volumes are removed.
    pub(super) cleaned: bool,
    /// Dropped once the volumes are removed; eviction waits for that.
    pub(super) freed: Option<DropGuard>,
    /// Whether the pod is queued for reconciliation.
    pub(super) marked: bool,
    pub(super) wake_at: Option<Timestamp>,
    /// When the pod was last reconciled.
    pub(super) reconciled_at: Timestamp,
    /// The pod and its written status, while they are packed.
    pub(super) packed: Option<PackedEntry>,
}

/// Whether a status is being written.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Writing {
    Idle { failures: u32, not_before: Option<Timestamp> },
    UnderWay { failures: u32 },
}

/// Whether the object is being removed from the API.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Removing {
    No { not_before: Option<Timestamp> },
    UnderWay,
}

/// A status write in flight.
pub(super) struct Write {
    pub(super) status: PodStatus,
    pub(super) patch: Vec<u8>,
}

impl Entry {
    /// Adds the waiting messages of starting containers to `status`.
    pub(super) fn describe_progress(&self, status: &mut PodStatus) {
        for (slot, message) in &self.progress {
            let container = self.state.container(*slot);
            let lists = [
                &mut status.init_container_statuses,
                &mut status.container_statuses,
                &mut status.ephemeral_container_statuses,
            ];
            let own = lists.into_iter().flatten().flatten().find(|own| own.name == container.name);
            if let Phase::Starting { .. } = container.phase
                && let Some(waiting) = own.and_then(|own| own.state.as_mut()?.waiting.as_mut())
            {
                waiting.message = Some(message.clone());
            }
        }
    }

    /// Returns `None` if the pod lacks a spec, namespace, name or UID.
    pub(super) fn new(mut pod: Pod, now: Timestamp) -> Option<(Uid, Self)> {
        pod.spec.as_ref()?;
        let name = PodName {
            namespace: pod.metadata.namespace.clone()?,
            name: pod.metadata.name.clone()?,
            uid: pod.metadata.uid.clone()?,
        };
        let version = version(&pod);
        let mut state = PodState::first_seen(Arc::new(pod.clone()), now);
        let written = pod.status.take().unwrap_or_default();
        state.pod = Arc::new(trimmed(pod));
        let slots = state.containers.len();
        let mut entry = Self {
            host_ports: host_ports::of(spec(&state.pod)),
            priority: spec(&state.pod).priority.unwrap_or(0),
            admission_state: AdmissionState::Out,
            state,
            written,
            version,
            writing: Writing::Idle { failures: 0, not_before: None },
            removing: Removing::No { not_before: None },
            stops: vec![None; slots],
            watched: vec![None; slots],
            resizers: vec![None; slots],
            resize: None,
            progress: BTreeMap::new(),
            reported_back_offs: vec![None; slots],
            renewals: 0,
            cleaned: false,
            freed: None,
            marked: false,
            wake_at: None,
            reconciled_at: now,
            packed: None,
            name,
        };
        entry.resume_resize();
        Some((Uid::from(entry.name.uid.as_str()), entry))
    }

    /// Applies an update from the API. Only a container's image and resources can change, and a new image causes a
    /// restart. Ephemeral containers may be added.
    pub(super) fn update(&mut self, mut pod: Pod) {
        let fixed = self.state.containers.iter().filter(|own| own.role != Role::Ephemeral).count();
        if pod.spec.as_ref().is_none_or(|spec| spec.containers.len() + inits(&pod) != fixed) {
            return;
        }
        let version = version(&pod);
        let status = pod.status.take().unwrap_or_default();
        if version >= self.version {
            self.version = version;
            self.written = status;
        }
        let mut pod = trimmed(pod);
        self.hold_resize(&mut pod);
        let before = self.state.replace(Arc::new(pod), Timestamp::now());
        let slots = self.state.containers.len();
        self.stops.resize(slots, None);
        self.watched.resize(slots, None);
        self.resizers.resize(slots, None);
        self.reported_back_offs.resize(slots, None);
        let changed: Vec<_> = self
            .state
            .slots()
            .map(|(slot, _)| slot)
            .filter(|slot| self.image_changed(*slot, &before))
            .collect();
        for slot in changed {
            let container = self.state.container_mut(slot);
            container.crashes = Backoff::default();
            match &mut container.phase {
                Phase::Starting { .. } | Phase::Running(_) | Phase::Stopping { .. } => {
                    container.outdated = true
                }
                // The old image's failure does not apply to the new one.
                Phase::Waiting { blocked } => {
                    *blocked = None;
                    container.pulls = Backoff::default();
                }
                Phase::Terminated(_) => {}
            }
        }
    }

    /// If the sandbox was recreated, restarts the pod's initialization and returns true.
    pub(super) fn note_renewals(&mut self, renewals: u32) -> bool {
        if std::mem::replace(&mut self.renewals, renewals) == renewals {
            return false;
        }
        self.state.initialize_again();
        for container in &mut self.state.containers {
            container.recalled = true;
        }
        true
    }

    fn image_changed(&self, slot: Slot, before: &Pod) -> bool {
        let mut declared = each_container(spec(before));
        // Ephemeral containers never change.
        declared.nth(slot.0).is_some_and(|(declared, _)| declared.image != self.state.declared(slot).image)
    }

    /// Whether this pod still holds a host port that `other` requests.
    pub(super) fn keeps_port_from(&self, other: &Self) -> bool {
        let collide = |own: &HostPort| other.host_ports.iter().any(|port| port.collides(own));
        let is_here = !self.state.removed && (self.state.is_busy() || !self.state.is_ending());
        is_here && self.host_ports.iter().any(collide)
    }

    /// Whether the phase in the API is `Succeeded` or `Failed`.
    pub(super) fn has_final_phase(&self) -> bool {
        matches!(self.written.phase.as_deref(), Some("Succeeded" | "Failed"))
    }

    /// The time until which to delay a status write because a container is starting or stopping, if any.
    pub(super) fn status_delayed_until(&self, now: Timestamp, is_busy: bool) -> Option<Timestamp> {
        let starting = if is_busy { BUSY_STATUS_DELAY } else { STATUS_DELAY };
        let until = self.state.containers.iter().filter_map(|container| match container.phase {
            Phase::Starting { since } => since.saturating_add(starting).ok(),
            Phase::Stopping { since, .. } => since.saturating_add(STATUS_DELAY).ok(),
            _ => None,
        });
        until.max().filter(|until| now < *until)
    }

    /// Records a failed write and sets the retry time.
    pub(super) fn write_failed(&mut self, now: Timestamp) {
        let Writing::UnderWay { failures } = self.writing else { return };
        let wait = isopod_retry::exponential(FIRST_RETRY, LAST_RETRY, failures + 1);
        let not_before = now.saturating_add(wait).ok();
        self.writing = Writing::Idle { failures: failures + 1, not_before };
    }
}

fn inits(pod: &Pod) -> usize {
    pod.spec.as_ref().and_then(|spec| spec.init_containers.as_ref()).map_or(0, Vec::len)
}

fn version(pod: &Pod) -> u64 {
    pod.metadata.resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Drops fields that the agent does not need, since it may hold 10,000 pods.
fn trimmed(mut pod: Pod) -> Pod {
    pod.status = None;
    if let Some(annotations) = &mut pod.metadata.annotations {
        // kubectl's copy of the whole object.
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    }
    pod
}

#[cfg(test)]
mod tests {
    use isopod_node_pod::state::{Running, Termination};
    use serde_json::json;

    use super::*;
    use crate::plan::{Action, plan};

    #[test]
    fn another_image_does_not_wait_for_the_crashes_of_the_old_one() {
        let pod = |image: &str| {
            let metadata = json!({"name": "p", "namespace": "ns", "uid": "u"});
            let spec = json!({"containers": [{"name": "c", "image": image}]});
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
        };
        let now = Timestamp::UNIX_EPOCH;
        let (_, mut entry) = Entry::new(pod("bad"), now).expect("a whole pod");
        entry.state.containers[0].phase = Phase::Terminated(Termination::cannot_run(String::new(), now));
        entry.state.containers[0].crashes.advance(now, now);
        entry.update(pod("bad"));
        assert_eq!(plan(&entry.state, now).actions, []);
        entry.update(pod("good"));
        assert_eq!(plan(&entry.state, now).actions, [Action::AssignAddress, Action::Start(Slot(0))]);
    }

    #[test]
    fn the_status_write_waits_briefly_for_a_start_or_stop() {
        let (metadata, spec) = (
            json!({"name": "p", "namespace": "ns", "uid": "u"}),
            json!({"containers": [{"name": "a"}, {"name": "b"}]}),
        );
        let pod = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod");
        let since = Timestamp::UNIX_EPOCH;
        let (_, mut entry) = Entry::new(pod, since).expect("a whole pod");
        assert_eq!(entry.status_delayed_until(since, false), None);
        let running = Running { id: "id".into(), started_at: since };
        let stopping = Phase::Stopping { running, since, deadline: since + Duration::from_secs(30) };
        for (phase, is_busy, most) in [
            (Phase::Starting { since }, false, STATUS_DELAY),
            (Phase::Starting { since }, true, BUSY_STATUS_DELAY),
            (stopping, true, STATUS_DELAY),
        ] {
            entry.state.containers[1].phase = phase;
            let until = since + most;
            assert_eq!(entry.status_delayed_until(since, is_busy), Some(until));
            assert_eq!(entry.status_delayed_until(until, is_busy), None);
        }
    }
}
