//! The node lifecycle controller: tracks heartbeats and applies plans.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_cluster::membership::presence;
use isopod_reconcile::cache::{Change, Delta, ObjectKey, View};
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeStatus, ObjectReference, Pod};
use tokio::time::Instant;

use super::rate::EvictionRates;
use super::{Config, Fallback, Heartbeat, Plan, is_evicting, plan};

/// The namespace of the Leases that nodes renew.
pub(crate) const LEASES: &str = "kube-node-lease";

/// Reason of the events about a silent node.
const NOT_READY: &str = "NodeNotReady";

/// Every node is requeued at this interval even without changes, so that a member can detect its own stalls.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A gap this long between passes means that this member was stalled (stopped or starved), so heartbeats missed
/// meanwhile say nothing about the nodes.
const STALL_THRESHOLD: Duration = Duration::from_secs(15);
/// A node with a heartbeat within this time may take over pods; its Lease is renewed twice in this time.
const RECENT_HEARTBEAT: Duration = Duration::from_secs(20);
/// The minimum grace period for a node that disconnected before this member became leader. It could not reconnect
/// without a leader, and may be restarting in the same process as a member.
const AFTER_ELECTION: Duration = Duration::from_secs(15);

/// Monitors node heartbeats.
#[derive(Debug)]
pub(crate) struct NodeLifecycle {
    config: Config,
    rates: EvictionRates,
    /// When the eviction of each node that is still silent was allowed.
    evicting: HashMap<ObjectKey, Instant>,
    /// The last observation of each node.
    heard: HashMap<ObjectKey, LastSeen>,
    /// The last count of healthy nodes, and its time.
    healthy: Option<(Instant, usize)>,
    /// When this controller was last active.
    worked: Instant,
    /// Nodes whose registration Event has not been recorded yet.
    new: HashSet<ObjectKey>,
}

/// The last observation of a node.
#[derive(Debug, Clone, Copy)]
enum LastSeen {
    /// It sent a heartbeat.
    Alive(Instant),
    /// Its connection ended.
    Disconnected(Instant),
    /// Its connection had already ended when this member became the leader.
    FoundDisconnected(Instant),
}

impl LastSeen {
    fn at(self) -> Instant {
        match self {
            LastSeen::Alive(at) | LastSeen::Disconnected(at) | LastSeen::FoundDisconnected(at) => at,
        }
    }

    fn now(self) -> LastSeen {
        match self {
            LastSeen::Alive(_) => LastSeen::Alive(Instant::now()),
            LastSeen::Disconnected(_) | LastSeen::FoundDisconnected(_) => {
                LastSeen::FoundDisconnected(Instant::now())
            }
        }
    }
}

/// A plan, and the node it was made for.
#[derive(Debug)]
pub(crate) struct Job {
    node: Arc<Node>,
    plan: Plan,
    is_new: bool,
}

impl NodeLifecycle {
    pub(crate) fn new(config: Config, rates: EvictionRates) -> Self {
        NodeLifecycle {
            config,
            rates,
            evicting: HashMap::new(),
            heard: HashMap::new(),
            healthy: None,
            worked: Instant::now(),
            new: HashSet::new(),
        }
    }

    /// Restarts all grace periods if this member was stalled and could not observe heartbeats.
    fn detect_stall(&mut self) {
        let paused = self.worked.elapsed();
        self.worked = Instant::now();
        if paused >= STALL_THRESHOLD && !self.heard.is_empty() {
            tracing::warn!(?paused, "this member was stalled; restarting the grace period of all nodes");
            self.heard.values_mut().for_each(|sign| *sign = sign.now());
        }
    }

    fn observe_node(&mut self, delta: &Delta<Node>) {
        match (&delta.old, &delta.new) {
            (_, None) => {
                self.heard.remove(&delta.key);
                self.evicting.remove(&delta.key);
            }
            // Its Lease may have been seen before.
            (None, Some(_)) => {
                self.heard.entry(delta.key.clone()).or_insert_with(|| LastSeen::Alive(Instant::now()));
            }
            (Some(old), Some(new)) if last_heartbeat(old) == last_heartbeat(new) => {}
            _ => drop(self.heard.insert(delta.key.clone(), LastSeen::Alive(Instant::now()))),
        }
    }

