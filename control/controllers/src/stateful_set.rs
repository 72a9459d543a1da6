//! Plans the pods of a StatefulSet.
//!
//! An ordered set advances one step at a time and a parallel set all at once. A pod is replaced under the same name
//! only after it is gone, so no ordinal ever runs twice.

mod claims;
pub(crate) mod controller;
mod members;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use self::members::{Health, Members};
use crate::ownership;
use crate::revisions::{self, History};

/// One write that reconciles the StatefulSet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Adopts one of the set's pods that has no controller.
    Adopt { pod: Arc<Pod> },
    /// Releases a pod that the selector does not match any more.
    Release { pod: Arc<Pod> },
    /// Updates the revision history.
    Revise(revisions::Change),
    /// Creates pods, in order.
    Create { pods: Vec<Pod> },
    /// Deletes pods.
    Delete { pods: Vec<Arc<Pod>> },
    /// Creates the claims of the next pods.
    Claim { claims: Vec<PersistentVolumeClaim> },
    /// Changes the owner of claims.
    Reown { claims: Vec<PersistentVolumeClaim> },
}

/// The writes to make now, and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    /// The status to write, when it differs from the stored one.
    pub(crate) status: Option<StatefulSetStatus>,
    /// The status to write only if an action fails; otherwise the next pass writes newer counts.
    pub(crate) if_failed: Option<StatefulSetStatus>,
    pub(crate) again_after: Option<Duration>,
}

/// The inputs to [`plan`] other than the StatefulSet.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// Pods of the namespace that the set controls, and those without controller.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// The revisions that it controls, and those without controller.
    pub(crate) revisions: Vec<Arc<ControllerRevision>>,
    /// The claims of the namespace, if the set has any.
    pub(crate) claims: Vec<Arc<PersistentVolumeClaim>>,
}

/// The current and update templates.
struct Versions {
    current: Version,
    update: Version,
}

/// A template and the name of its revision.
struct Version {
    name: String,
    template: k8s_openapi::api::core::v1::PodTemplateSpec,
}

/// Plans the next step for `set`.
pub(crate) fn plan(set: &StatefulSet, observed: Observed, now: Timestamp) -> Plan {
    let Some(spec) = &set.spec else { return Plan::default() };
    let claim = ownership::sort(&set.metadata, &spec.selector, observed.pods);
    let adopted = claim.adopt.into_iter().filter(|pod| members::ordinal(set, pod).is_some());
    let adopted = adopted.map(|pod| Action::Adopt { pod });
    let actions: Vec<Action> =
        adopted.chain(claim.release.into_iter().map(|pod| Action::Release { pod })).collect();
    if !actions.is_empty() {
        return Plan { actions, ..Plan::default() };
    }
    let (owned, adoptions) = revisions::sort(&set.metadata, &spec.selector, observed.revisions);
    if !adoptions.is_empty() {
        return Plan { actions: adoptions.into_iter().map(Action::Revise).collect(), ..Plan::default() };
    }
    let is_leaving = helpers::is_terminating(&set.metadata);
    let history = History::of(set, &spec.template, &owned);
    if let Some(change) = history.change.filter(|_| !is_leaving) {
        return Plan { actions: vec![Action::Revise(change)], ..Plan::default() };
    }
    let versions = versions(set, spec, history.name, &owned);
    let members = Members::of(set, spec, claim.owned, now);
    let mut actions = if is_leaving { Vec::new() } else { step(set, spec, &members, &versions) };
    if !is_leaving {
        with_claims(set, &members, &observed.claims, &mut actions);
    }
    let status = status::of(set, &members, &versions);
    if actions.is_empty() && !is_leaving {
        actions = forget(spec, &members, &status, &owned);
    }
    let mut status = (set.status.as_ref() != Some(&status)).then_some(status);
    let if_failed = status.take_if(|_| !actions.is_empty());
    Plan { actions, status, if_failed, again_after: members.again_after }
}

/// Prepends the claim actions: claims are created before their pods, and change owner before pods are deleted.
fn with_claims(
    set: &StatefulSet,
    members: &Members,
    known: &[Arc<PersistentVolumeClaim>],
    actions: &mut Vec<Action>,
) {
    let created = actions.iter().find_map(|action| match action {
        Action::Create { pods } => Some(pods.as_slice()),
        _ => None,
    });
    let changes = claims::changes(set, members, created.unwrap_or_default(), known);
    if !changes.create.is_empty() {
        actions.insert(0, Action::Claim { claims: changes.create });
    }
    if !changes.update.is_empty() {
        actions.insert(0, Action::Reown { claims: changes.update });
    }
}

