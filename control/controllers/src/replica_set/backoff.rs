//! Back-off before replacing a pod that was lost soon after its creation, since its replacement is likely to fail too.
//!
//! Pods that are missing for other reasons are created at once, even during a back-off.

use std::time::Duration;

use isopod_retry::exponential;
use isopod_spec::helpers;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// The loss of an older pod causes no back-off, since such churn is slow enough anyway.
const EARLY_LOSS_AGE: Duration = Duration::from_secs(10);
/// The first delay, short enough to be harmless after a single failure. It doubles each time ...
const WAIT_FIRST: Duration = Duration::from_millis(100);
/// ... up to this limit, so that pods are created soon after the cause is fixed.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The back-off resets if the next loss comes this long after the last delay began.
const RESET_AFTER: SignedDuration = SignedDuration::from_secs(60);

/// True when a pod change is an early loss; `new` is `None` if the pod is gone.
pub(super) fn is_early_loss(set: &ReplicaSet, old: &Pod, new: Option<&Pod>, now: Timestamp) -> bool {
    let created = old.metadata.creation_timestamp.as_ref();
    let is_young = created.is_some_and(|created| helpers::remaining(created, EARLY_LOSS_AGE, now).is_some());
    if !is_young || !helpers::is_active(old) || new.is_some_and(helpers::is_active) {
        return false;
    }
    if new.is_some_and(|new| !helpers::is_terminating(&new.metadata)) {
        return true;
    }
    // A dead node also loses its pods by taint eviction. The replacement is scheduled elsewhere, unless the template
    // names the node.
    let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
    let names_node = template.and_then(|spec| spec.node_name.as_ref()).is_some_and(|node| !node.is_empty());
    let disruption = helpers::pod_condition(new.unwrap_or(old), "DisruptionTarget");
    names_node && disruption.is_some_and(|own| own.reason.as_deref() == Some("DeletionByTaintManager"))
}

/// The back-off state of one set.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    since: Timestamp,
    failures: u32,
    places: usize,
}

impl Backoff {
    /// Records a loss. Losses during a delay share that delay.
    pub(super) fn lose(&mut self, now: Timestamp) {
        if self.holds(now).is_some() {
            self.places += 1;
            return;
        }
        let is_first = now.duration_since(self.since) > RESET_AFTER;
        let failures = if is_first { 1 } else { self.failures.saturating_add(1) };
        *self = Backoff { since: now, failures, places: 1 };
    }

    /// The number of delayed pods, and the remaining delay. Setting the clock back does not extend it beyond the full
    /// delay.
    pub(super) fn holds(&self, now: Timestamp) -> Option<(usize, Duration)> {
        let wait = exponential(WAIT_FIRST, WAIT_MAX, self.failures);
        let left = helpers::remaining(&Time(self.since), wait, now)?;
        (left <= wait).then_some((self.places, left))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn waits_double_up_to_a_bound_and_are_forgotten() {
        let (mut backoff, mut now) = (Backoff::default(), Timestamp::from_second(1000).unwrap());
        for millis in [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000] {
            let wait = Duration::from_millis(millis);
            backoff.lose(now);
            backoff.lose(now);
            assert_eq!(backoff.holds(now), Some((2, wait)));
            now += wait;
            assert_eq!(backoff.holds(now), None);
        }
        now += RESET_AFTER;
        backoff.lose(now);
        assert_eq!(backoff.holds(now), Some((1, WAIT_FIRST)));
        assert_eq!(backoff.holds(now - RESET_AFTER), None);
    }

    #[test]
    fn pods_that_are_deleted_drained_or_on_a_dead_node_are_no_early_loss() {
        let pod = |phase: &str, deleted: Option<&str>| -> Pod {
            let began = Timestamp::UNIX_EPOCH.to_string();
            let metadata = json!({"creationTimestamp": began, "deletionTimestamp": deleted.map(|_| &began)});
            let conditions = json!([{"type": "DisruptionTarget", "status": "True", "reason": deleted}]);
            let status = json!({"phase": phase, "conditions": conditions});
            serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
        };
        let taint = Some("DeletionByTaintManager");
        for (node, age, phase, deleted, expected) in [
            (Value::Null, 1, "Failed", None, true),
            (Value::Null, 10, "Failed", None, false),
            (Value::Null, 1, "Running", None, false),
            (Value::Null, 1, "Running", taint, false),
            (json!("n"), 1, "Running", taint, true),
            (json!("n"), 1, "Failed", Some(""), false),
            (json!("n"), 1, "Running", Some("EvictionByEvictionAPI"), false),
        ] {
            let template = json!({"spec": {"nodeName": node, "containers": []}});
            let set = json!({"metadata": {}, "spec": {"selector": {}, "template": template}});
            let (set, now) = (serde_json::from_value(set).unwrap(), Timestamp::from_second(age).unwrap());
            let found = is_early_loss(&set, &pod("Running", None), Some(&pod(phase, deleted)), now);
            assert_eq!(found, expected, "{node} {age} {phase} {deleted:?}");
        }
    }
}
