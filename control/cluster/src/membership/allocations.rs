//! Address allocations in the store: the cluster's pod range and each node's range.
//!
//! A record is written only if no other record changed meanwhile, so node ranges never overlap. Peers trust a Node's
//! `podCIDR`, so a node may set it only to its allocated range.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use ipnet::Ipv4Net;
use isopod_raft_store::{Compare, KeyRange, Op, Snapshot, Txn};
use isopod_spec::registry;
use isopod_storage::admission::ServiceRange;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Endpoints, Node};
use serde::{Deserialize, Serialize};

use super::ranges::{AddressPlan, Owner, PodRange, RangeError};

/// Prefix of the records' keys.
const NODES: &str = "/isopod/nodes/";
const POD_RANGE: &str = "/isopod/pod-range";
/// A node that has no Node object this many seconds after it joined counts as deleted, and its range can be reassigned.
const REGISTERED_WITHIN: i64 = 60;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    pod_cidr: String,
    /// When it joined, in seconds since 1970.
    #[serde(default)]
    joined: i64,
}

fn key(node: &str) -> Bytes {
    format!("{NODES}{node}").into()
}

/// The cluster's pod range, or the default while none is stored.
pub(super) fn pod_range(state: &Snapshot) -> Result<PodRange, RangeError> {
    state.get(POD_RANGE.as_bytes()).map_or(Ok(PodRange::default()), |entry| PodRange::decode(&entry.value))
}

pub(super) fn put_pod_range(range: PodRange) -> Op {
    Op::Put(POD_RANGE.into(), range.encode().into())
}

/// The range in a node's record.
pub(super) fn assigned(state: &Snapshot, node: &str) -> Option<Ipv4Net> {
    serde_json::from_slice::<Record>(&state.get(&key(node))?.value).ok()?.pod_cidr.parse().ok()
}

/// The range in the Node with this name.
pub(super) fn registered(state: &Snapshot, node: &str) -> Option<Ipv4Net> {
    let entry = state.get(&registry::kind_of::<Node>().key("", node))?;
    pod_cidr(&isopod_storage::stored::try_decode(entry).ok()?)
}

/// The transaction that assigns `range` to a node, taking it from deleted nodes.
pub(super) fn assign(state: &Snapshot, plan: &AddressPlan, node: &str, range: Ipv4Net) -> Txn {
    let record = Record { pod_cidr: range.to_string(), joined: Timestamp::now().as_second() };
    let record = serde_json::to_vec(&record).expect("strings and numbers serialize");
    let mut txn = Txn {
        compares: vec![Compare::RangeUnchanged(KeyRange::prefix(NODES), state.revision())],
        ops: vec![Op::Put(key(node), record.into())],
    };
    for (owner, _) in plan.overlapping(range) {
        if let Owner::DeletedNode(deleted) = owner {
            txn.compares.push(Compare::Absent(registry::kind_of::<Node>().key("", deleted).into()));
            txn.ops.push(Op::Delete(key(deleted)));
        }
    }
    if state.get(POD_RANGE.as_bytes()).is_none() {
        txn.compares.push(Compare::Absent(POD_RANGE.into()));
        txn.ops.push(put_pod_range(PodRange::default()));
    }
    txn
}

/// The ranges in the store, other than that of the node `except`. Decodes no objects.
fn ranges(state: &Snapshot, except: &str) -> AddressPlan {
    let (mut plan, now) = (AddressPlan::default(), Timestamp::now().as_second());
    if let Some(services) = ServiceRange::stored(state) {
        plan.add(Owner::Services, services.cidr());
    }
    // Machines may have had addresses in the default range before it was the default. Allocation skips them.
    if let Some(pods) = pod_range(state).ok().filter(|pods| *pods != PodRange::default()) {
        plan.add(Owner::Pods, pods.cidr());
    }
    let records = state.range(&KeyRange::prefix(NODES)).filter_map(|(key, entry)| {
        let node = std::str::from_utf8(key.get(NODES.len()..)?).ok().filter(|node| *node != except)?;
        let record: Record = serde_json::from_slice(&entry.value).ok()?;
        let is_registered = state.get(&registry::kind_of::<Node>().key("", node)).is_some();
        let is_deleted = !is_registered && now - record.joined > REGISTERED_WITHIN;
        let owner = if is_deleted { Owner::DeletedNode } else { Owner::Node };
        Some((owner(node.to_owned()), record.pod_cidr.parse().ok()?))
    });
    records.for_each(|(owner, range)| plan.add(owner, range));
    plan
}

/// All ranges and machine addresses in the store, other than those of the node `except`.
pub(super) fn plan(state: &Snapshot, except: &str) -> AddressPlan {
    let mut plan = ranges(state, except);
    plan.add_machine("localhost", Ipv4Addr::LOCALHOST.into());
    for (_, entry) in state.range(&KeyRange::prefix(registry::kind_of::<Node>().prefix(None))) {
        let Ok(node) = isopod_storage::stored::try_decode::<Node>(entry) else { continue };
        let Some(name) = node.metadata.name.as_deref().filter(|name| *name != except) else { continue };
        addresses(&node).for_each(|address| plan.add_machine(&format!("node {name}"), address));
        // A Node that an administrator created has no record.
        if let Some(range) = pod_cidr(&node) {
            plan.add(Owner::Node(name.to_owned()), range);
        }
    }
    // Unlike the members' records, these endpoints have host names resolved.
    let api = state.get(&registry::kind_of::<Endpoints>().key("default", "kubernetes"));
    let subsets = api.and_then(|entry| isopod_storage::stored::try_decode::<Endpoints>(entry).ok()?.subsets);
    let members = subsets.into_iter().flatten().flat_map(|subset| subset.addresses.unwrap_or_default());
    for address in members.filter_map(|member| member.ip.parse().ok()) {
        plan.add_machine("a member", address);
    }
    plan
}

fn pod_cidr(node: &Node) -> Option<Ipv4Net> {
    node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()
}

fn addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|address| address.type_ == "InternalIP").filter_map(|address| address.address.parse().ok())
}

fn pod_cidrs(node: &Node) -> impl Iterator<Item = &String> {
    node.spec.iter().flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()))
}

/// Checks the ranges and addresses that the node `name` adds to its own Node.
pub fn check_node(state: &Snapshot, name: &str, old: Option<&Node>, new: &Node) -> Result<(), String> {
    for range in pod_cidrs(new).filter(|range| !old.into_iter().flat_map(pod_cidrs).any(|had| had == *range))
    {
        match assigned(state, name) {
            Some(own) if range.parse() == Ok(own) => {}
            Some(own) => return Err(format!("node {name:?} is assigned the pod range {own}, not {range}")),
            None => {
                return Err(format!(
                    "node {name:?} has no pod range in this cluster: remove node.json from its data directory, keep the rest, and join again"
                ));
            }
        }
    }
    let added: Vec<_> = addresses(new)
        .filter(|address| !old.into_iter().flat_map(addresses).any(|had| had == *address))
        .collect();
    if added.is_empty() {
        return Ok(());
    }
    let plan = ranges(state, "");
    added.into_iter().try_for_each(|address| plan.check_address(address)).map_err(|error| error.to_string())
}
