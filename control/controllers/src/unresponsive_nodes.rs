//! Keeps new pods away from a node that stops responding, long before its grace period ends, and replaces the pods that
//! were woken there.
//!
//! The leader probes the nodes, and gives one that fails a `NoSchedule` taint. A wrong verdict is cheap: it evicts nothing,
//! and the node's next response or write lifts it. The taint has the key of the node controller's, so that a leader of an
//! earlier release removes it.

mod health;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use http::HeaderMap;
use isopod_cluster::membership::presence;
use isopod_reconcile::cache::{Batch, Change, Delta, ObjectKey, View};
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::Context;
use isopod_spec::apps::scale_to_zero::settings;
use isopod_spec::helpers;
use isopod_spec::node::LINK_PORT_ANNOTATION;
use isopod_spec::scheduling::taints::is_tolerated;
use isopod_storage::objects::DeleteOptions;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use self::health::{Health, Suspicion};
use crate::node_lifecycle::controller::{LEASES, has_ready};
use crate::node_lifecycle::{UNREACHABLE, UNRESPONSIVE, is_unreachable, is_unresponsive};

/// The controller's name in logs and events.
pub(crate) const NAME: &str = "unresponsive-node-controller";

const TICK: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between routine probes of a node. In a large cluster it is `PERIOD_PER_NODE` times the number of nodes.
const PERIOD_MIN: Duration = Duration::from_secs(2);
const PERIOD_PER_NODE: Duration = Duration::from_millis(50);
/// No routine probe starts while this many are running.
const PROBES_MAX: usize = 64;
/// Maximum number of concurrent writes of nodes, and of pods.
const WRITES_MAX: usize = 256;

struct Controller {
    context: Context,
    view: Arc<View>,
    nodes: HashMap<ObjectKey, Health>,
    probes: JoinSet<(ObjectKey, bool)>,
    /// At most one task.
    writing: JoinSet<()>,
}

/// Runs until the batch channel closes.
pub(crate) async fn run(context: Context, mut batches: mpsc::Receiver<Arc<Batch>>) {
    let (probes, writing) = (JoinSet::new(), JoinSet::new());
    let mut controller = Controller { context, view: Arc::default(), nodes: HashMap::new(), probes, writing };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Cancel-safe: the channel, the sets and the interval lose nothing when a branch is cancelled.
        tokio::select! {
            batch = batches.recv() => match batch {
                Some(batch) => controller.observe(&batch),
                None => return,
            },
            Some(probe) = controller.probes.join_next() => match probe {
                Ok((key, has_responded)) => controller.probed(&key, has_responded),
                // The leader restarts all controllers.
                Err(error) => return tracing::error!(%error, "a probe of a node panicked"),
            },
            Some(_) = controller.writing.join_next() => ticks.reset(),
            _ = ticks.tick(), if controller.has_work() => controller.step(Instant::now()),
        }
    }
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

fn taint() -> Taint {
    let (key, value, effect) =
        (UNREACHABLE.to_owned(), Some(UNRESPONSIVE.to_owned()), "NoSchedule".to_owned());
    Taint { key, value, effect, time_added: Some(helpers::stamp(Timestamp::now())) }
}

/// Whether its node has written a status.
pub(crate) fn is_acknowledged(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

fn owner(meta: &ObjectMeta) -> Option<ObjectKey> {
    let reference = meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))?;
    Some(ObjectKey::new(helpers::namespace(meta), &reference.name))
}

/// The Deployment of a pod, if it scales to zero and a replacement would avoid a tainted node.
fn woken_by<'a>(pod: &Pod, view: &'a View) -> Option<&'a Arc<Deployment>> {
    let set = view.replica_sets.get(&owner(&pod.metadata)?)?;
    let deployment = view.deployments.get(&owner(&set.metadata)?)?;
    settings(&deployment.metadata)?;
    let names_node = set.spec.as_ref()?.template.as_ref()?.spec.as_ref()?.node_name.as_ref();
    let tolerations = pod.spec.as_ref()?.tolerations.as_deref().unwrap_or_default();
    let tolerates =
        [taint(), Taint { value: None, ..taint() }].iter().any(|own| is_tolerated(own, tolerations));
    (names_node.is_none_or(String::is_empty) && !tolerates).then_some(deployment)
}

