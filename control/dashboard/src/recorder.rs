//! Fills the history and the timeline: polls the nodes for traffic, and follows elections and node readiness.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use isopod_cluster::membership::record::MemberStore;
use isopod_kubelet_client::traffic;
use isopod_raft_store::{Entry, Event, KeyRange, MemberId, Revision};
use isopod_spec::node::LINK_PORT_ANNOTATION;
use isopod_spec::registry::kind_of;
use k8s_openapi::api::core::v1::Node;
use tokio::time::{Instant, sleep, sleep_until};

use crate::pods::{PodState, PodSummary, Stored};
use crate::state::{State, now_ms};
use crate::timeline::{EntryKind, TimelineEntry};

/// The time between two rounds of traffic reports.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Large clusters are polled less often, so that a member makes at most ten requests per second on average.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(100);
/// How often, and for how long, the pods of a lost node are checked for replacements.
const REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum workloads whose replacement is tracked at once.
const DISPLACED_MAX: usize = 1_000;

/// Never returns.
pub(crate) async fn run(state: &State) {
    tokio::join!(
        Box::pin(sample_traffic(state)),
        Box::pin(follow_leader(state)),
        Box::pin(follow_nodes(state))
    );
}

async fn sample_traffic(state: &State) {
    let objects = &state.config.objects;
    let mut next = Instant::now() + SAMPLE_INTERVAL;
    loop {
        sleep_until(next).await;
        let nodes: Vec<Node> = objects.list(&objects.store().snapshot(), None);
        let nodes: Vec<Arc<Node>> = nodes.into_iter().filter(can_report).map(Arc::new).collect();
        let count = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        next = Instant::now() + SAMPLE_INTERVAL.max(INTERVAL_PER_NODE * count);
        // Responsive nodes are read at the start of a round, however long the others delay its end.
        let now = state.uptime_ms();
        let round = traffic::reports(&*state.config.nodes, nodes, None).await;
        {
            let mut history = state.history();
            history.missing_nodes = round.missing.len();
            history.record(now, round.reports);
        }
        if let Ok(mut index) = state.index.try_lock() {
            index.prune(&objects.store().snapshot());
        }
    }
}

/// Whether the object belongs to a running Isopod node.
fn can_report(node: &Node) -> bool {
    node.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(LINK_PORT_ANNOTATION))
        && traffic::is_ready(node)
}

fn record(state: &State, kind: EntryKind, id: String, namespace: &str, text: String) {
    state.timeline().push(TimelineEntry { id, at: now_ms(), kind, namespace: namespace.to_owned(), text });
}

