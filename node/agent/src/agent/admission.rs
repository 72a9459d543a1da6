//! Checks whether a pod that sets `nodeName` itself fits on the node.
//!
//! Pods that a scheduler bound, or that have started, are only counted. The others wait for a read of the Node that
//! began after they arrived, so none is judged by stale labels, taints or capacity. One read serves all waiting pods.
//! If the check is inconclusive, the pod is admitted.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_node_pod::state::{Cause, Failure, spec};
use isopod_spec::quantity::Amount;
use isopod_spec::scheduling::resources::{Request, Resources};
use isopod_spec::scheduling::{affinity, taints};
use k8s_openapi::api::core::v1::{Node, PodSpec};
use kube::Api;

use super::entry::{Entry, Uid};
use super::{Agent, Outcome};
use crate::health;

/// Timeout for reading the Node.
const NODE_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Same wording as the kubelet.
const OTHER_OS: &str = "Failed to admit pod as the OS field doesn't match node OS";
const NOT_SELECTED: &str = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
const NOT_TOLERATED: &str =
    "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";

/// A pod's admission state.
#[derive(Debug, PartialEq)]
pub(super) enum AdmissionState {
    /// Not checked yet; nothing has been started.
    Waits,
    /// Admitted and counted with these requests.
    Takes(Resources),
    /// Rejected, terminating or terminated.
    Out,
}

/// The total requests of admitted pods, and the pods that await admission.
#[derive(Default)]
pub(super) struct Admission {
    pods: i128,
    used: Resources,
    /// Pods for which no read of the Node has started yet.
    waiting: Vec<Uid>,
    is_reading: bool,
}

impl Admission {
    /// Counts a newly seen pod, or queues it for admission.
    pub(super) fn receive(&mut self, uid: &Uid, entry: &mut Entry) {
        if is_over(entry) {
            return;
        }
        let mut conditions = entry.written.conditions.iter().flatten();
        let was_bound = conditions.any(|own| own.type_ == "PodScheduled" && own.status == "True");
        if was_bound || entry.written.start_time.is_some() {
            entry.admission_state = self.take(Request::of(&entry.state.pod).stated);
        } else {
            entry.admission_state = AdmissionState::Waits;
            self.waiting.push(uid.clone());
        }
    }

    fn take(&mut self, asked: Resources) -> AdmissionState {
        self.pods += 1;
        self.used.add(&asked);
        AdmissionState::Takes(asked)
    }

    /// Releases a pod's resources as soon as it is terminating, because its replacement may arrive before it has
    /// stopped.
    pub(super) fn release_if_over(&mut self, entry: &mut Entry) {
        if is_over(entry)
            && let AdmissionState::Takes(share) =
                std::mem::replace(&mut entry.admission_state, AdmissionState::Out)
        {
            self.pods -= 1;
            self.used.subtract(&share);
        }
    }

    /// Counts a pod with its new requests if they fit into `capacity`. Otherwise returns the reason and the message
    /// for the `PodResizePending` condition.
    pub(super) fn resize(
        &mut self,
        admission_state: &mut AdmissionState,
        new: Resources,
        capacity: &BTreeMap<String, i64>,
    ) -> Option<(&'static str, String)> {
        let AdmissionState::Takes(old) = admission_state else { return None };
        for (name, new, old, used) in [
            ("cpu", new.cpu_milli, old.cpu_milli, self.used.cpu_milli),
            ("memory", new.memory_bytes, old.memory_bytes, self.used.memory_bytes),
        ] {
            let Some(all) = capacity.get(name).map(|all| i128::from(*all)).filter(|_| new > old) else {
                continue;
            };
            let used = used - old;
            if new > all {
                let message =
                    format!("Node didn't have enough capacity: {name}, requested: {new}, capacity: {all}");
                return Some(("Infeasible", message));
            } else if new + used > all {
                let amounts = format!("requested: {new}, used: {used}, capacity: {all}");
                return Some(("Deferred", format!("Node didn't have enough resource: {name}, {amounts}")));
            }
        }
        self.used.subtract(old);
        self.used.add(&new);
        *old = new;
        None
    }

