//! Counts each finished pod exactly once.
//!
//! The pod's UID is first recorded in the status, then its finalizer is removed, and only after that is observed does
//! the UID become a count. If a write fails, the next pass resumes from there.

use std::sync::Arc;

use isopod_spec::batch::job::is_indexed;
use isopod_spec::helpers::{self, some_count};
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;

use super::index_failures::{self, IndexFailures};
use super::indexes::{self, Indexes};
use super::is_tracked;
use super::policy::{self, Verdict as PolicyVerdict};

/// A Job's pods, classified by state.
#[derive(Debug)]
pub(super) struct Tally {
    /// The stored status, with finished pods recorded or counted.
    pub(super) status: JobStatus,
    /// Pending and running pods.
    pub(super) active: Vec<Arc<Pod>>,
    /// Terminating pods that have not ended yet.
    pub(super) terminating: Vec<Arc<Pod>>,
    /// Finished pods that still exist, except those that the Job has dismissed.
    pub(super) ended: Vec<Arc<Pod>>,
    /// Finished pods that are recorded, so their finalizer can be removed.
    pub(super) untrack: Vec<Arc<Pod>>,
    /// Failed pods that are recorded, and are retained until their index is retried.
    pub(super) held: Vec<Arc<Pod>>,
    /// The succeeded indexes of an Indexed Job.
    pub(super) completed: Indexes,
    /// Indexes that have failed permanently.
    pub(super) given_up: Indexes,
    /// The failure count of each index.
    pub(super) tries: IndexFailures,
    /// The message for a pod failure that fails the whole Job.
    pub(super) fails_job: Option<String>,
}

impl Tally {
    /// Classifies the pods and updates the counts.
    pub(super) fn of(job: &Job, spec: &JobSpec, pods: &[Arc<Pod>]) -> Tally {
        let mut status = job.status.clone().unwrap_or_default();
        let numbers = |text: &Option<String>| {
            Indexes::parse(text.as_deref().unwrap_or_default(), spec.completions.unwrap_or(0))
        };
        let mut tally = Tally {
            completed: numbers(&status.completed_indexes),
            given_up: numbers(&status.failed_indexes),
            tries: IndexFailures::of(spec, pods),
            held: Vec::new(),
            active: Vec::new(),
            terminating: Vec::new(),
            ended: Vec::new(),
            untrack: Vec::new(),
            fails_job: None,
            status: JobStatus::default(),
        };
        count_noted(&mut status, pods);
        tally.status = status;
        for pod in pods {
            tally.sort(pod, spec);
        }
        if is_indexed(spec) {
            tally.status.succeeded = count(tally.completed.len());
            tally.status.completed_indexes =
                Some(tally.completed.to_string()).filter(|text| !text.is_empty());
        }
        if spec.backoff_limit_per_index.is_some() {
            tally.status.failed_indexes = Some(tally.given_up.to_string());
        }
        tally
    }

    fn sort(&mut self, pod: &Arc<Pod>, spec: &JobSpec) {
        let leaves = helpers::is_terminating(&pod.metadata);
        if leaves && !helpers::is_finished(pod) && !is_removed(pod) {
            self.terminating.push(pod.clone());
        }
        match end_of(pod, spec) {
            Some(end) if is_tracked(pod) => {
                self.ended.push(pod.clone());
                self.note(pod, end, spec);
            }
            Some(_) if !leaves => self.ended.push(pod.clone()),
            None if !leaves => self.active.push(pod.clone()),
            // Deleted by the Job itself, already recorded, or not finished yet.
            Some(_) | None => {}
        }
    }

    /// Records the result of a tracked pod, and schedules the removal of its finalizer.
    fn note(&mut self, pod: &Arc<Pod>, end: End, spec: &JobSpec) {
        let verdict = policy::judge(spec.pod_failure_policy.as_ref(), pod);
        match end == End::Failed && self.is_tried_again(pod, &verdict, spec) {
            true => self.held.push(pod.clone()),
            false => self.untrack.push(pod.clone()),
        }
        let noted = self.status.uncounted_terminated_pods.get_or_insert_default();
        let uid = helpers::uid(&pod.metadata).to_owned();
        let list = match end {
            End::Succeeded if is_indexed(spec) => {
                let known = spec.completions.unwrap_or(0);
                if let Some(index) = indexes::of(pod).filter(|index| *index < known) {
                    self.completed.insert(index);
                }
                return;
            }
            End::Succeeded => &mut noted.succeeded,
            End::Failed => {
                match verdict {
                    PolicyVerdict::Counts | PolicyVerdict::FailsIndex => {}
                    PolicyVerdict::Ignored => return,
                    PolicyVerdict::FailsJob(message) => {
                        self.fails_job.get_or_insert(message);
                    }
                }
                &mut noted.failed
            }
        };
        let list = list.get_or_insert_default();
        if !list.contains(&uid) {
            list.push(uid);
        }
    }

