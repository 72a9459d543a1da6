//! A machine asks to become a node: what is checked, what is written, and what it is given.
//!
//! A node that joined has a record, `/isopod/nodes/<name>`, with its range of pod addresses: so no two nodes ever have
//! an address in common, whichever members let them in. Joining again with the same name is for a node whose Node object
//! was deleted: until then a token does not let anybody take the place of a node that there is.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use isopod_raft_store::{Compare, KeyRange, Op, Snapshot, Txn};
use isopod_spec::registry;
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::Membership;
use super::entry::{self, Entry};
use super::protocol::{NodeAnswer, NodeRequest, RenewalAnswer, RenewalRequest};
use super::record::Roll;
use super::token::Role;
use crate::objects;
use crate::security::ca;

/// Prefix of the records' keys.
const NODES: &str = "/isopod/nodes/";
/// Where pods have their addresses, and how much of it a node gets that does not say: 4,094 of them.
const POD_RANGE: Block = Block { base: Ipv4Addr::new(127, 42, 0, 0), prefix: 16 };
const NODE_PREFIX: u8 = 20;
/// A range that a node brings along must have room for some pods.
const PREFIX_MAX: u8 = 28;
/// A node that has no Node object so many seconds after it joined was deleted: its range may go to another.
const REGISTERED_WITHIN: i64 = 60;
/// Tries of the transaction: each means that another node joined at the same moment.
const TRIES_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    pod_cidr: String,
    /// When it joined, in seconds since 1970.
    #[serde(default)]
    joined: i64,
}

impl Membership {
    /// Lets a machine in as a node, and gives it its identity.
    pub(super) async fn enroll(&self, request: NodeRequest) -> Result<NodeAnswer, Status> {
        let entry = Entry::read(request.version, &request.token, Role::Node)?;
        entry.check_token(&self.newest().await?)?;
        entry.check_clock(request.time)?;
        check(&request, &self.service_cidr).map_err(Status::bad_request)?;
        for _ in 0..TRIES_MAX {
            let state = self.newest().await?;
            let (key, at) = entry.check_token(&state)?;
            let joined = jiff::Timestamp::now().as_second();
            let holders = holders(&state, &request.name, &self.service_cidr, joined);
            let range = range(&state, &request, &holders).map_err(Status::bad_request)?;
            let record = serde_json::to_vec(&Record { pod_cidr: range.to_string(), joined });
            let record = record.expect("a record has only a string and a number");
            let in_the_way = holders.iter().filter(|holder| holder.range.overlaps(range));
            let forgotten = in_the_way.filter_map(|holder| Some(Op::Delete(node_key(holder.node.as_ref()?))));
            let txn = Txn {
                compares: vec![
                    Compare::Modified(key.into(), at),
                    Compare::RangeUnchanged(KeyRange::prefix(NODES), state.revision()),
                ],
                ops: forgotten.chain([Op::Put(node_key(&request.name), record.into())]).collect(),
            };
            if self.propose(txn).await?.held() {
                tracing::info!(node = request.name, %range, "a node has joined");
                return self.identity(&request, range).map_err(Status::internal);
            }
        }
        Err(Status::unavailable("many nodes join at once: try again"))
    }

    /// New certificates for a node that shows its old ones. One whose object was deleted has to join again.
    pub(super) async fn renew(&self, name: &str, request: &RenewalRequest) -> Result<RenewalAnswer, Status> {
        check_address(request.address, &self.service_cidr).map_err(Status::bad_request)?;
        if self.newest().await?.get(&registry::kind_of::<Node>().key("", name)).is_none() {
            return Err(Status::bad_request(format!(
                "there is no node {name} any more: remove node.json from its data folder (keep the rest: claims/ has the data of its volumes), and join again with a new token"
            )));
        }
        let issued = self.authority.issue_node(name, request.address, self.node_certificate_life);
        let (client, server) = issued.map_err(Status::internal)?;
        tracing::info!(node = name, "the certificates of a node are renewed");
        Ok(RenewalAnswer {
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: server.certificate_pem,
            server_key_pem: server.key_pem,
        })
    }

    fn identity(&self, request: &NodeRequest, range: Block) -> Result<NodeAnswer, ca::Error> {
        let (client, server) =
            self.authority.issue_node(&request.name, request.address, self.node_certificate_life)?;
        Ok(NodeAnswer {
            authority_pem: self.authority.certificate_pem().to_owned(),
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: server.certificate_pem,
            server_key_pem: server.key_pem,
            pod_cidr: range.to_string(),
            service_cidr: self.service_cidr.clone(),
            servers: Roll::of(&self.store)
                .all(&self.store.snapshot())
                .into_values()
                .map(|r| r.api_address)
                .collect(),
        })
    }
}

