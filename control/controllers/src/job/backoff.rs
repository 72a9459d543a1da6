//! Back-off after a Job's pods fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_retry::exponential;
use isopod_spec::helpers;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// The delay after the first failure; it doubles with each further one.
const FIRST: Duration = Duration::from_secs(10);
const LONGEST: Duration = Duration::from_secs(600);
/// The number of failures at which the delay reaches its maximum.
const FAILURES_MAX: usize = 7;

/// A Job's failures since its last success, including ignored ones. Stored between plans, because pods may be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Streak {
    last_success: Option<Timestamp>,
    /// When the last pods failed, by uid.
    failures: BTreeMap<String, Timestamp>,
}

impl Streak {
    /// The streak updated with these finished pods. Pods that are already recorded change nothing.
    pub(super) fn with(&self, ended: &[Arc<Pod>], now: Timestamp) -> Streak {
        let Streak { mut last_success, mut failures } = self.clone();
        for pod in ended {
            let time = ended_at(pod, now);
            if helpers::phase(pod) == "Succeeded" {
                last_success = last_success.max(Some(time));
            } else {
                failures.entry(helpers::uid(&pod.metadata).to_owned()).or_insert(time);
            }
        }
        let mut since: Vec<_> = failures.into_iter().filter(|(_, time)| Some(*time) > last_success).collect();
        since.sort_by_key(|(_, time)| *time);
        Streak { last_success, failures: since.into_iter().rev().take(FAILURES_MAX).collect() }
    }

    /// The remaining back-off.
    pub(super) fn wait(&self, now: Timestamp) -> Option<Duration> {
        wait_after(*self.failures.values().max()?, self.failures.len(), now)
    }
}

/// The remaining back-off after `failures` failures, the last of them at `last`.
pub(super) fn wait_after(last: Timestamp, failures: usize, now: Timestamp) -> Option<Duration> {
    let failures = u32::try_from(failures.max(1)).unwrap_or(u32::MAX);
    helpers::remaining(&Time(last), exponential(FIRST, LONGEST, failures), now)
}

/// When a pod ended: when its last container terminated, or else when its deletion was requested.
pub(super) fn ended_at(pod: &Pod, now: Timestamp) -> Timestamp {
    let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let finished = containers.filter_map(|own| own.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let deleted_at = pod.metadata.deletion_timestamp.as_ref().map(|deadline| {
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        deadline.0 - SignedDuration::from_secs(grace)
    });
    let created = pod.metadata.creation_timestamp.as_ref().map(|created| created.0);
    finished.map(|time| time.0).max().or(deleted_at).or(created).unwrap_or(now)
}
