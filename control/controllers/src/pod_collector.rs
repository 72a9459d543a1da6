//! Pod garbage collection: deletes pods bound to a deleted node, unscheduled terminating pods, replicas ended by a node
//! shutdown, and the oldest finished pods beyond a limit.
//!
//! An unresponsive node may still run its pods, so they keep their names and volumes until an operator deletes the Node
//! or adds the [`OUT_OF_SERVICE`] taint.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::{Change, Delta, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::time::Instant;

use crate::node_lifecycle::controller::has_ready;

/// Grace period for a missing node, which may be registering again.
const MISSING: Duration = Duration::from_secs(40);
/// Maximum number of finished pods, like Kubernetes' `--terminated-pod-gc-threshold`.
const ENDED_MAX: usize = 12_500;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// As in Kubernetes, the taint does not count on a Ready node, which ends its pods itself.
fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE) && !has_ready(node, "True")
}

/// Whether the pod's deletion waits for a node that is out of service.
fn is_stranded(pod: &Pod, view: &View) -> bool {
    let node = || view.nodes.get(&ObjectKey::new("", helpers::node_name(pod)?));
    helpers::is_terminating(&pod.metadata) && node().is_some_and(|node| is_out_of_service(node))
}

/// Whether a node shutdown ended this pod of a ReplicaSet, which replaces such pods but never deletes them.
fn is_shut_down_replica(pod: &Pod) -> bool {
    helpers::is_finished(pod)
        && !helpers::is_terminating(&pod.metadata)
        && pod.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Terminated"))
        && helpers::controller_of(&pod.metadata).is_some_and(|owner| owner.kind == "ReplicaSet")
}

/// The decision about a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Stays,
    /// Its node is missing; the pod is retained for this much longer.
    StaysFor(Duration),
    Goes,
}

/// Decides about a pod. `node_missing` is how long its node has been missing, if it is.
fn judge(pod: &Pod, node_missing: Option<Duration>) -> Verdict {
    if helpers::node_name(pod).is_none() {
        return if helpers::is_terminating(&pod.metadata) { Verdict::Goes } else { Verdict::Stays };
    }
    match node_missing {
        None => Verdict::Stays,
        Some(missing) if missing < MISSING => Verdict::StaysFor(MISSING.saturating_sub(missing)),
        Some(_) => Verdict::Goes,
    }
}

/// The pod garbage collector. Its keys are pods.
#[derive(Debug, Default)]
pub(crate) struct PodCollector {
    /// When this member first found each node missing.
    missing: HashMap<String, Instant>,
    /// The retained finished pods, by creation time.
    ended: BTreeSet<(Option<Timestamp>, ObjectKey)>,
    /// Finished pods over the limit, until their deletion is observed.
    surplus: HashSet<ObjectKey>,
}

impl PodCollector {
    /// Tracks the finished pods; returns the pod that exceeds the limit after this change, if any.
    fn count_ended(&mut self, delta: &Delta<Pod>) -> Option<ObjectKey> {
        let place = |pod: &Option<Arc<Pod>>| {
            let pod = pod
                .as_ref()
                .filter(|pod| helpers::is_finished(pod) && !helpers::is_terminating(&pod.metadata))?;
            Some((pod.metadata.creation_timestamp.as_ref().map(|created| created.0), delta.key.clone()))
        };
        if let Some(old) = place(&delta.old) {
            self.ended.remove(&old);
            self.surplus.remove(&delta.key);
        }
        self.ended.insert(place(&delta.new)?);
        if self.ended.len() <= ENDED_MAX {
            return None;
        }
        let (_, oldest) = self.ended.pop_first()?;
        self.surplus.insert(oldest.clone());
        Some(oldest)
    }
}