    fn heartbeat(&mut self, key: &ObjectKey, view: &View) -> Heartbeat {
        let sign = *self.heard.entry(key.clone()).or_insert_with(|| LastSeen::Alive(Instant::now()));
        let grace = match sign {
            LastSeen::Alive(_) => self.config.grace,
            LastSeen::Disconnected(_) => self.config.grace_disconnected,
            LastSeen::FoundDisconnected(_) => self.config.grace_disconnected.max(AFTER_ELECTION),
        };
        let left = grace.saturating_sub(sign.at().elapsed());
        if !left.is_zero() {
            self.evicting.remove(key);
            return Heartbeat::Heard(left);
        }
        Heartbeat::Silent(if self.may_evict(key, view) { Fallback::Somewhere } else { Fallback::Nowhere })
    }

    /// Whether a silent node's pods may be evicted now. The permission persists, so that a failed write can be retried.
    fn may_evict(&mut self, key: &ObjectKey, view: &View) -> bool {
        if self.evicting.contains_key(key) || view.nodes.get(key).is_some_and(|node| is_evicting(node)) {
            return true;
        }
        let healthy = self.count_healthy(view);
        let since_last = self.evicting.values().max().map(Instant::elapsed);
        let is_allowed = self.rates.allow(since_last, healthy, view.nodes.len());
        if is_allowed {
            self.evicting.insert(key.clone(), Instant::now());
        }
        is_allowed
    }

    /// Counts the nodes that can take over pods. It is called for every silent node, so the count is cached in
    /// proportion to its cost: 100 ms with 5,000 nodes, and not at all with fewer than 50.
    fn count_healthy(&mut self, view: &View) -> usize {
        let valid = Duration::from_millis(view.nodes.len() as u64 / 50);
        if let Some((_, count)) = self.healthy.filter(|(at, _)| at.elapsed() < valid) {
            return count.min(view.nodes.len());
        }
        let count = view.nodes.iter().filter(|(key, node)| self.is_healthy(key, node)).count();
        self.healthy = Some((Instant::now(), count));
        count
    }

    fn is_healthy(&self, key: &ObjectKey, node: &Node) -> bool {
        let lately = RECENT_HEARTBEAT.min(self.config.grace);
        let is_heard = matches!(self.heard.get(key), Some(LastSeen::Alive(at)) if at.elapsed() < lately);
        is_heard && has_ready(node, "True")
    }
}

impl Controller for NodeLifecycle {
    const NAME: &'static str = "node-controller";
    type Plan = Job;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        self.detect_stall();
        match change {
            Change::Node(delta) => {
                self.observe_node(delta);
                match (&delta.old, &delta.new) {
                    (None, Some(_)) => drop(self.new.insert(delta.key.clone())),
                    (_, None) => drop(self.new.remove(&delta.key)),
                    _ => {}
                }
                wake(delta.key.clone());
            }
            Change::Lease(delta) if delta.key.namespace() == LEASES && delta.new.is_some() => {
                let key = ObjectKey::new("", delta.key.name());
                let is_over = delta.new.as_ref().is_some_and(|lease| presence::is_over(&lease.metadata));
                let was_given_up = view.nodes.get(&key).is_some_and(|node| has_ready(node, "Unknown"));
                let sign = match (is_over, &delta.old) {
                    (false, _) => LastSeen::Alive,
                    (true, Some(_)) => LastSeen::Disconnected,
                    (true, None) => LastSeen::FoundDisconnected,
                };
                self.heard.insert(key.clone(), sign(Instant::now()));
                // A Lease renewal by a healthy node is the most frequent write of all, and needs no plan.
                if is_over || was_given_up {
                    wake(key);
                }
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Job> {
        self.detect_stall();
        let Some(node) = view.nodes.get(key) else { return Planned::nothing() };
        let heartbeat = self.heartbeat(key, view);
        let pods: Vec<Arc<Pod>> = match heartbeat {
            Heartbeat::Heard(_) => Vec::new(),
            Heartbeat::Silent(_) => view.pods.by_index(key.name()).cloned().collect(),
        };
        let plan = plan(node, heartbeat, &pods, now);
        let again_after =
            Some(plan.again_after.map_or(RECHECK_INTERVAL, |after| after.min(RECHECK_INTERVAL)));
        let is_new = self.new.remove(key);
        let plan = (is_new || !plan.is_met()).then(|| Job { node: node.clone(), plan, is_new });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, Job { node, plan, is_new }: Job) -> Result<(), Status> {
        let mut node = (*node).clone();
        if is_new {
            let name = helpers::name(&node.metadata);
            let message = format!("Node {name} event: Registered Node {name} in Controller");
            record_event(&context, reference(&node), Level::Normal, "RegisteredNode", message);
        }
        if let Some(taints) = plan.taints {
            node.spec.get_or_insert_default().taints = Some(taints).filter(|taints| !taints.is_empty());
            let status = node.status.take();
            node = Node { status, ..context.objects.update(&node).await? };
        }
        if let Some(status) = plan.status {
            mark_not_ready(&context, &mut node, status).await?;
        }
        for pod in plan.unready {
            match make_unready(&context, &pod).await {
                Err(status) if outcome::is_gone(&status) => {}
                // On a conflict, retry: the changed pod's readiness must be checked again.
                made => made?,
            }
        }
        Ok(())
    }
}

/// When the node itself last reported its state.
fn last_heartbeat(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_deref()?;
    conditions.iter().filter_map(|condition| condition.last_heartbeat_time.as_ref()).map(|time| time.0).max()
}

/// Whether the node's condition `Ready` has this status.
pub(crate) fn has_ready(node: &Node, status: &str) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == status)
}

