//! Resizes running pods in place.
//!
//! The pod in an [`Entry`] has the resources that the node has allocated. A spec that asks for others is held here until
//! they fit. Then each affected container gets its new limits, or is restarted if its `resizePolicy` says so.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use isopod_node_pod::state::{Phase, Role, Slot, spec};
use isopod_spec::core::pod::resources::RESIZABLE;
use isopod_spec::scheduling::resources::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodSpec, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::entry::{Entry, Uid};
use super::{Agent, Outcome};
use crate::sample::{ContainerInfo, TrackedContainer};
use crate::start::resources::allocation;

const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";
/// How often a deferred or failed resize is tried again.
const RETRY: Duration = Duration::from_secs(2);

/// An unfinished resize.
#[derive(Default)]
pub(super) struct Resize {
    /// The pod with the resources that are not allocated yet.
    desired: Option<Arc<Pod>>,
    /// Why they are not allocated: `Deferred` or `Infeasible`, and a message.
    obstacle: Option<(&'static str, String)>,
    /// Containers that still run with their old limits.
    unapplied: BTreeSet<Slot>,
    is_applying: bool,
    /// The runtime's last error, and when to try again.
    error: Option<(String, Timestamp)>,
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

fn containers_mut(spec: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.init_containers.iter_mut().flatten().chain(&mut spec.containers)
}

fn is_set(resources: &&ResourceRequirements) -> bool {
    resources.limits.is_some() || resources.requests.is_some()
}

fn has_condition(status: &PodStatus, kind: &str) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ == kind)
}

impl Entry {
    /// Replaces the resources in `pod` with the allocated ones, and stores the requested ones as desired.
    pub(super) fn hold_resize(&mut self, pod: &mut Pod) {
        let (allocated, new) = (spec(&self.state.pod), spec(pod));
        let is_same = allocated.resources == new.resources
            && containers(allocated).zip(containers(new)).all(|(old, new)| old.resources == new.resources);
        if is_same {
            if let Some(resize) = &mut self.resize {
                (resize.desired, resize.obstacle) = (None, None);
            }
            return;
        }
        self.resize.get_or_insert_default().desired = Some(Arc::new(pod.clone()));
        let Some(new) = &mut pod.spec else { return };
        new.resources.clone_from(&allocated.resources);
        for (new, old) in containers_mut(new).zip(containers(allocated)) {
            new.resources.clone_from(&old.resources);
        }
    }

    /// Resumes a resize after a restart of the node, from the allocation that the status records.
    pub(super) fn resume_resize(&mut self) {
        if has_condition(&self.written, IN_PROGRESS) {
            self.resize.get_or_insert_default().unapplied =
                self.state.slots().map(|(slot, _)| slot).collect();
        }
        let status = &self.written;
        let statuses = [&status.init_container_statuses, &status.container_statuses];
        let recorded = |name: &str| {
            let mut all = statuses.into_iter().flatten().flatten();
            all.find(|own| own.name == name)?.resources.clone()
        };
        // Only a pod whose spec has changed can have been resized.
        if self.state.pod.metadata.generation.unwrap_or(1) <= 1 {
            return;
        }
        let mut allocated = Pod::clone(&self.state.pod);
        let Some(own) = &mut allocated.spec else { return };
        own.resources = status.resources.clone().or(own.resources.take());
        for container in containers_mut(own) {
            container.resources = recorded(&container.name).or(container.resources.take());
        }
        let desired = std::mem::replace(&mut self.state.pod, Arc::new(allocated));
        self.hold_resize(&mut Pod::clone(&desired));
    }

    /// Makes `desired` the allocation, and notes what each running container needs.
    fn allocate(&mut self, desired: Arc<Pod>) {
        let slots: Vec<Slot> = self.state.slots().map(|(slot, _)| slot).collect();
        let before: Vec<_> = slots.iter().map(|slot| self.state.declared(*slot).resources.clone()).collect();
        self.state.pod = desired;
        for (slot, old) in slots.into_iter().zip(before) {
            let declared = self.state.declared(slot).into_owned();
            let container = self.state.container_mut(slot);
            if declared.resources == old || !(container.occupies() || container.is_to_be_found()) {
                continue;
            }
            if container.role != Role::Ephemeral && needs_restart(&declared, old.as_ref()) {
                container.outdated = true;
            } else {
                self.resize.get_or_insert_default().unapplied.insert(slot);
            }
        }
    }

