//! Reduces stored pods to the few fields that the dashboard shows, and caches those while it is in use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_raft_store::{Entry, KeyRange, Revision, Snapshot};
use isopod_spec::registry::kind_of;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

/// The cache is freed when it has not been used for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reasons for which a healthy container waits.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum PodState {
    Ready,
    Pending,
    Failing,
    Terminating,
    Completed,
}

#[derive(Debug)]
pub(crate) struct PodSummary {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// Empty until the pod is scheduled.
    pub(crate) node: String,
    pub(crate) state: PodState,
    /// The controller's UID, if it creates replacements on other nodes.
    pub(crate) controller: Option<String>,
    /// The name of the controller, or of its Deployment.
    pub(crate) workload: String,
    pub(crate) created: Revision,
    modified: Revision,
}

#[derive(Default)]
pub(crate) struct PodIndex {
    /// By the store's key.
    cache: HashMap<Vec<u8>, Arc<PodSummary>>,
    used: Option<Instant>,
}

impl PodIndex {
    /// The pods of one namespace or of all, in key order. Only those that changed are decoded.
    pub(crate) fn summaries(&mut self, snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Arc<PodSummary>> {
        self.used = Some(Instant::now());
        let range = KeyRange::prefix(kind_of::<Pod>().prefix(namespace));
        let mut summaries = Vec::new();
        for (key, entry) in snapshot.range(&range) {
            if let Some(known) = self.cache.get(&key[..]).filter(|known| known.modified == entry.modified) {
                summaries.push(Arc::clone(known));
            } else if let Some(summary) = summarize(entry).map(Arc::new) {
                self.cache.insert(key.to_vec(), Arc::clone(&summary));
                summaries.push(summary);
            }
        }
        summaries
    }

    /// Drops deleted pods, or everything if the cache is idle.
    pub(crate) fn prune(&mut self, snapshot: &Snapshot) {
        if self.used.is_some_and(|used| used.elapsed() < IDLE_TIMEOUT) {
            self.cache.retain(|key, _| snapshot.get(key).is_some());
        } else {
            *self = PodIndex::default();
        }
    }
}

/// The fields of a stored pod or node that are read here. Decoding the whole object takes several times as long.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Stored {
    pub(crate) metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    namespace: String,
    pub(crate) name: String,
    deletion_timestamp: Option<String>,
    owner_references: Vec<Owner>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    kind: String,
    name: String,
    uid: String,
    controller: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    node_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    conditions: Vec<Condition>,
    init_container_statuses: Vec<ContainerStatus>,
    container_statuses: Vec<ContainerStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerStatus {
    state: ContainerState,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerState {
    waiting: Option<Detail>,
    terminated: Option<Detail>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Detail {
    reason: String,
    exit_code: i32,
}

impl Stored {
    pub(crate) fn of(entry: &Entry) -> Option<Stored> {
        serde_json::from_slice(&entry.value).ok()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
    }

    /// `podState` in `web/src/objects.ts` makes the same distinctions.
    fn pod_state(&self) -> PodState {
        let is_failing = |ContainerStatus { state }: &ContainerStatus| {
            state.waiting.as_ref().is_some_and(|waiting| !STARTING.contains(&waiting.reason.as_str()))
                || state.terminated.as_ref().is_some_and(|terminated| terminated.exit_code != 0)
        };
        let mut containers =
            self.status.init_container_statuses.iter().chain(&self.status.container_statuses);
        match self.status.phase.as_str() {
            _ if self.metadata.deletion_timestamp.is_some() => PodState::Terminating,
            "Succeeded" => PodState::Completed,
            "Failed" => PodState::Failing,
            _ if self.is_ready() => PodState::Ready,
            _ if containers.any(is_failing) => PodState::Failing,
            _ => PodState::Pending,
        }
    }
}

fn summarize(entry: &Entry) -> Option<PodSummary> {
    let pod = Stored::of(entry)?;
    let owner = pod.metadata.owner_references.iter().find(|owner| owner.controller);
    let workload = owner.map_or("", |owner| match owner.name.rsplit_once('-') {
        Some((deployment, _hash)) if owner.kind == "ReplicaSet" => deployment,
        _ => owner.name.as_str(),
    });
    Some(PodSummary {
        state: pod.pod_state(),
        controller: owner.filter(|owner| owner.kind != "DaemonSet").map(|owner| owner.uid.clone()),
        workload: workload.to_owned(),
        namespace: pod.metadata.namespace,
        name: pod.metadata.name,
        node: pod.spec.node_name,
        created: entry.created,
        modified: entry.modified,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_has_one_of_five_states() {
        let container = |state| json!({ "phase": "Running", "containerStatuses": [{ "state": state }] });
        let ready = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        for (deleted, status, expected) in [
            (None, json!({}), PodState::Pending),
            (None, ready.clone(), PodState::Ready),
            (Some("2026-01-01T00:00:00Z"), ready, PodState::Terminating),
            (None, json!({ "phase": "Succeeded" }), PodState::Completed),
            (None, json!({ "phase": "Failed" }), PodState::Failing),
            (None, container(json!({ "running": {} })), PodState::Pending),
            (None, container(json!({ "waiting": { "reason": "ContainerCreating" } })), PodState::Pending),
            (None, container(json!({ "waiting": { "reason": "ErrImagePull" } })), PodState::Failing),
            (None, container(json!({ "terminated": { "exitCode": 1 } })), PodState::Failing),
        ] {
            let pod = json!({ "metadata": { "deletionTimestamp": deleted }, "status": status });
            assert_eq!(Stored::deserialize(&pod).unwrap().pod_state(), expected, "{pod}");
        }
    }
}