async fn mark_not_ready(context: &Context, node: &mut Node, status: NodeStatus) -> Result<(), Status> {
    node.status = Some(status);
    *node = context.objects.update_status(node).await?;
    let name = helpers::name(&node.metadata);
    tracing::warn!(node = name, "node stopped sending heartbeats");
    let message = format!("Node {name} status is now: NodeNotReady");
    record_event(context, reference(node), Level::Warning, NOT_READY, message);
    Ok(())
}

async fn make_unready(context: &Context, pod: &Arc<Pod>) -> Result<(), Status> {
    let mut pod = (**pod).clone();
    let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
    for ready in conditions.iter_mut().filter(|condition| condition.type_ == "Ready") {
        ready.status = "False".to_owned();
        ready.last_transition_time = Some(helpers::stamp(Timestamp::now()));
    }
    context.objects.update_status(&pod).await?;
    record_event(context, reference(&pod), Level::Warning, NOT_READY, "Node is not ready".to_owned());
    Ok(())
}

fn record_event(
    context: &Context,
    about: ObjectReference,
    level: Level,
    reason: &'static str,
    message: String,
) {
    let component = NodeLifecycle::NAME;
    context.recorder.record(Occurrence { component, about, level, reason, message });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::Fixture;

    #[tokio::test(start_paused = true)]
    async fn healthy_nodes_are_not_counted_for_every_silent_one_in_a_large_cluster() {
        let node = json!({"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let node: Arc<Node> = Arc::new(serde_json::from_value(node).unwrap());
        for (nodes, expected) in [(3, 0), (500, 500)] {
            let mut controller = NodeLifecycle::new(Config::default(), EvictionRates::default());
            let mut view = View::default();
            for key in (0..nodes).map(|number| ObjectKey::new("", &number.to_string())) {
                view.nodes.set(&key, Some(node.clone()));
                controller.heard.insert(key, LastSeen::Alive(Instant::now()));
            }
            assert_eq!(controller.count_healthy(&view), nodes);
            controller.heard.clear();
            assert_eq!(controller.count_healthy(&view), expected);
            tokio::time::advance(Duration::from_millis(10)).await;
            assert_eq!(controller.count_healthy(&view), 0);
        }
    }

    #[tokio::test]
    async fn a_new_leader_gives_a_disconnected_node_time_to_restart() {
        let view = Fixture::new().await.view().await;
        let lease = json!({"metadata": {"annotations": {"isopod.dev/connection": "over"}}});
        let lease = Some(Arc::new(serde_json::from_value(lease).unwrap()));
        for (old, is_silent) in [(None, false), (Some(Arc::default()), true)] {
            let config = Config { grace_disconnected: Duration::ZERO, ..Config::default() };
            let mut controller = NodeLifecycle::new(config, EvictionRates::default());
            let delta = Delta { key: ObjectKey::new(LEASES, "n"), old, new: lease.clone() };
            controller.wakes(&Change::Lease(delta), &view, &mut drop);
            let heartbeat = controller.heartbeat(&ObjectKey::new("", "n"), &view);
            assert_eq!(matches!(heartbeat, Heartbeat::Silent(_)), is_silent);
        }
    }
}