    /// Adds the allocated resources and the resize conditions to a status.
    pub(super) fn describe_resources(&self, status: &mut PodStatus, now: Timestamp) {
        let own = spec(&self.state.pod);
        status.resources = own.resources.as_ref().filter(is_set).cloned();
        let statuses = [&mut status.init_container_statuses, &mut status.container_statuses];
        for (status, container) in statuses.into_iter().flatten().flatten().zip(containers(own)) {
            status.resources = container.resources.as_ref().filter(is_set).cloned();
            status.allocated_resources = status.resources.as_ref().and_then(|own| own.requests.clone());
        }
        let resize = self.resize.as_deref();
        let pending = resize.and_then(|resize| resize.obstacle.clone());
        let in_progress = resize.filter(|resize| resize.is_applying || !resize.unapplied.is_empty());
        let in_progress = in_progress.map(|resize| resize.error.clone().map(|(error, _)| ("Error", error)));
        let conditions = status.conditions.get_or_insert_default();
        for (kind, holds) in [(PENDING, pending.map(Some)), (IN_PROGRESS, in_progress)] {
            let before = conditions.iter().position(|own| own.type_ == kind).map(|at| conditions.remove(at));
            conditions.extend(holds.map(|why| PodCondition {
                type_: kind.to_owned(),
                status: "True".to_owned(),
                reason: why.as_ref().map(|(reason, _)| (*reason).to_owned()),
                message: why.map(|(_, message)| message),
                last_transition_time: before.and_then(|own| own.last_transition_time).or(Some(Time(now))),
                last_probe_time: None,
                observed_generation: self.state.pod.metadata.generation,
            }));
        }
    }
}

/// Whether a resource changed whose resize policy is `RestartContainer`.
fn needs_restart(declared: &Container, old: Option<&ResourceRequirements>) -> bool {
    let amounts = |resources: Option<&ResourceRequirements>, name: &str| {
        let lists = resources.map(|own| [&own.requests, &own.limits]);
        lists.map(|lists| lists.map(|list| list.as_ref()?.get(name).cloned())).unwrap_or_default()
    };
    declared.resize_policy.iter().flatten().any(|policy| {
        let name = policy.resource_name.as_str();
        policy.restart_policy == "RestartContainer"
            && RESIZABLE.contains(&name)
            && amounts(declared.resources.as_ref(), name) != amounts(old, name)
    })
}

impl Agent {
    /// Takes the next step of the pod's resize, if it has one.
    pub(super) fn advance_resize(&mut self, uid: &Uid, now: Timestamp) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let Some(resize) = entry.resize.as_mut() else { return };
        if let Some(desired) = resize.desired.clone() {
            let capacity = &self.starter.host.allocatable;
            resize.obstacle =
                self.admission.resize(&mut entry.admission_state, Request::of(&desired).stated, capacity);
            if resize.obstacle.is_none() {
                resize.desired = None;
                entry.allocate(desired);
            }
        }
        let Some(resize) = entry.resize.as_mut() else { return };
        let state = &entry.state;
        resize
            .unapplied
            .retain(|slot| state.container(*slot).occupies() || state.container(*slot).is_to_be_found());
        let is_due = !resize.is_applying && resize.error.as_ref().is_none_or(|(_, at)| *at <= now);
        let running = |slot: &Slot| matches!(state.container(*slot).phase, Phase::Running(_));
        if let Some(slot) = resize.unapplied.iter().copied().find(running).filter(|_| is_due)
            && let Some(resizer) = entry.resizers[slot.0].clone()
        {
            resize.unapplied.remove(&slot);
            resize.is_applying = true;
            let (wanted, uid) = (allocation(&state.declared(slot)), uid.clone());
            self.tasks.spawn(async move {
                let result = async { resizer.resize(wanted?).await }.await;
                Outcome::Resized(uid, slot, result)
            });
        }
        if resize.desired.is_none() && resize.unapplied.is_empty() && !resize.is_applying {
            entry.resize = None;
        } else if !matches!(resize.obstacle, Some(("Infeasible", _))) {
            self.wake(uid, now + RETRY);
        }
    }

    /// Handles the result of applying a container's new limits.
    pub(super) fn resized(&mut self, uid: &Uid, slot: Slot, result: Result<(), String>) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        let resize = entry.resize.get_or_insert_default();
        resize.is_applying = false;
        resize.error = result.err().map(|error| (error, Timestamp::now() + RETRY));
        if resize.error.is_some() {
            resize.unapplied.insert(slot);
        } else if let Some(tracked) = &mut entry.watched[slot.0] {
            let info = ContainerInfo::of(&entry.state.declared(slot), &tracked.declared.id);
            *tracked = Arc::new(TrackedContainer::new(info, tracked.stats.clone(), tracked.started_at));
        }
    }
}