    /// Whether a failed pod's index is still to be retried. Marks the index as failed after its last allowed failure.
    fn is_tried_again(&mut self, pod: &Pod, verdict: &PolicyVerdict, spec: &JobSpec) -> bool {
        let known = spec.completions.unwrap_or(0);
        let index = indexes::of(pod).filter(|index| *index < known && self.is_open(*index));
        let Some(index) = index.filter(|_| self.tries.is_newest(pod)) else { return false };
        let is_last = match verdict {
            PolicyVerdict::Ignored => false,
            PolicyVerdict::FailsIndex => true,
            PolicyVerdict::Counts | PolicyVerdict::FailsJob(_) => index_failures::is_last(spec, pod),
        };
        if is_last {
            self.given_up.insert(index);
        }
        !is_last
    }

    /// Whether an index has neither succeeded nor failed permanently.
    pub(super) fn is_open(&self, index: i32) -> bool {
        !self.completed.contains(index) && !self.given_up.contains(index)
    }

    /// The open indexes below `count`, in order.
    pub(super) fn open(&self, count: i32) -> impl Iterator<Item = i32> {
        let from = move |mut index: i32| {
            while let Some(last) = self.completed.end_of(index).or_else(|| self.given_up.end_of(index)) {
                index = last + 1;
            }
            (index < count).then_some(index)
        };
        std::iter::successors(from(0), move |index| from(index + 1))
    }

    /// The number of succeeded pods, including those in `uncountedTerminatedPods`.
    pub(super) fn succeeded(&self) -> usize {
        let noted = self.noted().and_then(|noted| noted.succeeded.as_ref()).map_or(0, Vec::len);
        usize::try_from(self.status.succeeded.unwrap_or(0)).unwrap_or(0) + noted
    }

    /// The number of failed pods, including those in `uncountedTerminatedPods`.
    pub(super) fn failed(&self) -> usize {
        let noted = self.noted().and_then(|noted| noted.failed.as_ref()).map_or(0, Vec::len);
        usize::try_from(self.status.failed.unwrap_or(0)).unwrap_or(0) + noted
    }

    fn noted(&self) -> Option<&UncountedTerminatedPods> {
        self.status.uncounted_terminated_pods.as_ref()
    }

    /// True when no finished pod remains to be counted.
    pub(super) fn is_counted(&self) -> bool {
        let none = |list: &Option<Vec<String>>| list.as_ref().is_none_or(|list| list.is_empty());
        self.untrack.is_empty()
            && self.noted().is_none_or(|noted| none(&noted.succeeded) && none(&noted.failed))
    }

    /// Sets the pod counts, assuming `deleted` pods are deleted. New pods count only once observed, since their
    /// creation may be refused.
    pub(super) fn fill(&self, status: &mut JobStatus, deleted: usize) {
        let ready = self.active.iter().filter(|pod| helpers::is_ready(pod)).count();
        status.active = count(self.active.len().saturating_sub(deleted));
        status.ready = Some(i32::try_from(ready).unwrap_or(i32::MAX));
        status.terminating = Some(i32::try_from(self.terminating.len()).unwrap_or(i32::MAX));
        status.uncounted_terminated_pods.get_or_insert_default();
    }
}

fn count(count: usize) -> Option<i32> {
    some_count(i32::try_from(count).unwrap_or(i32::MAX))
}

/// Moves uncounted pods that have lost their finalizer or are gone into the counts.
fn count_noted(status: &mut JobStatus, pods: &[Arc<Pod>]) {
    let Some(noted) = &mut status.uncounted_terminated_pods else { return };
    let is_held =
        |uid: &String| pods.iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid) && is_tracked(pod));
    for (list, total) in
        [(&mut noted.succeeded, &mut status.succeeded), (&mut noted.failed, &mut status.failed)]
    {
        let Some(uids) = list.as_mut() else { continue };
        let before = uids.len();
        uids.retain(is_held);
        let counted = i32::try_from(before - uids.len()).unwrap_or(i32::MAX);
        *total = some_count(total.unwrap_or(0) + counted);
        if uids.is_empty() {
            *list = None;
        }
    }
}

/// How a pod ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Succeeded,
    Failed,
}

/// A terminating pod counts as failed at once, unless the Job replaces only finished pods.
fn end_of(pod: &Pod, spec: &JobSpec) -> Option<End> {
    match helpers::phase(pod) {
        "Succeeded" => Some(End::Succeeded),
        "Failed" => Some(End::Failed),
        _ if is_removed(pod) => Some(End::Failed),
        _ => (helpers::is_terminating(&pod.metadata) && !replaces_only_ended(spec)).then_some(End::Failed),
    }
}

/// True when only our finalizer keeps the pod: no node runs it any more.
fn is_removed(pod: &Pod) -> bool {
    helpers::is_terminating(&pod.metadata) && pod.metadata.deletion_grace_period_seconds.unwrap_or(0) == 0
}

/// True when a terminating pod is not replaced until it has ended.
pub(super) fn replaces_only_ended(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed")
}
