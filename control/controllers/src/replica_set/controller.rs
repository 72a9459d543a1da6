//! The ReplicaSet and ReplicationController controller: maps changes to keys, reads the cache and applies plans.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;

use isopod_reconcile::cache::{Cached, Change, Delta, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::selector::Selector;
use isopod_spec::status::Status;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;

use super::backoff::{Backoff, is_early_loss};
use super::{Action, Observed, Plan, new_pod, plan, status};
use crate::pods::PodControl;

/// A kind that maintains identical replicas. It is converted to a ReplicaSet for planning.
pub(crate) trait Replicated: Cached {
    /// The name of its controller.
    const CONTROLLER: &'static str;

    /// The change, if it is of this kind.
    fn delta(change: &Change) -> Option<&Delta<Self>>;

    /// The object's spec and status as a ReplicaSet.
    fn as_replica_set(object: &Arc<Self>) -> Arc<ReplicaSet>;

    /// The object with this status.
    fn with_status(&self, status: ReplicaSetStatus) -> Self;
}

/// Reconciles the pods of ReplicaSets or ReplicationControllers.
#[derive(Debug)]
pub(crate) struct ReplicaSetController<T = ReplicaSet> {
    /// The back-off of each set that has lost a young pod since its spec last changed.
    backoffs: HashMap<ObjectKey, Backoff>,
    kind: PhantomData<fn() -> T>,
}

impl<T> Default for ReplicaSetController<T> {
    fn default() -> Self {
        ReplicaSetController { backoffs: HashMap::new(), kind: PhantomData }
    }
}

impl<T: Replicated> ReplicaSetController<T> {
    /// Records the loss if this change removed a young pod from a set.
    fn note_loss(&mut self, delta: &Delta<Pod>, view: &View) {
        let new = delta.new.as_deref();
        let Some(old) = delta.old.as_deref().filter(|_| !new.is_some_and(helpers::is_active)) else { return };
        let Some(owner) = helpers::controller_of(&old.metadata) else { return };
        let key = ObjectKey::new(delta.key.namespace(), &owner.name);
        let set = T::store(view).get(&key).filter(|set| helpers::uid(set.metadata()) == owner.uid);
        let now = Timestamp::now();
        if set.is_some_and(|set| is_early_loss(&T::as_replica_set(set), old, new, now)) {
            self.backoffs.entry(key).or_default().lose(now);
        }
    }
}

/// A plan, and the object it was made for.
#[derive(Debug)]
pub(crate) struct Job<T> {
    object: Arc<T>,
    replica_set: Arc<ReplicaSet>,
    plan: Plan,
}

impl<T: Replicated> Controller for ReplicaSetController<T> {
    const NAME: &'static str = T::CONTROLLER;
    type Plan = Job<T>;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        if let Some(delta) = T::delta(change) {
            let [old, new] = [&delta.old, &delta.new]
                .map(|set| set.as_ref().map(|set| (&set.metadata().uid, set.metadata().generation)));
            if old != new {
                self.backoffs.remove(&delta.key);
            }
            wake(delta.key.clone());
        } else if let Change::Pod(delta) = change {
            self.note_loss(delta, view);
            delta.both().for_each(|pod| wake_owners::<T>(pod, view, wake));
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Job<T>> {
        let Some(object) = T::store(view).get(key) else { return Planned::nothing() };
        let replica_set = T::as_replica_set(object);
        let controlled = view.pods.controlled_by(helpers::uid(&replica_set.metadata));
        let pods: Vec<Arc<Pod>> = controlled.chain(view.pods.orphans(key.namespace())).cloned().collect();
        let siblings = siblings(&replica_set, &pods, view);
        let (held_back, wait) = self.backoffs.get(key).and_then(|backoff| backoff.holds(now)).unzip();
        let mut plan =
            plan(&replica_set, Observed { pods, siblings, held_back: held_back.unwrap_or(0) }, now);
        // Not every kind has all the status fields of a ReplicaSet.
        plan.status = plan.status.filter(|status| object.with_status(status.clone()) != **object);
        let again_after = helpers::sooner(plan.again_after, wait);
        let is_met = plan.actions.is_empty() && plan.status.is_none();
        let plan = (!is_met).then(|| Job { object: object.clone(), replica_set, plan });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, job: Job<T>) -> Result<(), Status> {
        let control = PodControl::of(&context, T::CONTROLLER, &*job.object);
        let (mut surplus, counts) = (Vec::new(), job.plan.if_failed.unwrap_or_default());
        for action in job.plan.actions {
            match action {
                Action::Adopt { pod } => control.adopt(&*pod).await?,
                Action::Release { pod } => control.release(&*pod).await?,
                Action::Create { count } => {
                    let pods = (0..count).map(|_| new_pod(&job.replica_set, &*job.object)).collect();
                    if let Err(error) = control.create(pods).await {
                        return fail(&context, &job.object, &job.replica_set, counts, "FailedCreate", error)
                            .await;
                    }
                }
                Action::Delete { pod } => surplus.push(pod),
            }
        }
        if let Err(error) = control.delete(&surplus).await {
            return fail(&context, &job.object, &job.replica_set, counts, "FailedDelete", error).await;
        }
        if let Some(status) = job.plan.status {
            context.objects.update_status(&job.object.with_status(status)).await?;
        }
        Ok(())
    }
}

fn wake_owners<T: Replicated>(pod: &Pod, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let namespace = helpers::namespace(&pod.metadata);
    match helpers::controller_of(&pod.metadata) {
        Some(owner) if owner.kind == T::KIND => wake(ObjectKey::new(namespace, &owner.name)),
        Some(_) => {}
        None => {
            let sets = T::store(view).in_namespace(namespace).map(T::as_replica_set);
            let matching = sets.filter(|set| {
                let selector = set.spec.as_ref().map(|spec| &spec.selector);
                Selector::of(selector).matches(pod.metadata.labels.as_ref())
            });
            matching.for_each(|set| wake(ObjectKey::of(&set.metadata)));
        }
    }
}

/// Active pods of all ReplicaSets of the same owner. Only looked for when pods have to be chosen for deletion.
fn siblings(replica_set: &ReplicaSet, pods: &[Arc<Pod>], view: &View) -> Vec<Arc<Pod>> {
    let wanted = replica_set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let active = pods.iter().filter(|pod| helpers::is_active(pod));
    if active.clone().count() <= usize::try_from(wanted).unwrap_or(0) {
        return Vec::new();
    }
    let Some(owner) = helpers::controller_of(&replica_set.metadata) else { return active.cloned().collect() };
    let sets = view.replica_sets.controlled_by(&owner.uid);
    let pods = sets.flat_map(|set| view.pods.controlled_by(helpers::uid(&set.metadata)));
    pods.filter(|pod| helpers::is_active(pod)).cloned().collect()
}

/// Records in the status that a pod could not be created or deleted, and returns the error.
async fn fail<T: Replicated>(
    context: &Context,
    object: &Arc<T>,
    replica_set: &ReplicaSet,
    counts: ReplicaSetStatus,
    reason: &'static str,
    error: Status,
) -> Result<(), Status> {
    let failed = object.with_status(status::failed(
        replica_set,
        counts,
        reason,
        error.message.clone(),
        Timestamp::now(),
    ));
    if failed != **object {
        context.objects.update_status(&failed).await?;
    }
    Err(error)
}