/// What can be said without looking at other nodes.
fn check(request: &NodeRequest, service_cidr: &str) -> Result<(), String> {
    let NodeRequest { name, address, .. } = request;
    entry::check_name(name, "node")?;
    check_address(*address, service_cidr)?;
    let is_loopback = Block::parse(service_cidr).is_some_and(|range| range.base.is_loopback());
    if !is_loopback {
        return Err(format!(
            "the cluster's range of Service addresses is {service_cidr}, and nodes of this release need one in 127.0.0.0/8: found the cluster with --service-cidr 127.43.0.0/16"
        ));
    }
    Ok(())
}

/// Traffic between machines has no way yet, so a node must be where the addresses of its pods are.
fn check_address(address: IpAddr, service_cidr: &str) -> Result<(), String> {
    // It gets a certificate for its address, and pods know the API by that of a Service.
    if let (IpAddr::V4(base), Some(services)) = (address, Block::parse(service_cidr))
        && services.overlaps(Block { base, prefix: 32 })
    {
        return Err(format!(
            "{address} is in {services}, where Services have their addresses: choose another"
        ));
    }
    if address.is_loopback() {
        return Ok(());
    }
    Err(format!("{address} is not in 127.0.0.0/8: this release runs the nodes of a cluster on one machine"))
}

/// The range that the node gets.
fn range(state: &Snapshot, request: &NodeRequest, holders: &[Holder]) -> Result<Block, String> {
    let name = &request.name;
    let object = registry::kind_of::<Node>().key("", name);
    let own: Option<Record> =
        state.get(&node_key(name)).and_then(|entry| serde_json::from_slice(&entry.value).ok());
    // Also without a record, which the nodes of `isopod dev` have not.
    if state.get(&object).is_some() {
        return Err(format!(
            "there is a node {name} already: choose another name with --name, or delete it first (kubectl delete node {name}) when this machine takes its place"
        ));
    }
    choose(request.pod_cidr.as_deref(), own.map(|record| record.pod_cidr).as_deref(), holders)
}

/// Who has a range.
struct Holder {
    /// `None` for the Services.
    node: Option<String>,
    range: Block,
    /// The node was deleted. Its process may still run, so its range is the last to be given out.
    is_gone: bool,
}

/// The Services, and all nodes but the one named: those that joined, and those that a member itself runs.
fn holders(state: &Snapshot, name: &str, service_cidr: &str, now: i64) -> Vec<Holder> {
    let nodes = registry::kind_of::<Node>();
    let joined = state.range(&KeyRange::prefix(NODES)).filter_map(|(key, entry)| {
        let node = std::str::from_utf8(key.get(NODES.len()..)?).ok()?;
        let record: Record = serde_json::from_slice(&entry.value).ok()?;
        let is_gone = now - record.joined > REGISTERED_WITHIN && state.get(&nodes.key("", node)).is_none();
        Some(Holder { node: Some(node.to_owned()), range: Block::parse(&record.pod_cidr)?, is_gone })
    });
    let registered = state.range(&KeyRange::prefix(nodes.prefix(None))).filter_map(|(_, entry)| {
        let node: Node = objects::try_decode(entry).ok()?;
        Some(Holder { node: node.metadata.name, range: Block::parse(&node.spec?.pod_cidr?)?, is_gone: false })
    });
    let services = Block::parse(service_cidr).map(|range| Holder { node: None, range, is_gone: false });
    joined.chain(registered).filter(|holder| holder.node.as_deref() != Some(name)).chain(services).collect()
}

/// The range that is wanted, else that of last time, else the first free one.
fn choose(wanted: Option<&str>, before: Option<&str>, holders: &[Holder]) -> Result<Block, String> {
    let in_the_way =
        |range: Block| holders.iter().find(|other| !other.is_gone && other.range.overlaps(range));
    if let Some(text) = wanted {
        let range = Block::parse(text).filter(|range| range.base.is_loopback() && range.prefix <= PREFIX_MAX);
        let range = range.ok_or_else(|| {
            format!("{text:?} is not a range of pod addresses in 127.0.0.0/8 with room for 16, such as 127.42.16.0/20")
        })?;
        return match in_the_way(range) {
            Some(Holder { node: Some(node), range: other, .. }) => {
                Err(format!("node {node} has {other}, which overlaps with {range}"))
            }
            Some(services) => Err(format!("Services have {}, which overlaps with {range}", services.range)),
            None => Ok(range),
        };
    }
    let before = before.and_then(Block::parse).filter(|range| in_the_way(*range).is_none());
    let free = || POD_RANGE.parts(NODE_PREFIX).find(|range| in_the_way(*range).is_none());
    let is_unused = |range: &Block| holders.iter().all(|other| !other.range.overlaps(*range));
    let unused = || POD_RANGE.parts(NODE_PREFIX).find(is_unused);
    before.or_else(unused).or_else(free).ok_or_else(|| {
        format!("all of {POD_RANGE} belongs to other nodes: give this one a range of its own with --pod-cidr")
    })
}

