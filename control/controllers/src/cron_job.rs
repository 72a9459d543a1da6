//! Plans the Jobs of a CronJob.
//!
//! The last schedule time is derived from the Jobs, whose names encode their minute. A leader that stops between
//! creating a Job and updating the status therefore causes no duplicate.

pub(crate) mod controller;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::events::{Level, reference};
use isopod_spec::batch::job::holds;
use isopod_spec::batch::schedule::Schedule;
use isopod_spec::helpers;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use crate::job::is_finished;
use crate::pods;

/// Job annotation with the scheduled time.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Annotation of a Job that was created manually from a CronJob.
const INSTANTIATED: &str = "cronjob.kubernetes.io/instantiate";
/// More missed times than this are a sign of a wrong clock or a long outage.
const MISSED_MAX: usize = 100;

/// One write that reconciles the CronJob.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Creates the Job that is due.
    Create { job: Box<Job> },
    /// Deletes an old Job, or one that is being replaced.
    Delete { job: Arc<Job> },
}

/// An Event to record for the CronJob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CronJobEvent {
    pub(crate) level: Level,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// The writes to make now, and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    /// The status to write, when it differs from the stored one.
    pub(crate) status: Option<CronJobStatus>,
    pub(crate) happened: Vec<CronJobEvent>,
    /// The last missed start. It is passed to the next plan, so that it is reported only once.
    pub(crate) missed: Option<Timestamp>,
    pub(crate) again_after: Option<Duration>,
}

impl Plan {
    /// True when there is nothing to write and no Event to record.
    pub(crate) fn is_met(&self) -> bool {
        self.actions.is_empty() && self.status.is_none() && self.happened.is_empty()
    }

    fn record_event(&mut self, level: Level, reason: &'static str, message: impl Into<String>) {
        self.happened.push(CronJobEvent { level, reason, message: message.into() });
    }
}

/// Plans the next step for `cron_job`. `jobs` are the Jobs it controls; `zone` is its time zone, if known; `missed`
/// comes from the previous plan.
pub(crate) fn plan(
    cron_job: &CronJob,
    jobs: &[Arc<Job>],
    zone: Option<&TimeZone>,
    missed: Option<Timestamp>,
    now: Timestamp,
) -> Plan {
    let spec = &cron_job.spec;
    let mut plan = Plan { missed, ..Plan::default() };
    let status = status(cron_job, jobs);
    note_completed(cron_job, jobs, &mut plan);
    // A Job may be the only record of the last run.
    let times =
        |status: &CronJobStatus| (status.last_schedule_time.clone(), status.last_successful_time.clone());
    if cron_job.status.as_ref().map(times).unwrap_or_default() == times(&status) {
        plan.actions.extend(surplus(spec, jobs));
    }
    if !helpers::is_terminating(&cron_job.metadata) && spec.suspend != Some(true) {
        match (Schedule::parse(&spec.schedule), zone) {
            (Ok(schedule), Some(zone)) => {
                start_due(cron_job, &status, jobs, (&schedule, zone), now, &mut plan)
            }
            (Err(error), _) => {
                let message = format!("unparseable schedule: {:?} : {error}", spec.schedule);
                plan.record_event(Level::Warning, "UnparseableSchedule", message);
            }
            (_, None) => {
                let name = spec.time_zone.as_deref().unwrap_or_default();
                let message = format!("invalid timeZone: {name:?}: no such zone in this machine's zoneinfo");
                plan.record_event(Level::Warning, "UnknownTimeZone", message);
            }
        }
    }
    if plan.actions.is_empty() && cron_job.status.as_ref() != Some(&status) {
        // If there are actions, the next pass writes the status, including their results.
        plan.status = Some(status);
    }
    plan
}

/// Starts the Job that is due, unless its deadline has passed or the concurrency policy forbids it.
fn start_due(
    cron_job: &CronJob,
    status: &CronJobStatus,
    jobs: &[Arc<Job>],
    (schedule, zone): (&Schedule, &TimeZone),
    now: Timestamp,
    plan: &mut Plan,
) {
    let spec = &cron_job.spec;
    let created = cron_job.metadata.creation_timestamp.as_ref();
    let Some(since) = status.last_schedule_time.as_ref().or(created).map(|time| time.0) else { return };
    let schedule = schedule.counted_from(since);
    let next = schedule.next(now, zone).map(|next| next.duration_since(now));
    if next.is_none() {
        let message = format!("invalid schedule: {} : it names no time that exists", spec.schedule);
        return plan.record_event(Level::Warning, "InvalidSchedule", message);
    }
    plan.again_after = next.and_then(|wait| Duration::try_from(wait).ok());
    let deadline = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
    let earliest = deadline.and_then(|deadline| now.checked_sub(deadline).ok());
    let in_time = earliest.map_or(since, |earliest| since.max(earliest));
    let Some((due, missed)) = schedule.last(in_time, now, zone, MISSED_MAX) else {
        let late = schedule.last(since, in_time, zone, 0).map(|(due, _)| due);
        return note_missed(late, plan);
    };
    if missed > MISSED_MAX {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.record_event(Level::Warning, "TooManyMissedTimes", message);
    }
    let job = new_job(cron_job, due, zone);
    if jobs.iter().any(|own| own.metadata.name == job.metadata.name) {
        return;
    }
    let running = jobs.iter().filter(|own| is_scheduled(own) && !is_finished(own));
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if running.clone().next().is_some() => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.record_event(Level::Normal, "JobAlreadyActive", message);
            return;
        }
        Some("Replace") => plan.actions.extend(running.cloned().map(|job| Action::Delete { job })),
        _ => {}
    }
    plan.actions.push(Action::Create { job: Box::new(job) });
}

