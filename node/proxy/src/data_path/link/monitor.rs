//! Probes the other nodes, so that a broken link is known before traffic needs it and a repaired one is used again,
//! and reports the result in the Node's `PeersReachable` condition.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::node::PEERS_REACHABLE;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::peer::Peer;
use super::peers::Table;
use super::protocol::Kind;
use crate::data_path::DataPath;

const TICK: Duration = Duration::from_secs(1);
/// A peer that is up is probed no more often than this, and only one per tick.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum concurrent probes of peers that are down.
const PROBES: usize = 32;
/// Shorter outages, such as restarts, do not change the condition.
const REPORT_AFTER: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });
/// Maximum problems listed in the condition's message.
const REPORTED: usize = 3;

/// Watches the health of all peers.
pub(crate) struct Monitor {
    pub(crate) path: Arc<DataPath>,
    /// Receives a description of the current problems, if any.
    pub(crate) problems: watch::Sender<Option<String>>,
}

impl Monitor {
    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let mut probed: HashMap<String, Instant> = HashMap::new();
        let mut probes = JoinSet::new();
        loop {
            sleep(TICK).await;
            while probes.try_join_next().is_some() {}
            let table = self.path.peers.table.load_full();
            probed.retain(|name, _| table.by_name.contains_key(name));
            let peers =
                table.by_name.values().map(|(peer, _)| peer).filter(|peer| !peer.is_dialled_directly());
            let (mut down, up): (Vec<&Arc<Peer>>, Vec<_>) = peers.partition(|peer| peer.is_down());
            self.path.metrics.peers_down.set(down.len().try_into().unwrap_or(i64::MAX));
            if !down.is_empty() {
                self.path
                    .endpoints
                    .close_idle(|endpoint| self.path.is_node_down(endpoint.addr, endpoint.place));
            }
            let last = |peer: &&Arc<Peer>| probed.get(&peer.name).copied();
            down.sort_by_key(last);
            down.truncate(PROBES.saturating_sub(probes.len()));
            let due = up
                .into_iter()
                .min_by_key(last)
                .filter(|peer| last(peer).is_none_or(|at| at.elapsed() > PROBE_INTERVAL));
            for peer in down.into_iter().chain(due) {
                probed.insert(peer.name.clone(), Instant::now());
                let peer = Arc::clone(peer);
                probes.spawn(async move { drop(peer.lease(Kind::Http).await) });
            }
            let problems = problems(&table);
            if *self.problems.borrow() != problems {
                self.problems.send_replace(problems);
            }
        }
    }
}

/// Nodes that are not Ready are omitted: their own condition reports that.
fn problems(table: &Table) -> Option<String> {
    let ready = table.by_name.values().filter(|(_, is_ready)| *is_ready);
    let outages = ready.filter_map(|(peer, _)| peer.outage.borrow().clone());
    let lasting = outages.filter(|outage| outage.since.elapsed() >= REPORT_AFTER);
    let mut all = table.conflicts.clone();
    all.extend(lasting.map(|outage| outage.message.to_string()));
    if all.len() > REPORTED {
        let more = all.split_off(REPORTED).len();
        all.push(format!("{more} more nodes are affected"));
    }
    (!all.is_empty()).then(|| all.join(". "))
}

/// Keeps the condition up to date until the monitor ends.
pub(crate) async fn publish(
    client: kube::Client,
    node: String,
    mut problems: watch::Receiver<Option<String>>,
) {
    let api = Api::<Node>::all(client);
    let mut written = None;
    loop {
        let (status, reason, message) = match problems.borrow_and_update().clone() {
            Some(problems) => ("False", "LinkDown", problems),
            None => ("True", "LinksUp", "no link to a Ready node is failing".to_owned()),
        };
        let now = Time(jiff::Timestamp::now());
        let mut condition = json!({
            "type": PEERS_REACHABLE, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now,
        });
        if written != Some(status) {
            condition["lastTransitionTime"] = json!(now);
        }
        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        if let Err(error) = api.patch_status(&node, &PatchParams::default(), &patch).await {
            tracing::debug!(%error, "failed to update the condition {PEERS_REACHABLE}");
            sleep(2 * TICK).await;
            continue;
        }
        written = Some(status);
        if problems.changed().await.is_err() {
            return;
        }
    }
}
