//! Plans the pods of a DaemonSet: one on each eligible node.
//!
//! Each pod is created for its node and bound by the scheduler. Eligibility is checked first, so that a narrow selector
//! leaves no pending pods. Cordoned nodes and nodes under pressure still get their pods.

pub(crate) mod controller;
mod placement;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::placement::Fit;
use crate::revisions::{self, History, REVISION_LABEL};
use crate::{ownership, pods};

/// Maximum number of pods created or deleted in one pass.
const PODS_PER_PASS: usize = 500;

/// A finished pod is retained until it is this old, so that a node that rejects pods does not cause a tight create
/// loop.
const FINISHED_RETENTION: SignedDuration = SignedDuration::from_secs(15);

/// One write that reconciles the DaemonSet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Makes the set the controller of a matching pod that has none.
    Adopt { pod: Arc<Pod> },
    /// Releases a pod that the selector does not match any more.
    Release { pod: Arc<Pod> },
    /// Updates the revision history.
    Revise(revisions::Change),
    /// Creates pods, each for its node.
    Create { pods: Vec<Pod> },
    /// Deletes pods.
    Delete { pods: Vec<Arc<Pod>> },
}

/// The writes to make now, and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    /// The status to write, when it differs from the stored one.
    pub(crate) status: Option<DaemonSetStatus>,
    /// The status to write only if an action fails; otherwise the next pass writes newer counts.
    pub(crate) if_failed: Option<DaemonSetStatus>,
    pub(crate) again_after: Option<Duration>,
}

/// The inputs to [`plan`] other than the DaemonSet.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// Pods of the namespace that the set controls, and those without controller.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// The revisions that it controls, and those without controller.
    pub(crate) revisions: Vec<Arc<ControllerRevision>>,
    pub(crate) nodes: Vec<Arc<Node>>,
}

/// A node, and the set's pods on it.
#[derive(Debug)]
struct NodePods {
    name: String,
    fit: Fit,
    /// Pods that are not terminating; the one to keep comes first.
    pods: Vec<Arc<Pod>>,
    /// The number of terminating pods.
    leaving: usize,
}

/// Plans the next step for `set`.
pub(crate) fn plan(set: &DaemonSet, observed: Observed, now: Timestamp) -> Plan {
    let Some(spec) = &set.spec else { return Plan::default() };
    let claim = ownership::sort(&set.metadata, &spec.selector, observed.pods);
    if !claim.is_settled() {
        let adopted = claim.adopt.into_iter().map(|pod| Action::Adopt { pod });
        let released = claim.release.into_iter().map(|pod| Action::Release { pod });
        return Plan { actions: adopted.chain(released).collect(), ..Plan::default() };
    }
    let (owned, adoptions) = revisions::sort(&set.metadata, &spec.selector, observed.revisions);
    if !adoptions.is_empty() {
        return Plan { actions: adoptions.into_iter().map(Action::Revise).collect(), ..Plan::default() };
    }
    let is_leaving = helpers::is_terminating(&set.metadata);
    let history = History::of(set, &spec.template, &owned);
    if let Some(change) = history.change.filter(|_| !is_leaving) {
        return Plan { actions: vec![Action::Revise(change)], ..Plan::default() };
    }
    let (sites, unplaceable) = sites(set, spec, &observed.nodes, &claim.owned);
    let (status, again_after) = status::of(set, spec, &sites, &history.hash, now);
    let stays = claim.owned.iter().filter_map(|pod| stay(pod, now));
    let again_after = stays.chain(again_after).min();
    let mut actions = Vec::new();
    if !is_leaving {
        actions = step(set, spec, &sites, unplaceable, &history.hash, now);
        if actions.is_empty() {
            actions = forget(spec, &claim.owned, &history.hash, &owned);
        }
    }
    let mut status = (set.status.as_ref() != Some(&status)).then_some(status);
    let if_failed = status.take_if(|_| !actions.is_empty());
    Plan { actions, status, if_failed, again_after }
}