/// Records an Event for a missed start, once.
fn note_missed(late: Option<Timestamp>, plan: &mut Plan) {
    if let Some(due) = late.filter(|due| plan.missed != Some(*due)) {
        let time = due.strftime("%a, %d %b %Y %H:%M:%S %z");
        plan.record_event(
            Level::Warning,
            "MissSchedule",
            format!("Missed scheduled time to start a job: {time}"),
        );
        plan.missed = late;
    }
}

/// Builds the Job for a scheduled time.
fn new_job(cron_job: &CronJob, due: Timestamp, zone: &TimeZone) -> Job {
    let template = cron_job.spec.job_template.clone();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    let text = if *zone == TimeZone::UTC {
        due.to_string()
    } else {
        due.display_with_offset(zone.to_offset(due)).to_string()
    };
    annotations.insert(SCHEDULED.to_owned(), text);
    Job {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", helpers::name(&cron_job.metadata), due.as_second().div_euclid(60))),
            namespace: cron_job.metadata.namespace.clone(),
            labels: metadata.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![pods::controlled_by(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// True for a Job created by the schedule rather than manually.
fn is_scheduled(job: &Job) -> bool {
    helpers::annotation(&job.metadata, INSTANTIATED).is_none()
}

/// Computes the active Jobs and the last schedule and success times from the Jobs and the stored status.
fn status(cron_job: &CronJob, jobs: &[Arc<Job>]) -> CronJobStatus {
    let stored = cron_job.status.clone().unwrap_or_default();
    let mut running: Vec<&Arc<Job>> =
        jobs.iter().filter(|job| is_scheduled(job) && !is_finished(job)).collect();
    running.sort_by_key(|job| job.metadata.creation_timestamp.clone());
    let active: Vec<ObjectReference> = running.into_iter().map(|job| reference_to(job)).collect();
    let due = jobs
        .iter()
        .filter_map(|job| helpers::annotation(&job.metadata, SCHEDULED)?.parse::<Timestamp>().ok().map(Time));
    let completed = jobs.iter().filter(|job| holds(job, "Complete"));
    let completed = completed.filter_map(|job| job.status.as_ref()?.completion_time.clone());
    CronJobStatus {
        active: Some(active).filter(|active| !active.is_empty()),
        last_schedule_time: due.chain(stored.last_schedule_time).max(),
        last_successful_time: completed.chain(stored.last_successful_time).max(),
    }
}

/// Omits the Job's resourceVersion, which would change the status whenever a pod ends.
fn reference_to(job: &Job) -> ObjectReference {
    ObjectReference { resource_version: None, ..reference(job) }
}

/// Records Events for Jobs that the stored status lists as active and that have since finished.
fn note_completed(cron_job: &CronJob, jobs: &[Arc<Job>], plan: &mut Plan) {
    let active = cron_job.status.as_ref().and_then(|status| status.active.as_deref()).unwrap_or_default();
    let was_active = |job: &&Arc<Job>| active.iter().any(|own| own.uid == job.metadata.uid);
    for job in jobs.iter().filter(was_active).filter(|job| is_finished(job)) {
        let condition = if holds(job, "Complete") { "Complete" } else { "Failed" };
        let name = helpers::name(&job.metadata);
        let message = format!("Saw completed job: {name}, condition: {condition}");
        plan.record_event(Level::Normal, "SawCompletedJob", message);
    }
}

/// Deletes finished Jobs beyond the history limits, oldest first.
fn surplus(spec: &CronJobSpec, jobs: &[Arc<Job>]) -> Vec<Action> {
    let mut actions = Vec::new();
    for (condition, limit) in
        [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)]
    {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
        let ended =
            jobs.iter().filter(|job| holds(job, condition) && !helpers::is_terminating(&job.metadata));
        let mut ended: Vec<&Arc<Job>> = ended.collect();
        ended.sort_by_key(|job| job.metadata.creation_timestamp.clone());
        let surplus = ended.len().saturating_sub(limit);
        actions.extend(ended.into_iter().take(surplus).cloned().map(|job| Action::Delete { job }));
    }
    actions
}
