//! Explains why a Deployment that was scaled up from zero serves no requests.

use std::sync::Arc;

use isopod_reconcile::cache::View;
use isopod_spec::helpers;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::node_lifecycle::is_unreachable;
use crate::unresponsive_nodes::is_acknowledged;

/// Maximum number of unreachable nodes named in a message.
const NAMED_MAX: usize = 3;

pub(super) fn reason(deployment: &Deployment, pods: &[&Arc<Pod>], view: &View) -> String {
    if let Some(pod) = pods.first() {
        return format!("pod {} {}", helpers::name(&pod.metadata), pod_state(pod, view));
    }
    let mut conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let failure = conditions.find(|condition| condition.type_ == "ReplicaFailure");
    failure.and_then(|condition| condition.message.clone()).unwrap_or_else(|| "no pod was created".to_owned())
}

fn pod_state(pod: &Pod, view: &View) -> String {
    let is_lost =
        |node: &Node| node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(is_unreachable);
    let mut lost = view.nodes.iter().filter(|(_, node)| is_lost(node)).map(|(key, _)| key.name());
    if let Some(node) = helpers::node_name(pod) {
        if lost.any(|name| name == node) {
            return format!("is on node {node}, which is unreachable");
        }
        if !is_acknowledged(pod) {
            return format!(
                "has not been acknowledged by node {node}; check that the node runs and reaches the API"
            );
        }
    }
    if helpers::is_ready(pod) {
        return "is ready but accepts no connection; check the Service's targetPort and traffic policy"
            .to_owned();
    }
    if let Some(unscheduled) = helpers::pod_condition(pod, "PodScheduled").filter(|own| own.status == "False")
    {
        let lost: String = lost.take(NAMED_MAX).map(|name| format!(" Node {name} is unreachable.")).collect();
        return format!("cannot be scheduled: {}{lost}", unscheduled.message.as_deref().unwrap_or_default());
    }
    let lists =
        pod.status.iter().flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    match lists.flatten().flatten().find_map(|container| container.state.as_ref()?.waiting.as_ref()) {
        Some(waiting) => {
            let parts: Vec<_> =
                [&waiting.reason, &waiting.message].into_iter().flatten().map(String::as_str).collect();
            format!("is waiting: {}", parts.join(": "))
        }
        None => format!("is {} and not ready; check its log and its readiness probe", helpers::phase(pod)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_reason_names_what_holds_the_pod_back() {
        let waiting = json!({"waiting": {"reason": "ErrImagePull", "message": "not found"}});
        let container = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": waiting});
        let unscheduled = json!({"type": "PodScheduled", "status": "False", "message": "0/1 nodes"});
        for (status, expected) in [
            (json!({"containerStatuses": [container]}), "pod p is waiting: ErrImagePull: not found"),
            (json!({"conditions": [unscheduled]}), "pod p cannot be scheduled: 0/1 nodes"),
            (
                json!({"conditions": [{"type": "Ready", "status": "True"}]}),
                "pod p is ready but accepts no connection",
            ),
            (json!({"phase": "Running"}), "pod p is Running and not ready"),
        ] {
            let pod = Arc::new(
                serde_json::from_value(json!({"metadata": {"name": "p"}, "status": status})).unwrap(),
            );
            let reason = reason(&Deployment::default(), &[&pod], &View::default());
            assert!(reason.starts_with(expected), "{reason}");
        }
        assert_eq!(reason(&Deployment::default(), &[], &View::default()), "no pod was created");
    }

    #[test]
    fn the_reason_names_a_node_that_does_not_take_the_pod() {
        let taint = json!({"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"});
        let node = serde_json::from_value(json!({"metadata": {"name": "lost"}, "spec": {"taints": [taint]}}));
        let mut view = View::default();
        view.nodes.set(&isopod_reconcile::cache::ObjectKey::new("", "lost"), Some(Arc::new(node.unwrap())));
        let unscheduled = json!({"type": "PodScheduled", "status": "False", "message": "0/1 nodes."});
        for (node, expected) in [
            (Some("lost"), "pod p is on node lost, which is unreachable"),
            (Some("slow"), "pod p has not been acknowledged by node slow"),
            (None, "pod p cannot be scheduled: 0/1 nodes. Node lost is unreachable."),
        ] {
            let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": node, "containers": []},
                "status": {"conditions": [unscheduled]}});
            let reason =
                reason(&Deployment::default(), &[&Arc::new(serde_json::from_value(pod).unwrap())], &view);
            assert!(reason.starts_with(expected), "{reason}");
        }
    }
}
