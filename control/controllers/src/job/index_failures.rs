//! Per-index failure counts of an Indexed Job, for `backoffLimitPerIndex`.
//!
//! Each pod's annotations carry the number of earlier failures of its index. To preserve the count, the newest failed
//! pod of an index is kept until it is replaced or no replacement will come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::Pod;

use super::policy::{self, Verdict};
use super::{backoff, indexes, is_tracked};

const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The failure counts of an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Failures {
    /// Those that count against the limit.
    counted: i32,
    /// Those that the failure policy ignores.
    ignored: i32,
}

impl Failures {
    fn before(pod: &Pod) -> Failures {
        let number =
            |name| helpers::annotation(&pod.metadata, name).and_then(|text| text.parse().ok()).unwrap_or(0);
        Failures { counted: number(FAILURES), ignored: number(IGNORED) }
    }

    fn all(self) -> i32 {
        self.counted.saturating_add(self.ignored)
    }
}

/// The newest pod of each index; empty without `backoffLimitPerIndex`.
#[derive(Debug, Default)]
pub(super) struct IndexFailures {
    newest: BTreeMap<i32, Arc<Pod>>,
}

impl IndexFailures {
    /// Finds the newest tracked pod of each index. A pod that the Job has dismissed does not count as an attempt.
    pub(super) fn of(spec: &JobSpec, pods: &[Arc<Pod>]) -> IndexFailures {
        let mut newest: BTreeMap<i32, Arc<Pod>> = BTreeMap::new();
        if spec.backoff_limit_per_index.is_some() {
            for pod in pods.iter().filter(|pod| is_tracked(pod)) {
                let Some(index) = indexes::of(pod) else { continue };
                let is_newer = |known: &Arc<Pod>| Failures::before(known).all() < Failures::before(pod).all();
                if newest.get(&index).is_none_or(is_newer) {
                    newest.insert(index, Arc::clone(pod));
                }
            }
        }
        IndexFailures { newest }
    }

    /// Whether this pod is the only record of its index's failure count.
    pub(super) fn is_newest(&self, pod: &Pod) -> bool {
        let newest = indexes::of(pod).and_then(|index| self.newest.get(&index));
        newest.is_some_and(|newest| newest.metadata.uid == pod.metadata.uid)
    }

    /// The remaining back-off of an index after its last failure.
    pub(super) fn wait(&self, index: i32, now: Timestamp) -> Option<Duration> {
        let last = self.newest.get(&index)?;
        let failures = usize::try_from(Failures::before(last).all()).unwrap_or(0) + 1;
        backoff::wait_after(backoff::ended_at(last, now), failures, now)
    }

    /// Annotates the next pod of an index with the number of earlier failures.
    pub(super) fn annotate_failures(&self, spec: &JobSpec, index: i32, pod: &mut Pod) {
        if spec.backoff_limit_per_index.is_none() {
            return;
        }
        let mut failures = Failures::default();
        if let Some(last) = self.newest.get(&index) {
            failures = Failures::before(last);
            match policy::judge(spec.pod_failure_policy.as_ref(), last) {
                Verdict::Ignored => failures.ignored += 1,
                _ => failures.counted += 1,
            }
        }
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(FAILURES.to_owned(), failures.counted.to_string());
        if failures.ignored > 0 {
            annotations.insert(IGNORED.to_owned(), failures.ignored.to_string());
        }
    }
}

/// Whether this failure exhausts the back-off limit of the pod's index.
pub(super) fn is_last(spec: &JobSpec, pod: &Pod) -> bool {
    spec.backoff_limit_per_index.is_some_and(|limit| Failures::before(pod).counted >= limit)
}