async fn follow_leader(state: &State) {
    let store = state.config.objects.store();
    let name = |member: MemberId| match MemberStore::of(store).all(&store.snapshot()).remove(&member) {
        Some(record) => record.name,
        None => format!("member {}", member.0),
    };
    let mut changes = store.leadership();
    let mut last: Option<(u64, MemberId)> = None;
    loop {
        let current = *changes.borrow_and_update();
        if let Some(leader) = current.leader
            && last.is_none_or(|(term, _)| term != current.term)
        {
            let mut text = format!("{} was elected leader in term {}", name(leader), current.term);
            if let Some((_, previous)) = last.filter(|(_, previous)| *previous != leader) {
                text = format!("{text}, replacing {}", name(previous));
            }
            // The first leader that a member sees may have been elected long before the member started.
            if last.is_some() {
                record(state, EntryKind::Election, format!("term/{}", current.term), "", text);
            }
            last = Some((current.term, leader));
        }
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// The pods that one controller had on a lost node.
struct Displaced {
    node: String,
    revision: Revision,
    since: Instant,
    controller: String,
    namespace: String,
    workload: String,
    pods: usize,
    node_is_back: bool,
}

async fn follow_nodes(state: &State) {
    let store = state.config.objects.store();
    let range = KeyRange::prefix(kind_of::<Node>().prefix(None));
    let mut displaced = Vec::new();
    loop {
        // A member that joins or restarts replays old changes, which must not appear as if they happened now.
        let watch =
            store.linearizable().await.ok().and_then(|now| store.watch(range.clone(), now.revision()).ok());
        if let Some(mut watch) = watch {
            let mut next_check = Instant::now();
            loop {
                // Cancel-safe: a watch consumes events only when it returns.
                tokio::select! {
                    events = watch.next() => {
                        let Ok(events) = events else { break };
                        for event in events {
                            node_changed(state, &event, &mut displaced).await;
                        }
                    }
                    () = sleep_until(next_check), if !displaced.is_empty() => {
                        check_replacements(state, &mut displaced).await;
                        next_check = Instant::now() + REPLACEMENT_INTERVAL;
                    }
                }
            }
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn node_changed(state: &State, event: &Event, displaced: &mut Vec<Displaced>) {
    let ready_name = |entry: Option<&Entry>| {
        entry.and_then(Stored::of).filter(Stored::is_ready).map(|node| node.metadata.name)
    };
    let (revision, id) = (event.revision, |node: &str| format!("node/{node}/{}", event.revision.0));
    match (ready_name(event.previous.as_deref()), ready_name(event.entry.as_deref())) {
        (None, Some(node)) => {
            record(state, EntryKind::NodeReady, id(&node), "", format!("Node {node} is ready"));
            displaced.iter_mut().filter(|pods| pods.node == node).for_each(|pods| pods.node_is_back = true);
        }
        (Some(node), None) => {
            let what = if event.entry.is_some() { "is not ready" } else { "was deleted" };
            record(state, EntryKind::NodeLost, id(&node), "", format!("Node {node} {what}"));
            let store = state.config.objects.store();
            let snapshot = store.snapshot_at(revision).unwrap_or_else(|_| store.snapshot());
            let found =
                state.with_pods(snapshot, None, move |pods| displaced_from(pods, &node, revision)).await;
            displaced.extend(found);
            displaced.truncate(DISPLACED_MAX);
        }
        _ => {}
    }
}

fn displaced_from(pods: &[Arc<PodSummary>], node: &str, revision: Revision) -> Vec<Displaced> {
    let mut found: BTreeMap<&str, Displaced> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.node == node && pod.state != PodState::Completed) {
        let Some(controller) = &pod.controller else { continue };
        let new = || Displaced {
            node: node.to_owned(),
            revision,
            since: Instant::now(),
            controller: controller.clone(),
            namespace: pod.namespace.clone(),
            workload: pod.workload.clone(),
            pods: 0,
            node_is_back: false,
        };
        found.entry(controller.as_str()).or_insert_with(new).pods += 1;
    }
    found.into_values().collect()
}

async fn check_replacements(state: &State, displaced: &mut Vec<Displaced>) {
    let Some(oldest) = displaced.iter().map(|pods| pods.revision).min() else { return };
    let by_controller = move |pods: &[Arc<PodSummary>]| {
        let mut newer: HashMap<String, Vec<Arc<PodSummary>>> = HashMap::new();
        for pod in pods.iter().filter(|pod| pod.created > oldest) {
            if let Some(controller) = &pod.controller {
                newer.entry(controller.clone()).or_default().push(Arc::clone(pod));
            }
        }
        newer
    };
    let newer = state.with_pods(state.config.objects.store().snapshot(), None, by_controller).await;
    displaced.retain(|lost| {
        let created =
            || newer.get(&lost.controller).into_iter().flatten().filter(|pod| pod.created > lost.revision);
        if created().filter(|pod| pod.state == PodState::Ready).count() < lost.pods {
            let is_unneeded = lost.node_is_back && created().next().is_none();
            return !is_unneeded && lost.since.elapsed() < REPLACEMENT_TIMEOUT;
        }
        let text = format!(
            "{} of {}/{} replaced {:.1} s after {} was marked as lost",
            if lost.pods == 1 { "1 pod".to_owned() } else { format!("{} pods", lost.pods) },
            lost.namespace,
            lost.workload,
            lost.since.elapsed().as_secs_f64(),
            lost.node
        );
        let id = format!("pods/{}/{}", lost.controller, lost.revision.0);
        record(state, EntryKind::PodsReplaced, id, &lost.namespace, text);
        false
    });
}