impl Controller {
    /// The only node of a cluster gets no taint, but may have one left.
    fn has_work(&self) -> bool {
        self.view.nodes.len() > 1 || self.view.nodes.iter().any(|(_, node)| taints(node).any(is_unresponsive))
    }

    fn observe(&mut self, batch: &Batch) {
        self.view = Arc::clone(&batch.view);
        let now = Instant::now();
        // Nodes first: a batch with the whole state may list pods before their nodes.
        for change in &batch.changes {
            if let Change::Node(delta) = change {
                self.node_changed(delta, now);
            }
        }
        for change in &batch.changes {
            match change {
                Change::Pod(delta) => self.pod_changed(delta, now),
                Change::Lease(Delta { key, old, new: Some(new) }) if key.namespace() == LEASES => {
                    let Some(health) = self.nodes.get_mut(&ObjectKey::new("", key.name())) else { continue };
                    if presence::is_over(&new.metadata) {
                        health.suspicion.get_or_insert(Suspicion::NoResponse);
                    } else if old.is_some() {
                        health.heard(now);
                    }
                }
                _ => {}
            }
        }
    }

    fn node_changed(&mut self, Delta { key, old, new }: &Delta<Node>, now: Instant) {
        let Some(new) = new else { return drop(self.nodes.remove(key)) };
        let health = self.nodes.entry(key.clone()).or_insert_with(|| Health::new(now));
        match old {
            None if taints(new).any(is_unresponsive) => health.suspicion = Some(Suspicion::NoResponse),
            Some(old) if !has_ready(old, "True") && has_ready(new, "True") => health.heard(now),
            _ => {}
        }
    }

    fn pod_changed(&mut self, delta: &Delta<Pod>, now: Instant) {
        let node = delta.latest().and_then(|pod| helpers::node_name(pod));
        let Some(health) = node.and_then(|node| self.nodes.get_mut(&ObjectKey::new("", node))) else {
            return;
        };
        let new = delta.new.as_deref();
        if delta.old.as_deref().is_some_and(|old| !is_acknowledged(old)) && new.is_some_and(is_acknowledged) {
            health.acknowledged(now);
        }
        let waits = |pod: &Pod| {
            helpers::is_active(pod) && !is_acknowledged(pod) && woken_by(pod, &self.view).is_some()
        };
        if new.is_some_and(waits) {
            health.waiting.entry(delta.key.clone()).or_insert(now);
        } else {
            health.waiting.remove(&delta.key);
        }
    }

    fn probed(&mut self, key: &ObjectKey, has_responded: bool) {
        if let Some(health) = self.nodes.get_mut(key) {
            health.probed(has_responded, Instant::now());
        }
    }

    fn step(&mut self, now: Instant) {
        let period = PERIOD_MIN.max(PERIOD_PER_NODE * u32::try_from(self.nodes.len()).unwrap_or(u32::MAX));
        for (key, health) in &mut self.nodes {
            health.check_pods(now);
            if !health.wants_probe((self.probes.len() < PROBES_MAX).then_some(period), now) {
                continue;
            }
            // Other programs that register Nodes may have no server.
            let is_probed = |node: &&Arc<Node>| {
                has_ready(node, "True") && helpers::annotation(&node.metadata, LINK_PORT_ANNOTATION).is_some()
            };
            let Some(node) = self.view.nodes.get(key).filter(is_probed) else { continue };
            let (api, key, node) = (Arc::clone(&self.context.nodes), key.clone(), Arc::clone(node));
            health.is_probing = true;
            self.probes.spawn(async move {
                let response = timeout(PROBE_TIMEOUT, api.get(&node, "/healthz", HeaderMap::new())).await;
                (key, matches!(response, Ok(Ok(_))))
            });
        }
        if !self.writing.is_empty() {
            return;
        }
        let ((nodes, pods), context) = (plan(&self.nodes, &self.view), self.context.clone());
        if !nodes.is_empty() || !pods.is_empty() {
            self.writing.spawn(async move {
                let nodes = join_all(nodes.iter().map(|node| toggle_taint(&context, node)));
                join(nodes, join_all(pods.iter().map(|(pod, owner)| replace(&context, pod, owner)))).await;
            });
        }
    }
}