fn node_key(name: &str) -> Bytes {
    format!("{NODES}{name}").into()
}

/// A range of IPv4 addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Block {
    base: Ipv4Addr,
    prefix: u8,
}

impl Block {
    fn parse(text: &str) -> Option<Block> {
        let (base, prefix) = text.split_once('/')?;
        let (base, prefix): (Ipv4Addr, u8) = (base.parse().ok()?, prefix.parse().ok()?);
        let block = Block { base, prefix };
        (prefix <= 32 && base.to_bits() & !block.mask() == 0).then_some(block)
    }

    fn mask(self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0)
    }

    fn overlaps(self, other: Block) -> bool {
        let mask = self.mask() & other.mask();
        self.base.to_bits() & mask == other.base.to_bits() & mask
    }

    /// Its parts of this length, in order.
    fn parts(self, prefix: u8) -> impl Iterator<Item = Block> {
        let count = 1u32 << (prefix - self.prefix);
        let step = 1u32 << (32 - prefix);
        (0..count).map(move |n| Block { base: Ipv4Addr::from_bits(self.base.to_bits() + n * step), prefix })
    }
}

impl std::fmt::Display for Block {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol;
    use super::*;

    fn taken(ranges: &[&str]) -> Vec<Holder> {
        let holder = |range| Holder {
            node: Some("other".into()),
            range: Block::parse(range).unwrap(),
            is_gone: false,
        };
        ranges.iter().copied().map(holder).collect()
    }

    #[test]
    fn the_range_of_a_node_that_was_deleted_is_given_out_last() {
        for (other, expected) in [("127.42.128.0/17", "127.42.16.0/20"), ("127.42.0.0/16", "127.42.0.0/20")] {
            let mut holders = taken(&["127.42.0.0/20", other]);
            holders.iter_mut().for_each(|holder| holder.is_gone = true);
            assert_eq!(choose(None, None, &holders).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_node_gets_the_first_range_that_nobody_has() {
        let range = |others: &[&str]| choose(None, None, &taken(others)).map(|range| range.to_string());
        assert_eq!(range(&[]), Ok("127.42.0.0/20".into()));
        assert_eq!(range(&["127.42.0.0/20", "127.42.32.0/20"]), Ok("127.42.16.0/20".into()));
        assert_eq!(range(&["127.42.0.0/18"]), Ok("127.42.64.0/20".into()));
        assert!(range(&["127.42.0.0/16"]).unwrap_err().contains("--pod-cidr"));
    }

    #[test]
    fn a_node_that_joins_again_keeps_its_range() {
        let again = choose(None, Some("127.42.48.0/20"), &taken(&["127.42.0.0/20"]));
        assert_eq!(again.unwrap().to_string(), "127.42.48.0/20");
        let lost = choose(None, Some("127.42.48.0/20"), &taken(&["127.42.48.0/24"]));
        assert_eq!(lost.unwrap().to_string(), "127.42.0.0/20");
    }

    #[test]
    fn a_range_that_is_wanted_must_be_one_that_can_be_had() {
        let wanted = |text| choose(Some(text), None, &taken(&["127.42.0.0/20"]));
        assert_eq!(wanted("127.50.0.0/24").unwrap().to_string(), "127.50.0.0/24");
        assert_eq!(
            wanted("127.42.8.0/24").unwrap_err(),
            "node other has 127.42.0.0/20, which overlaps with 127.42.8.0/24"
        );
        for text in ["10.1.0.0/16", "127.42.0.0/30", "127.42.0.1/20", "127.42.0.0", "x"] {
            let error = wanted(text).unwrap_err();
            assert!(error.contains(text) && error.contains("such as"), "{error}");
        }
    }

    #[test]
    fn what_a_node_of_this_release_cannot_be_is_said() {
        let request = NodeRequest {
            version: protocol::VERSION,
            token: String::new(),
            name: "n1".into(),
            address: Ipv4Addr::LOCALHOST.into(),
            time: 0,
            pod_cidr: None,
        };
        assert_eq!(check(&request, "127.43.0.0/16"), Ok(()));
        let error = |request: &NodeRequest, range| check(request, range).unwrap_err();
        assert!(error(&request, "10.43.0.0/16").contains("--service-cidr 127.43.0.0/16"));
        let far = NodeRequest { address: Ipv4Addr::new(192, 0, 2, 1).into(), ..request.clone() };
        assert!(error(&far, "127.43.0.0/16").contains("on one machine"));
        let as_the_api = NodeRequest { address: Ipv4Addr::new(127, 43, 0, 1).into(), ..request.clone() };
        assert!(error(&as_the_api, "127.43.0.0/16").contains("where Services have their addresses"));
        let named = NodeRequest { name: "N 1".into(), ..request };
        assert!(error(&named, "127.43.0.0/16").contains("--name"));
    }
}
