//! The Job controller: maps changes to keys, reads the cache and applies plans.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::join_all;
use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::{DeleteOptions, Propagation};
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::Resource as _;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{Action, Plan, Streak, TRACKING, is_tracked, plan};
use crate::pods::PodControl;

/// Name of the per-namespace key for cleaning up orphaned Job pods. No Job can have this name.
const ORPHANS: &str = "";

/// Runs Jobs.
#[derive(Debug, Default)]
pub(crate) struct JobController {
    /// By Job UID. Lost when the leader changes, and then rebuilt from the remaining pods.
    streaks: HashMap<String, Streak>,
}

/// Work for a Job, or for orphaned Job pods.
#[derive(Debug)]
pub(crate) enum Task {
    Advance { job: Arc<Job>, plan: Box<Plan> },
    Orphans { pods: Vec<Arc<Pod>> },
}

impl Controller for JobController {
    const NAME: &'static str = "job-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Job(delta) => {
                wake(delta.key.clone());
                let uid = |job: &Option<Arc<Job>>| job.as_ref().map(|job| job.metadata.uid.clone());
                if let Some(old) = &delta.old
                    && uid(&delta.old) != uid(&delta.new)
                {
                    self.streaks.remove(helpers::uid(&old.metadata));
                    wake(ObjectKey::new(delta.key.namespace(), ORPHANS));
                }
            }
            Change::Pod(delta) => {
                delta.both().for_each(|pod| wake_owners(pod, view, wake));
                if delta.new.as_ref().is_some_and(|pod| is_orphaned(pod, view)) {
                    wake(ObjectKey::new(delta.key.namespace(), ORPHANS));
                }
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Task> {
        if key.name() == ORPHANS {
            return plan_orphans(key.namespace(), view);
        }
        let Some(job) = view.jobs.get(key) else { return Planned::nothing() };
        let uid = helpers::uid(&job.metadata);
        let controlled = view.pods.controlled_by(uid);
        let pods = controlled.chain(view.pods.orphans(key.namespace())).cloned().collect();
        let mut plan = plan(job, pods, self.streaks.get(uid).unwrap_or(&Streak::default()), now);
        self.streaks.extend(plan.streak.take().map(|streak| (uid.to_owned(), streak)));
        let again_after = plan.again_after;
        let plan = (!plan.is_met()).then(|| Task::Advance { job: job.clone(), plan: Box::new(plan) });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, task: Task) -> Result<(), Status> {
        let (job, plan) = match task {
            Task::Advance { job, plan } => (job, *plan),
            Task::Orphans { pods } => return untrack(&context, &pods).await,
        };
        let control = PodControl::of(&context, Self::NAME, &*job);
        if let Some(status) = plan.status {
            let job = Job { status: Some(status), ..(*job).clone() };
            context.objects.update_status(&job).await?;
        }
        for what in plan.happened {
            control.record_event(what.level, what.reason, what.message);
        }
        let mut counted = Vec::new();
        for action in plan.actions {
            if let Action::Untrack { pod } = action {
                counted.push(pod);
                continue;
            }
            untrack(&context, &std::mem::take(&mut counted)).await?;
            execute(&context, &control, &job, action).await?;
        }
        untrack(&context, &counted).await
    }
}

fn wake_owners(pod: &Pod, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let namespace = helpers::namespace(&pod.metadata);
    match helpers::controller_of(&pod.metadata) {
        Some(owner) if owner.kind == Job::KIND => wake(ObjectKey::new(namespace, &owner.name)),
        Some(_) => {}
        // Only a Job with a selector of its own adopts, and those are few.
        None => {
            let jobs = view.jobs.in_namespace(namespace);
            let choosing =
                jobs.filter(|job| job.spec.as_ref().is_some_and(|spec| spec.manual_selector == Some(true)));
            choosing.for_each(|job| wake(ObjectKey::of(&job.metadata)));
        }
    }
}

/// Whether the pod still has the tracking finalizer although its Job has released it or is gone.
fn is_orphaned(pod: &Pod, view: &View) -> bool {
    let is_gone = |owner: &OwnerReference| {
        let job = view.jobs.get(&ObjectKey::new(helpers::namespace(&pod.metadata), &owner.name));
        owner.kind == Job::KIND && job.is_none_or(|job| helpers::uid(&job.metadata) != owner.uid)
    };
    is_tracked(pod) && helpers::controller_of(&pod.metadata).is_none_or(is_gone)
}

/// Plans removing the finalizer from orphaned Job pods.
fn plan_orphans(namespace: &str, view: &View) -> Planned<Task> {
    let left = view.pods.in_namespace(namespace).filter(|pod| is_orphaned(pod, view));
    let pods: Vec<Arc<Pod>> = left.cloned().collect();
    let plan = (!pods.is_empty()).then_some(Task::Orphans { pods });
    Planned { plan, again_after: None }
}

/// Removes the finalizer from pods; a pod that changed concurrently is observed again.
async fn untrack(context: &Context, pods: &[Arc<Pod>]) -> Result<(), Status> {
    let writes = pods.iter().map(|pod| async {
        let free = |pod: &mut Pod| {
            if let Some(finalizers) = &mut pod.metadata.finalizers {
                finalizers.retain(|own| own != TRACKING);
            }
        };
        let written = context.objects.amend(&**pod, free).await;
        written.or_else(|status| if outcome::is_gone(&status) { Ok(()) } else { Err(status) })
    });
    join_all(writes).await.into_iter().collect()
}

async fn execute(
    context: &Context,
    control: &PodControl<'_>,
    job: &Job,
    action: Action,
) -> Result<(), Status> {
    match action {
        Action::Adopt { pod } => control.adopt_held(&*pod, TRACKING).await,
        Action::Release { pod } => control.release(&*pod).await,
        Action::Untrack { pod } => untrack(context, &[pod]).await,
        Action::Create { pods } => control.create(pods).await,
        Action::Delete { pods } => control.delete(&pods).await,
        Action::DeleteJob => {
            let meta = &job.metadata;
            let options = DeleteOptions {
                uid: meta.uid.clone(),
                propagation: Some(Propagation::Foreground),
                keeps_earlier_policy: true,
                ..DeleteOptions::default()
            };
            let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
            outcome::settled(context.objects.delete::<Job>(namespace, name, &options).await)
        }
    }
}
