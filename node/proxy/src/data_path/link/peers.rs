//! The table of other nodes by pod range, built from Node objects and replaced as a whole.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ipnet::IpNet;
use isopod_spec::node::LINK_PORT_ANNOTATION;
use k8s_openapi::api::core::v1::Node;

use super::peer::{Dialer, Peer};

/// The fields of a Node that the link uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeFacts {
    pub(super) range: IpNet,
    pub(super) address: IpAddr,
    /// None for a node of a release without the link.
    pub(super) port: Option<u16>,
    pub(super) is_ready: bool,
}

impl NodeFacts {
    /// None until the Node has a pod range and an address.
    pub(crate) fn of(node: &Node) -> Option<NodeFacts> {
        let status = node.status.as_ref()?;
        let address = status.addresses.iter().flatten().find(|address| address.type_ == "InternalIP")?;
        let port = node.metadata.annotations.as_ref().and_then(|all| all.get(LINK_PORT_ANNOTATION));
        let mut conditions = status.conditions.iter().flatten();
        Some(NodeFacts {
            range: node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()?,
            address: address.address.parse().ok()?,
            port: port.and_then(|port| port.parse().ok()),
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        })
    }
}

/// The other nodes. Lookups take no lock.
#[derive(Default)]
pub(crate) struct Peers {
    /// Set if this node has a link.
    pub(crate) dialer: OnceLock<Arc<Dialer>>,
    pub(super) table: ArcSwap<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    /// By the first address of the pod range. No two overlap.
    by_range: BTreeMap<IpAddr, Arc<Peer>>,
    /// Each peer, and whether its Node is Ready.
    pub(super) by_name: BTreeMap<String, (Arc<Peer>, bool)>,
    /// Describes each node that was left out because its range overlaps another.
    pub(super) conflicts: Vec<String>,
}

impl Peers {
    /// The node whose pod range holds this address.
    pub(crate) fn owner(&self, address: IpAddr) -> Option<Arc<Peer>> {
        let table = self.table.load();
        let (_, peer) = table.by_range.range(..=address).next_back()?;
        peer.range.contains(&address).then(|| Arc::clone(peer))
    }

    /// Whether this is another node's own address.
    pub(crate) fn is_node_address(&self, address: IpAddr) -> bool {
        self.table.load().by_range.values().any(|peer| peer.address == address)
    }

    pub(super) fn named(&self, name: &str) -> Option<Arc<Peer>> {
        self.table.load().by_name.get(name).map(|(peer, _)| Arc::clone(peer))
    }

    /// Replaces the table. An unchanged peer keeps its connections, and a known peer wins a range conflict with a new
    /// node.
    pub(crate) fn update(&self, own: &str, nodes: &HashMap<String, NodeFacts>) {
        let Some(dialer) = self.dialer.get() else { return };
        let mut others: Vec<_> = nodes.iter().filter(|(name, _)| *name != own).collect();
        others.sort_by_cached_key(|(name, _)| (self.named(name).is_none(), *name));
        let mut table = Table::default();
        for (name, facts) in others {
            let range = facts.range;
            let nearest = table.by_range.range(..=range.broadcast()).next_back();
            let holders = [
                nodes.get(own).map(|facts| (own, facts.range)),
                nearest.map(|(_, peer)| (peer.name.as_str(), peer.range)),
            ];
            let overlaps = |(_, other): &(&str, IpNet)| other.contains(&range) || range.contains(other);
            if let Some((holder, other)) = holders.into_iter().flatten().find(overlaps) {
                table.conflicts.push(format!(
                    "the pod range {range} of node {name} overlaps {other} of node {holder}: delete one of them and join it again"
                ));
                continue;
            }
            let is_unchanged = |peer: &Arc<Peer>| {
                (peer.range, peer.address, peer.port) == (range, facts.address, facts.port)
            };
            let peer =
                self.named(name).filter(is_unchanged).unwrap_or_else(|| Peer::new(name, facts, dialer));
            table.by_range.insert(range.network(), Arc::clone(&peer));
            table.by_name.insert(name.clone(), (peer, facts.is_ready));
        }
        self.table.store(Arc::new(table));
    }
}
