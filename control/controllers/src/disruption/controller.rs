//! The PodDisruptionBudget controller: maps changes to keys, reads the cache and applies plans.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::selector::Selector;
use isopod_spec::status::Status;
use isopod_storage::objects::{Objects, decode_stored};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{Observed, needs_scale, plan};

/// Maintains the status of PodDisruptionBudgets.
#[derive(Debug, Default)]
pub(crate) struct DisruptionController;

/// A budget whose status may need updating, and the inputs to compute it.
#[derive(Debug)]
pub(crate) struct Task {
    budget: Arc<PodDisruptionBudget>,
    observed: Observed,
    /// Owners whose scale must be read from the store because they are not cached, such as custom resources.
    others: Vec<OwnerReference>,
}

impl Controller for DisruptionController {
    const NAME: &'static str = "disruption-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::PodDisruptionBudget(delta) => wake(delta.key.clone()),
            Change::Pod(delta) => {
                for budget in view.pod_disruption_budgets.in_namespace(delta.key.namespace()) {
                    if delta.both().any(|pod| covers(budget, pod)) {
                        wake(ObjectKey::of(&budget.metadata));
                    }
                }
            }
            // The expected number of pods may have changed.
            _ if has_scale(change) => {
                let budgets = view.pod_disruption_budgets.in_namespace(change.key().namespace());
                let counting = budgets.filter(|budget| budget.spec.as_ref().is_some_and(needs_scale));
                counting.for_each(|budget| wake(ObjectKey::of(&budget.metadata)));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Task> {
        let Some(budget) = view.pod_disruption_budgets.get(key) else { return Planned::nothing() };
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let pods = selector.map(|chosen| view.pods.matching(key.namespace(), &Selector::of(Some(chosen))));
        let pods = pods.unwrap_or_default();
        let (expected, others) = match &budget.spec {
            Some(spec) if needs_scale(spec) => expected(&pods, key.namespace(), view),
            _ => (0, Vec::new()),
        };
        let observed = Observed { pods, expected: Ok(expected) };
        let plan = plan(budget, &observed, now);
        let is_met = plan.status.is_none() && others.is_empty();
        let task = (!is_met).then(|| Task { budget: budget.clone(), observed, others });
        Planned { plan: task, again_after: plan.again_after }
    }

    async fn apply(context: Context, Task { budget, mut observed, others }: Task) -> Result<(), Status> {
        let namespace = helpers::namespace(&budget.metadata);
        for owner in &others {
            let scale = stored_scale(&context.objects, namespace, owner).ok_or_else(|| {
                format!("{}/{} does not implement the scale subresource", owner.kind, owner.name)
            });
            observed.expected = observed.expected.and_then(|known| scale.map(|scale| known + scale));
        }
        let Some(status) = plan(&budget, &observed, Timestamp::now()).status else { return Ok(()) };
        let budget = PodDisruptionBudget { status: Some(status), ..(*budget).clone() };
        context.objects.update_status(&budget).await.map(drop)
    }
}

/// Whether the changed object may have a replica count.
fn has_scale(change: &Change) -> bool {
    match change {
        Change::Deployment(_)
        | Change::ReplicaSet(_)
        | Change::StatefulSet(_)
        | Change::ReplicationController(_) => true,
        Change::Other { kind, .. } => kind.subresource("scale").is_some(),
        _ => false,
    }
}

fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|chosen| Selector::of(Some(chosen)).matches(pod.metadata.labels.as_ref()))
}

/// The total scale of the controllers of these pods, and the controllers whose scale is not in the view. Pods without a
/// controller do not count.
pub(super) fn expected(pods: &[Arc<Pod>], namespace: &str, view: &View) -> (usize, Vec<OwnerReference>) {
    let (mut scales, mut others) = (BTreeMap::new(), Vec::new());
    for owner in pods.iter().filter_map(|pod| helpers::controller_of(&pod.metadata)) {
        if !scales.contains_key(owner.uid.as_str()) {
            scales.insert(owner.uid.as_str(), 0);
            match scale(owner, namespace, view) {
                Some((uid, scale)) => {
                    scales.insert(uid, scale);
                }
                None => others.push(owner.clone()),
            }
        }
    }
    (scales.into_values().sum(), others)
}

/// The UID and scale of the object that determines the number of pods (the Deployment, for its ReplicaSets).
fn scale<'a>(owner: &'a OwnerReference, namespace: &str, view: &'a View) -> Option<(&'a str, usize)> {
    let key = ObjectKey::new(namespace, &owner.name);
    let (uid, replicas) = match owner.kind.as_str() {
        "ReplicaSet" => {
            let set = view.replica_sets.get(&key)?;
            match helpers::controller_of(&set.metadata).filter(|above| above.kind == "Deployment") {
                Some(above) => {
                    let deployment = view.deployments.get(&ObjectKey::new(namespace, &above.name))?;
                    (above.uid.as_str(), deployment.spec.as_ref()?.replicas)
                }
                None => (owner.uid.as_str(), set.spec.as_ref()?.replicas),
            }
        }
        "StatefulSet" => (owner.uid.as_str(), view.stateful_sets.get(&key)?.spec.as_ref()?.replicas),
        "ReplicationController" => {
            (owner.uid.as_str(), view.replication_controllers.get(&key)?.spec.as_ref()?.replicas)
        }
        _ => return None,
    };
    Some((uid, usize::try_from(replicas.unwrap_or(1)).unwrap_or(0)))
}

/// The desired replicas of an owner of any kind, if it has a scale.
fn stored_scale(objects: &Objects, namespace: &str, owner: &OwnerReference) -> Option<usize> {
    let snapshot = objects.store().snapshot();
    let kinds = objects.kinds_at(&snapshot);
    let kind = kinds.by_kind(&owner.api_version, &owner.kind)?;
    let entry = snapshot.get(&kind.key(namespace, &owner.name))?;
    let scale = decode_stored(kind, entry).ok()?.scale()?;
    let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or(0);
    Some(usize::try_from(replicas).unwrap_or(0))
}