    /// Returns the reason to reject the pod, if any.
    fn rejection(&self, spec: &PodSpec, asked: &Resources, node: &Node) -> Option<(Cause, String)> {
        let tolerations = spec.tolerations.as_deref().unwrap_or_default();
        let mut all = node.spec.iter().flat_map(|own| own.taints.iter().flatten());
        if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
            Some((Cause::PodOsNotSupported, OTHER_OS.to_owned()))
        } else if !affinity::selects(spec, node) {
            Some((Cause::NodeAffinity, NOT_SELECTED.to_owned()))
        } else if all.any(|taint| taint.effect == "NoExecute" && !taints::is_tolerated(taint, tolerations)) {
            Some((Cause::TaintToleration, NOT_TOLERATED.to_owned()))
        } else if health::is_critical(spec) {
            // The kubelet also admits critical pods, preempting others.
            None
        } else {
            self.shortage(asked, node)
        }
    }

    /// Finds a resource that is insufficient. Resources that the node does not list are unlimited.
    fn shortage(&self, asked: &Resources, node: &Node) -> Option<(Cause, String)> {
        let listed = node.status.as_ref()?.allocatable.as_ref()?;
        let (all, used) = (Resources::of(Some(listed)), &self.used);
        let pods = listed.get("pods").and_then(|pods| Amount::parse(&pods.0).ok()).map_or(0, Amount::value);
        let (cause, name, asked, used, all) = [
            (Cause::OutOfPods, "pods", 1, self.pods, pods.into()),
            (Cause::OutOfCpu, "cpu", asked.cpu_milli, used.cpu_milli, all.cpu_milli),
            (Cause::OutOfMemory, "memory", asked.memory_bytes, used.memory_bytes, all.memory_bytes),
            (
                Cause::OutOfStorage,
                "ephemeral-storage",
                asked.storage_bytes,
                used.storage_bytes,
                all.storage_bytes,
            ),
        ]
        .into_iter()
        .find(|&(_, name, asked, used, all)| listed.contains_key(name) && asked > 0 && asked + used > all)?;
        let amounts = format!("requested: {asked}, used: {used}, capacity: {all}");
        Some((cause, format!("Node didn't have enough resource: {name}, {amounts}")))
    }
}

fn is_over(entry: &Entry) -> bool {
    entry.state.is_ending() || entry.has_final_phase()
}

impl Agent {
    /// Reads the Node for the waiting pods. Deferred during a list, since only a complete list shows which pods still
    /// exist.
    pub(super) fn read_node(&mut self) {
        if self.admission.waiting.is_empty() || self.admission.is_reading || self.listing.is_some() {
            return;
        }
        self.admission.is_reading = true;
        let mut pods = std::mem::take(&mut self.admission.waiting);
        // A list is sorted by name, but older pods go first.
        pods.sort_by_cached_key(|uid| self.pods.get_mut(uid)?.state.pod.metadata.creation_timestamp.clone());
        let (api, name) = (Api::<Node>::all(self.client.clone()), self.node_name.clone());
        self.tasks.spawn(async move {
            let node =
                tokio::time::timeout(NODE_READ_TIMEOUT, api.get(&name)).await.ok().and_then(Result::ok);
            if node.is_none() {
                tracing::warn!("failed to read the Node; admitting pending pods without checks");
            }
            Outcome::NodeRead(pods, node.map(Box::new))
        });
    }

    /// Admits or rejects each of the pods.
    pub(super) fn admit(&mut self, pods: &[Uid], node: Option<&Node>) {
        self.admission.is_reading = false;
        for uid in pods {
            let Some(entry) =
                self.pods.get_mut(uid).filter(|entry| entry.admission_state == AdmissionState::Waits)
            else {
                continue;
            };
            let asked = Request::of(&entry.state.pod).stated;
            match node.and_then(|node| self.admission.rejection(spec(&entry.state.pod), &asked, node)) {
                Some((cause, why)) => {
                    entry.admission_state = AdmissionState::Out;
                    self.fail(
                        uid,
                        Failure { cause, message: format!("Pod was rejected: {why}"), grace: None },
                    );
                }
                None => entry.admission_state = self.admission.take(asked),
            }
            self.mark(uid);
        }
    }
}