fn versions(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    update: String,
    owned: &[Arc<ControllerRevision>],
) -> Versions {
    let update = Version { name: update, template: spec.template.clone() };
    let current = set.status.as_ref().and_then(|status| status.current_revision.clone());
    let current = current.and_then(|name| {
        let revision = owned.iter().find(|own| own.metadata.name.as_ref() == Some(&name))?;
        Some(Version { template: revisions::template(revision)?, name })
    });
    // If the current revision was deleted, pods cannot be created from it, so the update revision replaces it.
    let current =
        current.unwrap_or_else(|| Version { name: update.name.clone(), template: update.template.clone() });
    Versions { current, update }
}

/// Creates missing pods, then deletes surplus ones, then replaces outdated ones. An ordered set takes one step at a
/// time, and none while an earlier pod is unhealthy.
fn step(set: &StatefulSet, spec: &StatefulSetSpec, members: &Members, versions: &Versions) -> Vec<Action> {
    let is_ordered = spec.pod_management_policy.as_deref() != Some("Parallel");
    let (mut created, mut deleted) = (Vec::new(), Vec::new());
    for slot in &members.slots {
        match &slot.pod {
            None => created.push(members::new_pod(set, slot.ordinal, versions.for_new(spec, slot.index))),
            // A finished pod is deleted, and later recreated under the same name.
            Some(pod) if slot.health == Health::Ended => deleted.push(pod.clone()),
            Some(_) => {}
        }
        let has_step = !created.is_empty() || !deleted.is_empty();
        if is_ordered && (has_step || slot.health != Health::Healthy) {
            return actions(created, deleted);
        }
    }
    for pod in &members.surplus {
        if !helpers::is_terminating(&pod.metadata) {
            deleted.push(pod.clone());
        }
        if is_ordered {
            return actions(created, deleted);
        }
    }
    if created.is_empty() && deleted.is_empty() {
        deleted = outdated(spec, members, &versions.update.name);
    }
    actions(created, deleted)
}

fn actions(created: Vec<Pod>, deleted: Vec<Arc<Pod>>) -> Vec<Action> {
    let mut actions = Vec::new();
    if !deleted.is_empty() {
        actions.push(Action::Delete { pods: deleted });
    }
    if !created.is_empty() {
        actions.push(Action::Create { pods: created });
    }
    actions
}

/// The pods to replace next, from the highest ordinal down to the partition, within `maxUnavailable`.
fn outdated(spec: &StatefulSetSpec, members: &Members, update: &str) -> Vec<Arc<Pod>> {
    let Some(partition) = partition(spec) else { return Vec::new() };
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let most = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
    let mut left = most.map_or(1, |most| helpers::part_of(most, members.wanted).max(1));
    // Pods with lower ordinals may be unavailable already.
    let mut spare =
        left.saturating_sub(members.slots.iter().filter(|slot| slot.health != Health::Healthy).count());
    let mut outdated = Vec::new();
    for slot in members.slots.iter().skip(partition).rev() {
        let Some(pod) = slot.pod.as_ref().filter(|_| left > 0) else { break };
        let is_old = helpers::label(&pod.metadata, revisions::REVISION_LABEL) != Some(update);
        if is_old && !helpers::is_terminating(&pod.metadata) {
            if slot.health == Health::Healthy {
                let Some(fewer) = spare.checked_sub(1) else { continue };
                spare = fewer;
            }
            outdated.push(pod.clone());
            left -= 1;
        } else if slot.health != Health::Healthy {
            left -= 1;
        }
    }
    outdated
}

/// The lowest index that a rollout may update; `None` for the `OnDelete` strategy.
fn partition(spec: &StatefulSetSpec) -> Option<usize> {
    let strategy = spec.update_strategy.as_ref();
    if strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete") {
        return None;
    }
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    Some(usize::try_from(rolling.and_then(|rolling| rolling.partition).unwrap_or(0)).unwrap_or(0))
}

impl Versions {
    /// The version for a new pod at this index: the current one below the partition, otherwise the update.
    fn for_new(&self, spec: &StatefulSetSpec, index: usize) -> &Version {
        if partition(spec).is_some_and(|partition| index < partition) { &self.current } else { &self.update }
    }
}

/// Deletes revisions beyond the history limit that neither the set nor a pod uses.
fn forget(
    spec: &StatefulSetSpec,
    members: &Members,
    status: &StatefulSetStatus,
    owned: &[Arc<ControllerRevision>],
) -> Vec<Action> {
    let of_pods = members.all().filter_map(|pod| helpers::label(&pod.metadata, revisions::REVISION_LABEL));
    let used = of_pods.chain(status.current_revision.as_deref()).chain(status.update_revision.as_deref());
    let surplus = revisions::surplus(owned, &used.collect(), spec.revision_history_limit);
    surplus.into_iter().map(Action::Revise).collect()
}
