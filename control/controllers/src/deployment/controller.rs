//! The Deployment controller: maps changes to keys, reads the cache and applies plans.

use std::collections::HashMap;
use std::sync::Arc;

use isopod_reconcile::cache::{Change, Delta, ObjectKey, View};
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;

use super::{Action, Observed, Plan, Resize, plan, revision, status};

/// Reconciles the ReplicaSets of Deployments.
#[derive(Debug, Default)]
pub(crate) struct DeploymentController;

/// A plan, and the Deployment it was made for.
#[derive(Debug)]
pub(crate) struct Job {
    deployment: Arc<Deployment>,
    plan: Plan,
}

impl Controller for DeploymentController {
    const NAME: &'static str = "deployment-controller";
    type Plan = Job;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Deployment(delta) => wake(delta.key.clone()),
            Change::ReplicaSet(delta) => delta.both().for_each(|set| wake_owners(set, view, wake)),
            Change::Pod(delta) => wake_for_ended_pod(delta, view, wake),
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Job> {
        let Some(deployment) = view.deployments.get(key) else { return Planned::nothing() };
        let uid = helpers::uid(&deployment.metadata);
        let orphans = view.replica_sets.orphans(key.namespace());
        let replica_sets: Vec<Arc<ReplicaSet>> =
            view.replica_sets.controlled_by(uid).chain(orphans).cloned().collect();
        let unfinished_pods =
            replica_sets.iter().map(|set| unfinished_pods(set, view)).collect::<HashMap<_, _>>();
        let plan = plan(deployment, Observed { replica_sets, unfinished_pods }, now);
        let again_after = plan.again_after;
        let is_met = plan.actions.is_empty() && plan.status.is_none();
        let plan = (!is_met).then(|| Job { deployment: deployment.clone(), plan });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, job: Job) -> Result<(), Status> {
        let mut deployment = (*job.deployment).clone();
        for action in job.plan.actions {
            execute(&context, &mut deployment, action).await?;
        }
        if let Some(status) = job.plan.status {
            deployment.status = Some(status);
            context.objects.update_status(&deployment).await?;
        }
        Ok(())
    }
}

fn wake_owners(set: &ReplicaSet, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let namespace = helpers::namespace(&set.metadata);
    match helpers::controller_of(&set.metadata) {
        Some(owner) if owner.kind == "Deployment" => wake(ObjectKey::new(namespace, &owner.name)),
        Some(_) => {}
        // Any Deployment in the namespace may adopt it; such ReplicaSets are rare.
        None => {
            view.deployments.in_namespace(namespace).for_each(|owner| wake(ObjectKey::of(&owner.metadata)))
        }
    }
}

/// `Recreate` waits for old pods to end.
fn wake_for_ended_pod(delta: &Delta<Pod>, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let runs = |pod: &Option<Arc<Pod>>| pod.as_ref().is_some_and(|pod| !helpers::is_finished(pod));
    let Some(pod) = delta.latest().filter(|_| runs(&delta.old) && !runs(&delta.new)) else { return };
    let Some(owner) = helpers::controller_of(&pod.metadata) else { return };
    let namespace = helpers::namespace(&pod.metadata);
    if let Some(set) = view.replica_sets.get(&ObjectKey::new(namespace, &owner.name)) {
        wake_owners(set, view, wake);
    }
}

fn unfinished_pods(set: &ReplicaSet, view: &View) -> (String, usize) {
    let uid = helpers::uid(&set.metadata);
    let pods = view.pods.controlled_by(uid).filter(|pod| !helpers::is_finished(pod));
    (uid.to_owned(), pods.count())
}

async fn execute(context: &Context, deployment: &mut Deployment, action: Action) -> Result<(), Status> {
    match action {
        Action::Adopt { replica_set } => {
            let mut set = (*replica_set).clone();
            helpers::adopt(
                &mut set,
                helpers::controller_reference("apps/v1", "Deployment", &deployment.metadata),
            );
            context.objects.update(&set).await?;
        }
        Action::Release { replica_set } => {
            let mut set = (*replica_set).clone();
            helpers::release(&mut set, helpers::uid(&deployment.metadata));
            context.objects.update(&set).await?;
        }
        Action::Create { replica_set } => create(context, deployment, *replica_set).await?,
        Action::Update { replica_set, resize } => {
            context.objects.update(&*replica_set).await?;
            if let Some(resize) = resize {
                report_resize(context, deployment, &replica_set, resize);
            }
        }
        Action::Delete { replica_set } => {
            let meta = &replica_set.metadata;
            let options = DeleteOptions {
                uid: meta.uid.clone(),
                resource_version: meta.resource_version.clone(),
                ..DeleteOptions::default()
            };
            let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
            outcome::settled(context.objects.delete::<ReplicaSet>(namespace, name, &options).await)?;
        }
        Action::SetRevision { revision: number } => {
            revision::annotate(&mut deployment.metadata, revision::REVISION, number);
            // Written as a status update, as upstream; otherwise the new annotation would increment the generation.
            *deployment = context.objects.update_status(deployment).await?;
        }
    }
    Ok(())
}

async fn create(context: &Context, deployment: &mut Deployment, set: ReplicaSet) -> Result<(), Status> {
    let to = super::rollout::wanted(&set);
    let (namespace, name) =
        (helpers::namespace(&set.metadata).to_owned(), helpers::name(&set.metadata).to_owned());
    match context.objects.create(set.clone()).await {
        Ok(created) => {
            if to > 0 {
                report_resize(context, deployment, &created, Resize { from: 0, to });
            }
            Ok(())
        }
        Err(status) if outcome::is_namespace_going(&status) => Ok(()),
        Err(status) if outcome::is_taken(&status) => {
            let existing = context.objects.get::<ReplicaSet>(&namespace, &name).await?;
            match existing {
                // Created earlier, before a restart interrupted the steps that follow the create.
                Some(existing) if is_same(&existing, &set, deployment) => Ok(()),
                Some(_) => count_collision(context, deployment).await,
                None => Err(status),
            }
        }
        Err(status) => {
            let message = format!("Failed to create new replica set \"{name}\": {status}");
            record_event(context, deployment, Level::Warning, status::reason::CREATE_ERROR, message.clone());
            deployment.status = Some(status::failed_to_create(deployment, message, Timestamp::now()));
            context.objects.update_status(deployment).await?;
            Err(status)
        }
    }
}

fn is_same(existing: &ReplicaSet, wanted: &ReplicaSet, deployment: &Deployment) -> bool {
    let template =
        |set: &ReplicaSet| set.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default();
    helpers::is_controlled_by(&existing.metadata, helpers::uid(&deployment.metadata))
        && revision::same_template(&template(existing), &template(wanted))
}

/// Increments `collisionCount` after a template hash collision, which changes the next hash.
async fn count_collision(context: &Context, deployment: &mut Deployment) -> Result<(), Status> {
    let status = deployment.status.get_or_insert_default();
    status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
    *deployment = context.objects.update_status(deployment).await?;
    Ok(())
}

fn report_resize(context: &Context, deployment: &Deployment, set: &ReplicaSet, Resize { from, to }: Resize) {
    let direction = if to > from { "up" } else { "down" };
    let name = helpers::name(&set.metadata);
    let message = format!("Scaled {direction} replica set {name} from {from} to {to}");
    record_event(context, deployment, Level::Normal, "ScalingReplicaSet", message);
}

fn record_event(
    context: &Context,
    deployment: &Deployment,
    level: Level,
    reason: &'static str,
    message: String,
) {
    let component = DeploymentController::NAME;
    context.recorder.record(Occurrence { component, about: reference(deployment), level, reason, message });
}