impl Controller for PodCollector {
    const NAME: &'static str = "pod-garbage-collector";
    type Plan = Arc<Pod>;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Pod(delta) => {
                if let Some(oldest) = self.count_ended(delta) {
                    wake(oldest);
                }
                let Some(pod) = &delta.new else { return };
                let node = helpers::node_name(pod);
                let is_homeless = node.is_some_and(|node| !view.nodes.contains(&ObjectKey::new("", node)));
                if is_homeless
                    || is_stranded(pod, view)
                    || is_shut_down_replica(pod)
                    || node.is_none() && helpers::is_terminating(&pod.metadata)
                {
                    wake(delta.key.clone());
                }
            }
            Change::Node(delta) => {
                if delta.new.is_some() {
                    self.missing.remove(delta.key.name());
                }
                if delta.new.as_deref().is_none_or(is_out_of_service) {
                    view.pods.by_index(delta.key.name()).for_each(|pod| wake(ObjectKey::of(&pod.metadata)));
                }
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Arc<Pod>> {
        let Some(pod) = view.pods.get(key) else { return Planned::nothing() };
        if self.surplus.contains(key) || is_stranded(pod, view) || is_shut_down_replica(pod) {
            return Planned { plan: Some(pod.clone()), again_after: None };
        }
        let gone = helpers::node_name(pod).filter(|node| !view.nodes.contains(&ObjectKey::new("", node)));
        let missing =
            gone.map(|node| self.missing.entry(node.to_owned()).or_insert_with(Instant::now).elapsed());
        match judge(pod, missing) {
            Verdict::Stays => Planned::nothing(),
            Verdict::StaysFor(wait) => Planned { plan: None, again_after: Some(wait) },
            Verdict::Goes => Planned { plan: Some(pod.clone()), again_after: None },
        }
    }

    async fn apply(context: Context, pod: Arc<Pod>) -> Result<(), Status> {
        let meta = &pod.metadata;
        if helpers::node_name(&pod).is_some() && !helpers::is_finished(&pod) {
            context
                .objects
                .mark_disrupted(&pod, "DeletionByPodGC", "PodGC: node no longer exists or is out of service")
                .await?;
        }
        // No node will confirm that the pod has ended.
        let options = DeleteOptions {
            uid: meta.uid.clone(),
            grace_period_seconds: Some(0),
            ..DeleteOptions::default()
        };
        outcome::settled(
            context.objects.delete::<Pod>(helpers::namespace(meta), helpers::name(meta), &options).await,
        )
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;
    use serde_json::json;

    use super::*;
    use crate::tests::Fixture;

    #[test]
    fn pods_without_a_node_that_could_end_them_go() {
        let seconds = Duration::from_secs;
        for (node, leaving, missing, expected) in [
            (None, false, None, Verdict::Stays),
            (None, true, None, Verdict::Goes),
            (Some("n1"), false, None, Verdict::Stays),
            (Some("n1"), true, None, Verdict::Stays),
            (Some("n1"), false, Some(seconds(10)), Verdict::StaysFor(seconds(30))),
            (Some("n1"), false, Some(seconds(40)), Verdict::Goes),
        ] {
            let mut pod = Pod {
                spec: Some(PodSpec { node_name: node.map(str::to_owned), ..PodSpec::default() }),
                ..Pod::default()
            };
            pod.metadata.deletion_timestamp = leaving.then(|| helpers::stamp(Timestamp::UNIX_EPOCH));
            assert_eq!(judge(&pod, missing), expected, "{node:?} {leaving} {missing:?}");
        }
    }

    #[tokio::test]
    async fn the_oldest_of_too_many_ended_pods_goes() {
        let stage = Fixture::new().await;
        let spec = json!({"containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": {"name": "z", "namespace": "default"}, "spec": spec});
        let mut oldest: Pod = stage.objects.create(serde_json::from_value(pod).unwrap()).await.unwrap();
        let (key, view) = (ObjectKey::of(&oldest.metadata), stage.view().await);
        oldest.status.get_or_insert_default().phase = Some("Failed".into());
        let mut later = oldest.clone();
        later.metadata.creation_timestamp = Some(helpers::stamp(Timestamp::MAX));
        let (later, mut collector) = (Arc::new(later), PodCollector::default());
        let mut change = |name: &str, old: Option<&Arc<Pod>>, new: Option<&Arc<Pod>>| {
            let delta = Delta { key: ObjectKey::new("default", name), old: old.cloned(), new: new.cloned() };
            let mut woken = Vec::new();
            collector.wakes(&Change::Pod(delta), &view, &mut |key| woken.push(key.name().to_owned()));
            (woken, collector.plan(&key, &view, Timestamp::UNIX_EPOCH).plan.is_some())
        };
        change("z", None, Some(&Arc::new(oldest)));
        for number in 1..ENDED_MAX {
            change(&number.to_string(), None, Some(&later));
        }
        change("1", Some(&later), None);
        assert_eq!(change("a", None, Some(&later)), (vec![], false));
        assert_eq!(change("b", None, Some(&later)), (vec!["z".to_owned()], true));
    }
}