/// Groups the pods by node. Also returns the unbound pods whose node does not exist.
fn sites(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    nodes: &[Arc<Node>],
    owned: &[Arc<Pod>],
) -> (Vec<NodePods>, Vec<Arc<Pod>>) {
    let mut by_node: BTreeMap<&str, Vec<&Arc<Pod>>> = BTreeMap::new();
    for pod in owned {
        by_node.entry(placement::node_of(pod).unwrap_or_default()).or_default().push(pod);
    }
    let model = placement::new_pod(set, spec, "", "");
    let sites = nodes.iter().map(|node| {
        let name = helpers::name(&node.metadata);
        let here = by_node.remove(name).unwrap_or_default();
        let (leaving, mut staying): (Vec<_>, Vec<_>) =
            here.into_iter().cloned().partition(|pod| helpers::is_terminating(&pod.metadata));
        staying.sort_by_key(|pod| {
            (
                !helpers::is_ready(pod),
                helpers::node_name(pod).is_none(),
                pod.metadata.creation_timestamp.clone(),
            )
        });
        let fit = placement::fit(spec, &model, node);
        NodePods { name: name.to_owned(), fit, pods: staying, leaving: leaving.len() }
    });
    let sites = sites.collect();
    // Pods bound to a deleted node are left to the pod garbage collector.
    let unplaceable = by_node
        .into_values()
        .flatten()
        .filter(|pod| helpers::node_name(pod).is_none() && !helpers::is_terminating(&pod.metadata));
    (sites, unplaceable.cloned().collect())
}

/// Creates missing pods and deletes surplus ones; if there are neither, replaces outdated pods.
fn step(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    sites: &[NodePods],
    unplaceable: Vec<Arc<Pod>>,
    hash: &str,
    now: Timestamp,
) -> Vec<Action> {
    let mut change = rollout::Change { created: Vec::new(), deleted: unplaceable };
    let surges = rollout::surge(spec, sites) > 0;
    for site in sites {
        match site.fit {
            Fit::Eligible => settle(site, hash, surges, now, &mut change),
            // The node gets no new pod, but an existing one may stay.
            Fit::NoNewPods => {}
            Fit::Ineligible => change.deleted.extend(site.pods.iter().cloned()),
        }
    }
    if change.created.is_empty() && change.deleted.is_empty() {
        change = rollout::change(spec, sites, hash, now);
    }
    let mut actions = Vec::new();
    change.deleted.truncate(PODS_PER_PASS);
    if !change.deleted.is_empty() {
        actions.push(Action::Delete { pods: change.deleted });
    }
    let created = change.created.into_iter().take(PODS_PER_PASS);
    let pods: Vec<Pod> = created.map(|node| placement::new_pod(set, spec, &node, hash)).collect();
    if !pods.is_empty() {
        actions.push(Action::Create { pods });
    }
    actions
}

/// How much longer a finished pod is retained; `None` for other pods, and once the time has elapsed.
fn stay(pod: &Pod, now: Timestamp) -> Option<Duration> {
    let created = pod.metadata.creation_timestamp.as_ref().filter(|_| helpers::is_finished(pod))?;
    let age = now.duration_since(created.0).max(SignedDuration::ZERO);
    Duration::try_from(FINISHED_RETENTION - age).ok().filter(|left| !left.is_zero())
}

/// One pod per node: during a rollout with surge one of the old and one of the new version.
fn settle(site: &NodePods, hash: &str, surges: bool, now: Timestamp, change: &mut rollout::Change) {
    let (ended, alive): (Vec<_>, Vec<_>) = site.pods.iter().partition(|pod| helpers::is_finished(pod));
    change.deleted.extend(ended.into_iter().filter(|pod| stay(pod, now).is_none()).cloned());
    if alive.is_empty() {
        // A new pod is created only after the old one is gone.
        if site.leaving == 0 && site.pods.is_empty() {
            change.created.push(site.name.clone());
        }
        return;
    }
    let mut kept = BTreeSet::new();
    for pod in alive {
        let version = surges && helpers::label(&pod.metadata, REVISION_LABEL) == Some(hash);
        if !kept.insert(version) {
            change.deleted.push(pod.clone());
        }
    }
}

/// Deletes unused revisions beyond the history limit.
fn forget(
    spec: &DaemonSetSpec,
    owned: &[Arc<Pod>],
    hash: &str,
    revisions: &[Arc<ControllerRevision>],
) -> Vec<Action> {
    let of_pods = owned.iter().filter_map(|pod| helpers::label(&pod.metadata, REVISION_LABEL));
    let used = of_pods.chain([hash]).collect();
    let surplus = revisions::surplus(revisions, &used, spec.revision_history_limit);
    surplus.into_iter().map(Action::Revise).collect()
}
