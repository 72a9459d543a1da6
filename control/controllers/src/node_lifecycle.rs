//! Detects unresponsive nodes and keeps node taints in line with their conditions.
//!
//! A heartbeat is a Lease renewal or a status update, timed by this member's clock when it is observed, so node clocks
//! do not matter. Heartbeats are infrequent to keep large clusters cheap. A terminated agent is detected sooner,
//! because the member it was connected to marks its Lease (`membership::presence`).
//!
//! Pods are evicted only while another node is alive: if no node sends heartbeats, the control plane is the likelier
//! fault.

pub(crate) mod controller;
pub(super) mod rate;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus, Pod, Taint};

/// Grace periods for nodes that send no heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// Time without a heartbeat after which a node's state is unknown. Nodes renew their Lease several times within it.
    pub grace: Duration,
    /// The grace period for a node that has disconnected and not reconnected; long enough for an agent to restart.
    pub grace_disconnected: Duration,
}

impl Default for Config {
    fn default() -> Self {
        // As Kubernetes: five missed renewals of ten seconds each.
        Config { grace: Duration::from_secs(50), grace_disconnected: Duration::from_secs(2) }
    }
}

const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The value of that taint where [`crate::unresponsive_nodes`] has set it.
pub(crate) const UNRESPONSIVE: &str = "unresponsive";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// Conditions that keep new pods off a node while true, and the taint for each.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];
/// How often a silent node is rechecked while no other node sends heartbeats.
const FALLBACK_RECHECK: Duration = Duration::from_secs(2);
/// Conditions that become `Unknown` when a node is silent.
const REPORTED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// The writes for a node, and when to requeue.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// The status, when the node's state has become unknown.
    pub(crate) status: Option<NodeStatus>,
    /// All taints of the node, when they differ.
    pub(crate) taints: Option<Vec<Taint>>,
    /// Pods of a silent node that are still marked ready; they must not receive traffic.
    pub(crate) unready: Vec<Arc<Pod>>,
    pub(crate) again_after: Option<Duration>,
}

impl Plan {
    /// True when there is nothing to write.
    pub(crate) fn is_met(&self) -> bool {
        self.status.is_none() && self.taints.is_none() && self.unready.is_empty()
    }
}

/// A node's heartbeat state, which is not part of the Node object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heartbeat {
    /// The time until its grace period expires, unless another heartbeat arrives.
    Heard(Duration),
    /// Its grace period has expired.
    Silent(Fallback),
}

/// Whether the pods of a silent node can be moved elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fallback {
    /// Another node is ready and has sent a recent heartbeat.
    Somewhere,
    /// All are silent, or the rate limit holds this node back.
    Nowhere,
}

/// Plans the writes for a node that runs `pods`.
pub(crate) fn plan(node: &Node, heartbeat: Heartbeat, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut status = node.status.clone().unwrap_or_default();
    match heartbeat {
        Heartbeat::Heard(left) => plan.again_after = Some(left),
        Heartbeat::Silent(fallback) => {
            if make_unknown(&mut status, now) {
                plan.status = Some(status.clone());
            }
            plan.unready = pods.iter().filter(|pod| helpers::is_ready(pod)).cloned().collect();
            plan.again_after = (fallback == Fallback::Nowhere).then_some(FALLBACK_RECHECK);
        }
    }
    let taints = taints(node, &status, heartbeat, now);
    let stored = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    plan.taints = (taints != stored).then_some(taints);
    plan
}

/// Makes the reported conditions `Unknown`; true when that changed something.
fn make_unknown(status: &mut NodeStatus, now: Timestamp) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    let mut changed = false;
    for kind in REPORTED {
        let (reason, message) = match conditions.iter().find(|condition| condition.type_ == kind) {
            Some(condition) if condition.status == "Unknown" => continue,
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };
        let last_heartbeat_time = conditions
            .iter()
            .find(|known| known.type_ == kind)
            .and_then(|known| known.last_heartbeat_time.clone());
        let condition = NodeCondition {
            type_: kind.to_owned(),
            status: "Unknown".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time,
            last_transition_time: Some(helpers::stamp(now)),
        };
        match conditions.iter_mut().find(|known| known.type_ == kind) {
            Some(known) => *known = condition,
            None => conditions.push(condition),
        }
        changed = true;
    }
    changed
}

/// The node's desired taints: those derived from its conditions, plus those added by other clients.
fn taints(node: &Node, status: &NodeStatus, heartbeat: Heartbeat, now: Timestamp) -> Vec<Taint> {
    let spec = node.spec.clone().unwrap_or_default();
    let given = spec.taints.as_deref().unwrap_or_default();
    let has = |key: &str, effect: &str| given.iter().any(|taint| taint.key == key && taint.effect == effect);
    let condition = |kind: &str| {
        let known = status.conditions.as_deref().unwrap_or_default();
        known.iter().find(|condition| condition.type_ == kind).map(|condition| condition.status.as_str())
    };
    let mut wanted: Vec<(&str, &str)> = Vec::new();
    match condition("Ready") {
        Some("False") => wanted.extend([(NOT_READY, "NoSchedule"), (NOT_READY, "NoExecute")]),
        Some("Unknown") => {
            wanted.push((UNREACHABLE, "NoSchedule"));
            let begins = heartbeat == Heartbeat::Silent(Fallback::Somewhere);
            if begins || has(UNREACHABLE, "NoExecute") {
                wanted.push((UNREACHABLE, "NoExecute"));
            }
        }
        _ => {}
    }
    let pressures = PRESSURES.iter().filter(|(kind, _)| condition(kind) == Some("True"));
    wanted.extend(pressures.map(|(_, taint)| (*taint, "NoSchedule")));
    if spec.unschedulable == Some(true) {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    let mut taints = given.to_vec();
    taints.retain(|taint| match is_unresponsive(taint) {
        true => condition("Ready") != Some("Unknown"),
        false => !is_ours(taint) || wanted.contains(&(taint.key.as_str(), taint.effect.as_str())),
    });
    for (key, effect) in wanted {
        if !taints.iter().any(|taint| taint.key == key && taint.effect == effect) {
            let time_added = Some(helpers::stamp(now));
            taints.push(Taint { key: key.to_owned(), effect: effect.to_owned(), value: None, time_added });
        }
    }
    taints
}

/// Whether the eviction of a silent node's pods has started.
fn is_evicting(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == UNREACHABLE && taint.effect == "NoExecute")
}

/// Whether a taint keeps new pods off a node that is unresponsive or silent.
pub(crate) fn is_unreachable(taint: &Taint) -> bool {
    taint.key == UNREACHABLE && taint.effect == "NoSchedule"
}

/// Whether the taint marks an unresponsive node whose grace period has not expired.
pub(crate) fn is_unresponsive(taint: &Taint) -> bool {
    is_unreachable(taint) && taint.value.as_deref() == Some(UNRESPONSIVE)
}

/// True for a taint that this controller derives from conditions.
fn is_ours(taint: &Taint) -> bool {
    let key = taint.key.as_str();
    [NOT_READY, UNREACHABLE, UNSCHEDULABLE].contains(&key)
        || PRESSURES.iter().any(|(_, pressure)| *pressure == key)
}
