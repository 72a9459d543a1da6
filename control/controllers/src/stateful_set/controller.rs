//! The StatefulSet controller: maps changes to keys, reads the cache and applies plans.

use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::Resource as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::{Action, Observed, Plan, claims, members, plan};
use crate::pods::PodControl;
use crate::revisions;

/// Reconciles the pods of StatefulSets.
#[derive(Debug, Default)]
pub(crate) struct StatefulSetController;

/// A plan, and the StatefulSet it was made for.
#[derive(Debug)]
pub(crate) struct Task {
    set: Arc<StatefulSet>,
    plan: Plan,
}

impl Controller for StatefulSetController {
    const NAME: &'static str = "statefulset-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::StatefulSet(delta) => wake(delta.key.clone()),
            Change::Pod(delta) => {
                delta.both().for_each(|pod| wake_owners(pod, view, wake));
                if let (Some(gone), None) = (&delta.old, &delta.new) {
                    // Its name is free now, regardless of who owned it.
                    wake_by_pod_name(gone, view, wake);
                }
            }
            Change::ControllerRevision(delta) => {
                let owner = delta.latest().and_then(|own| helpers::controller_of(&own.metadata));
                let owner = owner.filter(|owner| owner.kind == StatefulSet::KIND);
                owner.into_iter().for_each(|owner| wake(ObjectKey::new(delta.key.namespace(), &owner.name)));
            }
            Change::PersistentVolumeClaim(delta) => {
                let sets = view.stateful_sets.in_namespace(delta.key.namespace());
                let own = sets.filter(|set| claims::may_be_of(set, delta.key.name()));
                own.for_each(|set| wake(ObjectKey::of(&set.metadata)));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Task> {
        let Some(set) = view.stateful_sets.get(key) else { return Planned::nothing() };
        let uid = helpers::uid(&set.metadata);
        let pods = view.pods.controlled_by(uid).chain(view.pods.orphans(key.namespace()));
        let revisions = view.controller_revisions.controlled_by(uid);
        let revisions = revisions.chain(view.controller_revisions.orphans(key.namespace()));
        let claims = view.persistent_volume_claims.in_namespace(key.namespace());
        let claims = claims.filter(|claim| claims::may_be_of(set, helpers::name(&claim.metadata)));
        let observed = Observed {
            pods: pods.cloned().collect(),
            revisions: revisions.cloned().collect(),
            claims: claims.cloned().collect(),
        };
        let plan = plan(set, observed, now);
        let again_after = plan.again_after;
        let is_met = plan.actions.is_empty() && plan.status.is_none();
        let plan = (!is_met).then(|| Task { set: set.clone(), plan });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, Task { set, plan }: Task) -> Result<(), Status> {
        let done = execute(&context, &set, plan.actions).await;
        if let Some(status) = if done.is_ok() { plan.status } else { plan.if_failed } {
            let set = StatefulSet { status: Some(status), ..(*set).clone() };
            context.objects.update_status(&set).await?;
        }
        done
    }
}

async fn execute(context: &Context, set: &StatefulSet, actions: Vec<Action>) -> Result<(), Status> {
    let control = PodControl::of(context, StatefulSetController::NAME, set);
    for action in actions {
        match action {
            Action::Adopt { pod } => control.adopt(&*pod).await?,
            Action::Release { pod } => control.release(&*pod).await?,
            Action::Revise(change) => revisions::apply(context, &control, change).await?,
            Action::Create { pods } => control.create(pods).await?,
            Action::Delete { pods } => control.delete(&pods).await?,
            Action::Claim { claims } => create_claims(context, &control, claims).await?,
            Action::Reown { claims } => {
                for claim in context.objects.update_many(&claims).await {
                    drop(claim?);
                }
            }
        }
    }
    Ok(())
}

/// An existing claim is not an error: its name makes it the set's.
async fn create_claims(
    context: &Context,
    control: &PodControl<'_>,
    claims: Vec<PersistentVolumeClaim>,
) -> Result<(), Status> {
    for claim in claims {
        let name = helpers::name(&claim.metadata).to_owned();
        match context.objects.create(claim).await {
            Ok(_) => {
                control.record_event(
                    Level::Normal,
                    "SuccessfulCreate",
                    format!("create Claim {name} success"),
                );
            }
            Err(status) if outcome::is_taken(&status) => {}
            Err(status) if outcome::is_namespace_going(&status) => return Ok(()),
            Err(status) => {
                let message = format!("create Claim {name} failed error: {status}");
                control.record_event(Level::Warning, "FailedCreate", message);
                return Err(status);
            }
        }
    }
    Ok(())
}

fn wake_owners(pod: &Pod, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let namespace = helpers::namespace(&pod.metadata);
    match helpers::controller_of(&pod.metadata) {
        Some(owner) if owner.kind == StatefulSet::KIND => wake(ObjectKey::new(namespace, &owner.name)),
        Some(_) => {}
        None => wake_by_pod_name(pod, view, wake),
    }
}

/// Wakes the set whose pod names have this pod's prefix.
fn wake_by_pod_name(pod: &Pod, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let sets = view.stateful_sets.in_namespace(helpers::namespace(&pod.metadata));
    let own = sets.filter(|set| members::ordinal(set, pod).is_some());
    own.for_each(|set| wake(ObjectKey::of(&set.metadata)));
}