/// A pod to replace, with its Deployment.
type Replacement = (Arc<Pod>, Arc<Deployment>);

/// The nodes that are to gain or lose the taint, and the pods to replace. Pods are deleted only once the view shows a taint,
/// so the scheduler has seen it before their replacements.
fn plan(healths: &HashMap<ObjectKey, Health>, view: &View) -> (Vec<Arc<Node>>, Vec<Replacement>) {
    let all = || healths.iter().filter_map(|(key, health)| Some((view.nodes.get(key)?, health)));
    // If no node responds, this member is the likelier fault.
    let has_fallback = all().any(|(node, health)| health.suspicion.is_none() && has_ready(node, "True"));
    let (mut nodes, mut pods) = (Vec::new(), Vec::new());
    for (node, health) in all() {
        let is_tainted = taints(node).any(is_unreachable);
        let changes = match health.suspicion {
            Some(_) => has_fallback && !is_tainted && has_ready(node, "True"),
            None => taints(node).any(is_unresponsive),
        };
        if changes && nodes.len() < WRITES_MAX {
            nodes.push(Arc::clone(node));
        } else if is_tainted && !changes && has_fallback {
            let waiting = health.waiting.keys().filter_map(|key| view.pods.get(key));
            let owned = waiting.filter_map(|pod| Some((Arc::clone(pod), Arc::clone(woken_by(pod, view)?))));
            pods.extend(owned.take(WRITES_MAX - pods.len()));
        }
    }
    (nodes, pods)
}

/// After a failure, the next plan includes the node again.
async fn toggle_taint(context: &Context, node: &Node) {
    let (mut changed, name) = (node.clone(), helpers::name(&node.metadata));
    let mut kept: Vec<Taint> = taints(node).filter(|taint| !is_unresponsive(taint)).cloned().collect();
    let adds = !taints(node).any(is_unresponsive);
    kept.extend(adds.then(taint));
    changed.spec.get_or_insert_default().taints = Some(kept).filter(|taints| !taints.is_empty());
    match context.objects.update(&changed).await {
        Ok(_) if adds => {
            tracing::warn!(node = name, "node does not respond; scheduling no pods to it");
            let message = format!("Node {name} does not respond, and gets no new pods until it does");
            warn(context, reference(node), "NodeUnresponsive", message);
        }
        Ok(_) => tracing::info!(node = name, "node responds again"),
        Err(error) => tracing::debug!(node = name, %error, "failed to change a node's taints; retrying"),
    }
}

async fn replace(context: &Context, pod: &Pod, deployment: &Deployment) {
    let (namespace, name) = (helpers::namespace(&pod.metadata), helpers::name(&pod.metadata));
    let options = DeleteOptions { uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
    match context.objects.delete::<Pod>(namespace, name, &options).await {
        Ok(()) => {
            let node = helpers::node_name(pod).unwrap_or_default();
            let message = format!("Replacing pod {name}: node {node} has not acknowledged it");
            warn(context, reference(deployment), "ReplacedPod", message);
        }
        Err(error) => tracing::debug!(namespace, name, %error, "failed to delete a pod; retrying"),
    }
}

fn warn(context: &Context, about: ObjectReference, reason: &'static str, message: String) {
    context.recorder.record(Occurrence { component: NAME, about, level: Level::Warning, reason, message });
}
