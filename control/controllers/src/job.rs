//! Plans the pods and status of a Job.
//!
//! Each finished pod is counted exactly once: a finalizer holds it until the status records it ([`count`]). Conditions,
//! reasons and annotations match Kubernetes'.

mod backoff;
pub(crate) mod controller;
mod count;
mod index_failures;
mod indexes;
mod policy;
mod replace;
mod status;
mod success;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::batch::job::{OWN_CONTROLLER, holds};
use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use self::backoff::Streak;
use self::count::Tally;
use self::status::{JobEvent, Verdict};
use crate::ownership;

/// Finalizer that retains a Job's pod until its result has been counted.
pub(crate) const TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// One write that reconciles the Job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Makes the Job the controller of a matching pod that has none.
    Adopt { pod: Arc<Pod> },
    /// Releases a pod that the selector does not match any more.
    Release { pod: Arc<Pod> },
    /// Removes the finalizer from a pod that has been counted or is not to be counted.
    Untrack { pod: Arc<Pod> },
    /// Creates pods.
    Create { pods: Vec<Pod> },
    /// Deletes pods.
    Delete { pods: Vec<Arc<Pod>> },
    /// Deletes the Job itself, whose TTL has expired.
    DeleteJob,
}

/// The writes to make now (the status first), and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// The status to write, when it differs from the stored one.
    pub(crate) status: Option<JobStatus>,
    /// Events to record once the status is written.
    pub(crate) happened: Vec<JobEvent>,
    pub(crate) actions: Vec<Action>,
    pub(crate) again_after: Option<Duration>,
    /// The failure streak for the next plan, if it has changed.
    pub(crate) streak: Option<Streak>,
}

impl Plan {
    /// True when there is nothing to write.
    pub(crate) fn is_met(&self) -> bool {
        self.status.is_none() && self.actions.is_empty()
    }
}

/// True when the Job has completed or failed.
pub(crate) fn is_finished(job: &Job) -> bool {
    holds(job, "Complete") || holds(job, "Failed")
}

/// Plans the next step for `job`. `pods` are those of the namespace that the Job controls, and those without
/// controller.
pub(crate) fn plan(job: &Job, pods: Vec<Arc<Pod>>, known: &Streak, now: Timestamp) -> Plan {
    let Some(spec) = &job.spec else { return Plan::default() };
    if spec.managed_by.as_deref().is_some_and(|manager| manager != OWN_CONTROLLER) {
        // An external controller manages the pods and status, but the TTL still applies.
        return clean_up(job, spec, &[], now);
    }
    let nothing = LabelSelector::default();
    let claim = ownership::sort(&job.metadata, spec.selector.as_ref().unwrap_or(&nothing), pods);
    if !claim.is_settled() {
        let adopted = claim.adopt.into_iter().map(|pod| Action::Adopt { pod });
        let released = claim.release.into_iter().map(|pod| Action::Release { pod });
        return Plan { actions: adopted.chain(released).collect(), ..Plan::default() };
    }
    if is_finished(job) {
        return clean_up(job, spec, &claim.owned, now);
    }
    let tally = Tally::of(job, spec, &claim.owned);
    let streak = known.with(&tally.ended, now);
    let plan = advance(job, spec, tally, &streak, now);
    Plan { streak: (streak != *known).then_some(streak), ..plan }
}

/// Removes the remaining pod finalizers, and deletes the Job when its TTL has expired.
fn clean_up(job: &Job, spec: &JobSpec, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let held = pods.iter().filter(|pod| is_tracked(pod)).cloned();
    let mut plan = Plan { actions: held.map(|pod| Action::Untrack { pod }).collect(), ..Plan::default() };
    if let Some(ended) = status::ended_at(job).filter(|_| !helpers::is_terminating(&job.metadata))
        && let Some(seconds) = spec.ttl_seconds_after_finished
    {
        match helpers::remaining(ended, helpers::seconds(Some(seconds)), now) {
            Some(wait) => plan.again_after = Some(wait),
            None => plan.actions.push(Action::DeleteJob),
        }
    }
    plan
}

/// One step of a Job that has not ended.
fn advance(job: &Job, spec: &JobSpec, tally: Tally, streak: &Streak, now: Timestamp) -> Plan {
    let mut status = tally.status.clone();
    let mut happened = Vec::new();
    let is_suspended = spec.suspend == Some(true);
    let verdict = status::verdict(spec, &tally, now);
    if verdict == Verdict::Runs {
        status::set_suspended(&mut status, is_suspended, now, &mut happened);
    }
    let mut plan = Plan::default();
    let pods = match (&verdict, is_suspended) {
        _ if helpers::is_terminating(&job.metadata) => replace::Change::default(),
        (Verdict::Runs, false) => replace::change(job, spec, &tally, streak, now),
        // Pods stopped by a suspension do not count as failed.
        (Verdict::Runs, true) => replace::Change { dismissed: tally.active.clone(), ..Default::default() },
        // Pods stopped because the Job failed do count.
        (Verdict::Fails(_), _) => replace::Change { stopped: tally.active.clone(), ..Default::default() },
        (Verdict::Succeeds(_), _) => {
            replace::Change { dismissed: tally.active.clone(), ..Default::default() }
        }
    };
    let deleted = pods.dismissed.len() + pods.stopped.len();
    tally.fill(&mut status, deleted);
    let is_quiet = tally.active.is_empty() && tally.terminating.is_empty() && tally.is_counted();
    status::conclude(&mut status, &verdict, is_quiet, now, &mut happened);
    // Without further retries, the per-index failure counts are not needed.
    let is_over = verdict != Verdict::Runs || helpers::is_terminating(&job.metadata);
    let held = tally.held.iter().filter(|_| is_over);
    let untracked =
        tally.untrack.iter().chain(held).chain(&pods.dismissed).filter(|pod| is_tracked(pod)).cloned();
    plan.actions.extend(untracked.map(|pod| Action::Untrack { pod }));
    if deleted > 0 {
        plan.actions.push(Action::Delete { pods: [pods.dismissed, pods.stopped].concat() });
    }
    if !pods.created.is_empty() {
        plan.actions.push(Action::Create { pods: pods.created });
    }
    plan.again_after = helpers::sooner(pods.again_after, status::deadline(spec, &status, now));
    plan.status = (job.status.as_ref() != Some(&status)).then_some(status);
    if plan.status.is_some() {
        plan.happened = happened;
    }
    plan
}

/// True while the pod has the tracking finalizer.
pub(crate) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.as_ref().is_some_and(|own| own.iter().any(|finalizer| finalizer == TRACKING))
}
