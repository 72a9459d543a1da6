//! Computes a Job's conditions.

use std::time::Duration;

use isopod_reconcile::events::Level;
use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::count::Tally;
use super::success;

/// The outcome of the Job so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is still running.
    Runs,
    /// Enough pods have succeeded.
    Succeeds(Cause),
    /// It has failed.
    Fails(Cause),
}

/// The reason and message for a Job's outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cause {
    reason: String,
    message: String,
}

impl Cause {
    pub(super) fn new(reason: &str, message: impl Into<String>) -> Cause {
        Cause { reason: reason.to_owned(), message: message.into() }
    }

    fn of(given: &JobCondition) -> Cause {
        Cause::new(given.reason.as_deref().unwrap_or_default(), given.message.clone().unwrap_or_default())
    }
}

/// An Event to record for the Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobEvent {
    pub(crate) level: Level,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

const DEADLINE: &str = "DeadlineExceeded";
const BACKOFF: &str = "BackoffLimitExceeded";
const POLICY: &str = "PodFailurePolicy";
const INDEXES_EXCEEDED: &str = "MaxFailedIndexesExceeded";
const INDEXES: &str = "FailedIndexes";

/// Determines the outcome from the Job's pods. An outcome that is already recorded is final.
pub(super) fn verdict(spec: &JobSpec, tally: &Tally, now: Timestamp) -> Verdict {
    if let Some(given) = condition(&tally.status, "FailureTarget") {
        return Verdict::Fails(Cause::of(given));
    }
    if let Some(given) = condition(&tally.status, "SuccessCriteriaMet") {
        return Verdict::Succeeds(Cause::of(given));
    }
    if let Some(message) = &tally.fails_job {
        return Verdict::Fails(Cause::new(POLICY, message.clone()));
    }
    let limit = usize::try_from(spec.backoff_limit.unwrap_or(6)).unwrap_or(0);
    if tally.failed() > limit || restarts_exceed(spec, tally, limit) {
        return Verdict::Fails(Cause::new(BACKOFF, "Job has reached the specified backoff limit"));
    }
    let is_late = spec.active_deadline_seconds.is_some()
        && tally.status.start_time.is_some()
        && spec.suspend != Some(true)
        && deadline(spec, &tally.status, now).is_none();
    if is_late {
        return Verdict::Fails(Cause::new(DEADLINE, "Job was active longer than specified deadline"));
    }
    let given_up = tally.given_up.len();
    if spec.max_failed_indexes.is_some_and(|max| given_up > usize::try_from(max).unwrap_or(0)) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Verdict::Fails(Cause::new(INDEXES_EXCEEDED, message));
    }
    if let Some(met) = success::met(spec, &tally.completed) {
        return Verdict::Succeeds(met);
    }
    let is_done = match spec.completions {
        Some(completions) => tally.succeeded() + given_up >= usize::try_from(completions).unwrap_or(0),
        None => tally.succeeded() > 0 && tally.active.is_empty(),
    };
    match (is_done, given_up) {
        (false, _) => Verdict::Runs,
        (true, 0) => {
            Verdict::Succeeds(Cause::new("CompletionsReached", "Reached expected number of succeeded pods"))
        }
        (true, _) => Verdict::Fails(Cause::new(INDEXES, "Job has failed indexes")),
    }
}

/// In-place container restarts count as failures too.
fn restarts_exceed(spec: &JobSpec, tally: &Tally, limit: usize) -> bool {
    let policy = spec.template.spec.as_ref().and_then(|pod| pod.restart_policy.as_deref());
    if policy != Some("OnFailure") {
        return false;
    }
    let restarts = |pod: &Pod| {
        let containers = pod.status.iter().flat_map(|status| {
            status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten())
        });
        containers.map(|own| usize::try_from(own.restart_count).unwrap_or(0)).sum::<usize>()
    };
    let all: usize = tally.active.iter().map(|pod| restarts(pod)).sum();
    all > 0 && all >= limit
}

/// The time until `activeDeadlineSeconds` expires.
pub(super) fn deadline(spec: &JobSpec, status: &JobStatus, now: Timestamp) -> Option<Duration> {
    let seconds = u64::try_from(spec.active_deadline_seconds?).unwrap_or(0);
    helpers::remaining(status.start_time.as_ref()?, Duration::from_secs(seconds), now)
}

/// When the Job finished.
pub(super) fn ended_at(job: &Job) -> Option<&Time> {
    let status = job.status.as_ref()?;
    let end = condition(status, "Complete").or_else(|| condition(status, "Failed"))?;
    end.last_transition_time.as_ref()
}

/// Updates the `Suspended` condition and the start time.
pub(super) fn set_suspended(
    status: &mut JobStatus,
    is_suspended: bool,
    now: Timestamp,
    happened: &mut Vec<JobEvent>,
) {
    let rested = condition(status, "Suspended").is_some();
    if is_suspended {
        status.start_time = None;
        if !rested {
            set(status, "Suspended", "True", Cause::new("JobSuspended", "Job suspended"), now);
            record_event(happened, Level::Normal, "Suspended", "Job suspended");
        }
        return;
    }
    if rested {
        set(status, "Suspended", "False", Cause::new("JobResumed", "Job resumed"), now);
        record_event(happened, Level::Normal, "Resumed", "Job resumed");
    }
    status.start_time.get_or_insert_with(|| helpers::stamp(now));
}

/// Sets the interim condition for the outcome, then the final one once no pod is running or uncounted.
pub(super) fn conclude(
    status: &mut JobStatus,
    verdict: &Verdict,
    is_quiet: bool,
    now: Timestamp,
    happened: &mut Vec<JobEvent>,
) {
    let (first, last, why) = match verdict {
        Verdict::Runs => return,
        Verdict::Succeeds(why) => ("SuccessCriteriaMet", "Complete", why.clone()),
        Verdict::Fails(why) => ("FailureTarget", "Failed", why.clone()),
    };
    set(status, first, "True", why.clone(), now);
    if !is_quiet {
        return;
    }
    set(status, last, "True", why.clone(), now);
    if matches!(verdict, Verdict::Succeeds(_)) {
        status.start_time.get_or_insert_with(|| helpers::stamp(now));
        status.completion_time = Some(helpers::stamp(now));
        record_event(happened, Level::Normal, "Completed", "Job completed");
    } else {
        let known = [DEADLINE, BACKOFF, POLICY, INDEXES_EXCEEDED, INDEXES];
        let reason = known.into_iter().find(|known| *known == why.reason);
        record_event(happened, Level::Warning, reason.unwrap_or("Failed"), &why.message);
    }
}

fn record_event(happened: &mut Vec<JobEvent>, level: Level, reason: &'static str, message: &str) {
    happened.push(JobEvent { level, reason, message: message.to_owned() });
}

/// The condition of this type, if it is true.
fn condition<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|own| own.type_ == kind && own.status == "True")
}

fn set(status: &mut JobStatus, kind: &str, value: &str, why: Cause, now: Timestamp) {
    let conditions = status.conditions.get_or_insert_default();
    if conditions.iter().any(|own| own.type_ == kind && own.status == value) {
        return;
    }
    conditions.retain(|own| own.type_ != kind);
    conditions.push(JobCondition {
        type_: kind.to_owned(),
        status: value.to_owned(),
        reason: Some(why.reason),
        message: Some(why.message),
        last_probe_time: Some(helpers::stamp(now)),
        last_transition_time: Some(helpers::stamp(now)),
    });
}
