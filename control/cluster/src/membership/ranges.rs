//! The cluster's address ranges: validation, overlap checks and allocation to nodes.
//!
//! Node ranges are allocated from the [`PodRange`]. Nothing else depends on it, so it can change at any time, and nodes
//! keep their ranges.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The Service range of a cluster that is founded without `--service-cidr`.
pub const DEFAULT_SERVICE_CIDR: &str = "127.43.0.0/16";
/// The longest prefix of a range: 14 usable addresses.
pub const PREFIX_MAX: u8 = 28;
/// The format of the stored [`PodRange`].
const VERSION: u32 = 1;
/// Ranges that shadow no public address: loopback, RFC 1918, RFC 6598 and RFC 2544.
const USABLE: [Ipv4Net; 6] =
    [net(127, 0, 8), net(10, 0, 8), net(172, 16, 12), net(192, 168, 16), net(100, 64, 10), net(198, 18, 15)];

const fn net(first: u8, second: u8, prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), prefix)
}

/// Why a range or an address cannot be used, and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RangeError(String);

impl From<RangeError> for isopod_spec::status::Status {
    fn from(error: RangeError) -> Self {
        Self::bad_request(error.0)
    }
}

/// Parses a range of pod or Service addresses.
pub fn parse(text: &str) -> Result<Ipv4Net, RangeError> {
    let range = text.parse::<Ipv4Net>().ok().filter(|range| range.prefix_len() <= PREFIX_MAX);
    let problem = match range {
        None => "is not an IPv4 range of at least 16 addresses, such as 127.42.0.0/16".to_owned(),
        Some(range) if range != range.trunc() => format!("has host bits set: write {}", range.trunc()),
        Some(range) if USABLE.iter().any(|usable| usable.contains(&range)) => return Ok(range),
        Some(_) => format!(
            "is neither a loopback nor a private range: choose one inside {}",
            USABLE.map(|usable| usable.to_string()).join(", ")
        ),
    };
    Err(RangeError(format!("{text:?} {problem}")))
}

/// The range that nodes' pod ranges are allocated from, and their size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodRange {
    cidr: Ipv4Net,
    node_prefix: u8,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    version: u32,
    cidr: String,
    node_prefix: u8,
}

impl Default for PodRange {
    /// 256 nodes of 16,382 addresses.
    fn default() -> Self {
        PodRange { cidr: net(127, 64, 10), node_prefix: 18 }
    }
}

impl PodRange {
    /// Without `node_prefix`, a node gets a 256th of the range, but at most a /18 and at least a /24.
    pub fn new(cidr: Ipv4Net, node_prefix: Option<u8>) -> Result<PodRange, RangeError> {
        let prefix = cidr.prefix_len();
        let node_prefix = node_prefix.unwrap_or((prefix + 8).clamp(18, 24).max(prefix));
        if !(prefix..=PREFIX_MAX).contains(&node_prefix) {
            return Err(RangeError(format!(
                "{cidr} cannot be divided into /{node_prefix} ranges: --node-cidr-mask-size must be from {prefix} to {PREFIX_MAX}"
            )));
        }
        Ok(PodRange { cidr, node_prefix })
    }

    /// The whole range.
    pub fn cidr(self) -> Ipv4Net {
        self.cidr
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let stored = Stored { version: VERSION, cidr: self.cidr.to_string(), node_prefix: self.node_prefix };
        serde_json::to_vec(&stored).expect("strings and numbers serialize")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<PodRange, RangeError> {
        let stored = serde_json::from_slice::<Stored>(bytes).ok().filter(|stored| stored.version <= VERSION);
        let stored = stored.ok_or_else(|| {
            RangeError("the cluster's pod range is stored in a newer format: upgrade this member".into())
        })?;
        PodRange::new(parse(&stored.cidr)?, Some(stored.node_prefix))
    }

    /// The first node range that overlaps none of `taken`.
    fn first_free(self, mut taken: Vec<Ipv4Net>) -> Option<Ipv4Net> {
        taken.sort_unstable();
        let mut taken = taken.into_iter().peekable();
        self.cidr.subnets(self.node_prefix).ok()?.find(|candidate| {
            while taken.next_if(|range| range.broadcast() < candidate.network()).is_some() {}
            taken.peek().is_none_or(|range| !overlap(*range, *candidate))
        })
    }
}

/// What a range or an address is used for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Owner {
    /// The Service range.
    Services,
    /// The cluster's [`PodRange`].
    Pods,
    /// The pod range of the named node.
    Node(String),
    /// The pod range of a deleted node. Its process may still run, so this range is reused last.
    DeletedNode(String),
    /// The address of a machine, described as in "node n1".
    Machine(String),
}

