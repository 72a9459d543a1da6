//! Plans the pods of a ReplicaSet. ReplicationControllers are converted to ReplicaSets first ([`convert`]).

mod backoff;
pub(crate) mod controller;
mod convert;
pub(crate) mod ranking;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use isopod_spec::resource::Resource;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;

use crate::ownership::{self, Claim};
use crate::pods;

/// Maximum number of pods created or deleted in one pass, so that one ReplicaSet does not block the others.
const PODS_PER_PASS: usize = 500;

/// The inputs to [`plan`] other than the ReplicaSet.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// Pods of the namespace that the ReplicaSet controls, and those without controller.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Active pods of sibling ReplicaSets (those with the same owner), this one's included: where they run matters
    /// for the choice of pods to delete.
    pub(crate) siblings: Vec<Arc<Pod>>,
    /// The number of missing pods whose creation is delayed ([`backoff`]).
    pub(crate) held_back: usize,
}

/// One write that reconciles the ReplicaSet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Makes the ReplicaSet the controller of a matching pod that has none.
    Adopt { pod: Arc<Pod> },
    /// Releases a pod that the selector does not match any more.
    Release { pod: Arc<Pod> },
    /// Creates `count` pods from the template.
    Create { count: usize },
    /// Deletes a surplus pod.
    Delete { pod: Arc<Pod> },
}

/// The writes to make now, and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    /// The status to write, when it differs from the stored one.
    pub(crate) status: Option<ReplicaSetStatus>,
    /// The counts to write if an action fails, since the next successful pass may be a long time away.
    pub(crate) if_failed: Option<ReplicaSetStatus>,
    pub(crate) again_after: Option<Duration>,
}

/// Plans the next step for `replica_set`.
pub(crate) fn plan(replica_set: &ReplicaSet, observed: Observed, now: Timestamp) -> Plan {
    let Some(spec) = &replica_set.spec else { return Plan::default() };
    let claim = ownership::sort(&replica_set.metadata, &spec.selector, observed.pods);
    let mut actions = claim_actions(&claim);
    if !helpers::is_terminating(&replica_set.metadata) {
        let active: Vec<_> =
            claim.owned.iter().chain(&claim.adopt).filter(|pod| helpers::is_active(pod)).collect();
        actions.append(&mut resize(
            spec.replicas.unwrap_or(1),
            &active,
            &observed.siblings,
            observed.held_back,
        ));
    }
    let (status, again_after) = status::met(replica_set, &claim.owned, now);
    if !actions.is_empty() {
        // The next pass sees the results of these actions, so the counts are written only once.
        return Plan { actions, status: None, if_failed: Some(status), again_after };
    }
    let status = (replica_set.status.as_ref() != Some(&status)).then_some(status);
    Plan { actions, status, if_failed: None, again_after }
}

fn claim_actions(claim: &Claim<Pod>) -> Vec<Action> {
    let adopted = claim
        .adopt
        .iter()
        .filter(|pod| helpers::is_active(pod))
        .map(|pod| Action::Adopt { pod: pod.clone() });
    let released = claim.release.iter().map(|pod| Action::Release { pod: pod.clone() });
    adopted.chain(released).collect()
}

fn resize(wanted: i32, active: &[&Arc<Pod>], siblings: &[Arc<Pod>], held_back: usize) -> Vec<Action> {
    let wanted = usize::try_from(wanted).unwrap_or(0);
    let due = wanted.saturating_sub(active.len() + held_back);
    if due > 0 {
        return vec![Action::Create { count: due.min(PODS_PER_PASS) }];
    }
    let surplus = active.len().saturating_sub(wanted).min(PODS_PER_PASS);
    if surplus == 0 {
        return Vec::new();
    }
    let mut pods: Vec<Arc<Pod>> = active.iter().map(|pod| (*pod).clone()).collect();
    if surplus < pods.len() {
        ranking::sort_for_deletion(&mut pods, siblings);
    }
    pods.into_iter().take(surplus).map(|pod| Action::Delete { pod }).collect()
}

/// A pod from the ReplicaSet's template for `owner`, which is the ReplicaSet or the ReplicationController it was
/// converted from.
pub(crate) fn new_pod<T: Resource>(replica_set: &ReplicaSet, owner: &T) -> Pod {
    let template = replica_set.spec.as_ref().and_then(|spec| spec.template.clone());
    pods::from_template(template.unwrap_or_default(), owner)
}
