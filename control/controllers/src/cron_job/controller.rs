//! The CronJob controller: maps changes to keys, reads the cache and applies plans.

use std::collections::HashMap;
use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::{DeleteOptions, Propagation};
use isopod_storage::outcome;
use isopod_storage::time_zones::Zones;
use jiff::Timestamp;
use k8s_openapi::Resource as _;
use k8s_openapi::api::batch::v1::{CronJob, Job};

use super::{Action, Plan, plan};
use crate::pods::PodControl;

/// Creates Jobs on a schedule.
#[derive(Debug, Default)]
pub(crate) struct CronJobController {
    zones: Zones,
    /// The last missed start of each CronJob. Lost when the leader changes.
    missed: HashMap<ObjectKey, Timestamp>,
}

/// A plan, and the CronJob it was made for.
#[derive(Debug)]
pub(crate) struct Task {
    cron_job: Arc<CronJob>,
    plan: Plan,
}

impl Controller for CronJobController {
    const NAME: &'static str = "cronjob-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, _view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::CronJob(delta) => wake(delta.key.clone()),
            Change::Job(delta) => {
                let owners = delta.both().filter_map(|job| helpers::controller_of(&job.metadata));
                let own = owners.filter(|owner| owner.kind == CronJob::KIND);
                own.for_each(|owner| wake(ObjectKey::new(delta.key.namespace(), &owner.name)));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Task> {
        let Some(cron_job) = view.cron_jobs.get(key) else {
            self.missed.remove(key);
            return Planned::nothing();
        };
        let jobs: Vec<Arc<Job>> =
            view.jobs.controlled_by(helpers::uid(&cron_job.metadata)).cloned().collect();
        let zone = self.zones.get(cron_job.spec.time_zone.as_deref());
        let plan = plan(cron_job, &jobs, zone.as_ref(), self.missed.get(key).copied(), now);
        self.missed.extend(plan.missed.map(|missed| (key.clone(), missed)));
        let again_after = plan.again_after;
        let plan = (!plan.is_met()).then(|| Task { cron_job: cron_job.clone(), plan });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, Task { cron_job, plan }: Task) -> Result<(), Status> {
        let control = PodControl::of(&context, Self::NAME, &*cron_job);
        for what in plan.happened {
            control.record_event(what.level, what.reason, what.message);
        }
        for action in plan.actions {
            match action {
                Action::Delete { job } => delete(&context, &control, &job).await?,
                Action::Create { job } => create(&context, &control, *job).await?,
            }
        }
        if let Some(status) = plan.status {
            let cron_job = CronJob { status: Some(status), ..(*cron_job).clone() };
            context.objects.update_status(&cron_job).await?;
        }
        Ok(())
    }
}

async fn create(context: &Context, control: &PodControl<'_>, job: Job) -> Result<(), Status> {
    let name = helpers::name(&job.metadata).to_owned();
    match context.objects.create(job).await {
        Ok(_) => {
            control.record_event(Level::Normal, "SuccessfulCreate", format!("Created job {name}"));
            Ok(())
        }
        // A Job with this name exists, created by another client or by us a moment ago, so this run is covered.
        Err(status) if outcome::is_taken(&status) || outcome::is_namespace_going(&status) => Ok(()),
        Err(status) => {
            control.record_event(Level::Warning, "FailedCreate", format!("Error creating job: {status}"));
            Err(status)
        }
    }
}

async fn delete(context: &Context, control: &PodControl<'_>, job: &Job) -> Result<(), Status> {
    let options = DeleteOptions {
        uid: job.metadata.uid.clone(),
        propagation: Some(Propagation::Background),
        keeps_earlier_policy: true,
        ..DeleteOptions::default()
    };
    let (namespace, name) = (helpers::namespace(&job.metadata), helpers::name(&job.metadata));
    let deleted = context.objects.delete::<Job>(namespace, name, &options).await;
    if deleted.is_ok() {
        control.record_event(Level::Normal, "SuccessfulDelete", format!("Deleted job {name}"));
    }
    outcome::settled(deleted)
}