/// The ranges and addresses that are in use.
#[derive(Debug, Clone, Default)]
pub struct AddressPlan(Vec<(Owner, Ipv4Net)>);

impl AddressPlan {
    /// Adds a range without checking it.
    pub fn add(&mut self, owner: Owner, range: Ipv4Net) {
        self.0.push((owner, range.trunc()));
    }

    /// Adds a machine's address without checking it. An IPv6 address overlaps no range.
    pub fn add_machine(&mut self, description: &str, address: IpAddr) {
        if let IpAddr::V4(address) = address.to_canonical() {
            self.add(Owner::Machine(description.to_owned()), address.into());
        }
    }

    /// Checks that a machine's address is outside all ranges.
    pub fn check_address(&self, address: IpAddr) -> Result<(), RangeError> {
        let IpAddr::V4(address) = address.to_canonical() else { return Ok(()) };
        let conflict = self.overlapping(address.into()).find_map(|(owner, range)| match owner {
            Owner::Services => Some((range, "Services".to_owned())),
            Owner::Pods => Some((range, "pods".to_owned())),
            Owner::Node(node) => Some((range, format!("the pods of node {node}"))),
            Owner::DeletedNode(_) | Owner::Machine(_) => None,
        });
        conflict.map_or(Ok(()), |(range, users)| {
            Err(RangeError(format!(
                "{address} is in {range}, which is reserved for {users}: use an address outside that range"
            )))
        })
    }

    /// Checks that `owner` can have `range`. Only nodes' ranges and the cluster's pod range may overlap.
    pub fn check_range(&self, owner: &Owner, range: Ipv4Net) -> Result<(), RangeError> {
        let conflict = self.overlapping(range).find_map(|(other, theirs)| match (other, owner) {
            (Owner::DeletedNode(_), _)
            | (Owner::Pods | Owner::Node(_), Owner::Pods)
            | (Owner::Pods, Owner::Node(_)) => None,
            (Owner::Services, _) => Some(format!("Services have {theirs}")),
            (Owner::Pods, _) => Some(format!("pods have {theirs}")),
            (Owner::Node(node), _) => Some(format!("node {node} has {theirs}")),
            (Owner::Machine(machine), _) => Some(format!("{machine} has the address {}", theirs.addr())),
        });
        let flag = if *owner == Owner::Services { "--service-cidr" } else { "--pod-cidr" };
        conflict.map_or(Ok(()), |conflict| {
            Err(RangeError(format!("{conflict}, which overlaps with {range}: choose another {flag}")))
        })
    }

    /// A range for a node: the one it had before, else an unused one, else that of a deleted node.
    pub(super) fn allocate(&self, pods: PodRange, before: Option<Ipv4Net>) -> Result<Ipv4Net, RangeError> {
        let free = |reuse: bool| {
            let taken = self.0.iter().filter(|(owner, _)| match owner {
                Owner::Pods => false,
                Owner::DeletedNode(_) => !reuse,
                _ => true,
            });
            pods.first_free(taken.map(|(_, range)| *range).collect())
        };
        let before = before.filter(|range| self.check_range(&Owner::Node(String::new()), *range).is_ok());
        before.or_else(|| free(false)).or_else(|| free(true)).ok_or_else(|| {
            RangeError(format!(
                "the pod range {} has no free /{} left: restart a member with another --pod-cidr, or give this node a --pod-cidr of its own",
                pods.cidr, pods.node_prefix
            ))
        })
    }

    pub(super) fn overlapping(&self, range: Ipv4Net) -> impl Iterator<Item = &(Owner, Ipv4Net)> {
        self.0.iter().filter(move |(_, other)| overlap(*other, range))
    }
}

fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}
