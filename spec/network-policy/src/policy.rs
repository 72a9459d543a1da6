//! One NetworkPolicy with its selectors and ranges parsed.
//!
//! Parsing never fails: a peer or port that cannot be read matches nothing, so its rule allows less, never more.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use isopod_spec::selector::Selector;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::flow::{Direction, End, Flow, Identity, Protocol};

/// The label that holds the name of every namespace.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// A parsed NetworkPolicy.
#[derive(Debug, PartialEq)]
pub struct Policy {
    pub(crate) namespace: String,
    name: String,
    pods: Selector,
    /// `None` if the policy does not have this type.
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
}

/// `None` allows all peers or ports.
#[derive(Debug, PartialEq)]
struct Rule {
    peers: Option<Vec<Peer>>,
    ports: Option<Vec<(Protocol, Port)>>,
}

#[derive(Debug, PartialEq)]
enum Peer {
    /// Without `namespaces`, in the policy's own namespace.
    Pods {
        namespaces: Option<Selector>,
        pods: Selector,
    },
    Block {
        range: IpNet,
        except: Vec<IpNet>,
    },
}

#[derive(Debug, PartialEq)]
enum Port {
    Range(RangeInclusive<i32>),
    Named(String),
}

impl Policy {
    /// Parses a policy.
    pub fn new(policy: &NetworkPolicy) -> Policy {
        let spec = policy.spec.clone().unwrap_or_default();
        let ingress =
            spec.ingress.iter().flatten().map(|rule| Rule::new(rule.from.as_deref(), rule.ports.as_deref()));
        let egress =
            spec.egress.iter().flatten().map(|rule| Rule::new(rule.to.as_deref(), rule.ports.as_deref()));
        let (ingress, egress): (Vec<_>, Vec<_>) = (ingress.collect(), egress.collect());
        let types = spec.policy_types.as_deref().unwrap_or_default();
        let has =
            |name: &str, by_default| types.iter().any(|own| own == name) || (types.is_empty() && by_default);
        Policy {
            namespace: policy.metadata.namespace.clone().unwrap_or_default(),
            name: policy.metadata.name.clone().unwrap_or_default(),
            pods: selector_or_all(spec.pod_selector.as_ref()),
            ingress: has("Ingress", true).then_some(ingress),
            egress: has("Egress", !egress.is_empty()).then_some(egress),
        }
    }

    /// The policy's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it isolates this pod of its namespace in a direction.
    pub fn isolates(&self, pod: Identity<'_>, direction: Direction) -> bool {
        self.rules(direction).is_some() && self.pods.matches_by(|key| pod.label(key))
    }

    fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        if direction == Direction::Ingress { self.ingress.as_deref() } else { self.egress.as_deref() }
    }

    /// Whether a rule allows the flow. `other` is the end that the policy does not select, and `namespace` is that end's.
    pub(crate) fn allows(
        &self,
        direction: Direction,
        flow: &Flow<'_>,
        other: End<'_>,
        namespace: Option<&ObjectMeta>,
    ) -> bool {
        let is_port = |(protocol, port): &(Protocol, Port)| *protocol == flow.protocol && port.matches(flow);
        let is_peer = |peer: &Peer| peer.matches(&self.namespace, other, namespace);
        self.rules(direction).unwrap_or_default().iter().any(|rule| {
            rule.ports.as_ref().is_none_or(|ports| ports.iter().any(is_port))
                && rule.peers.as_ref().is_none_or(|peers| peers.iter().any(is_peer))
        })
    }
}

impl Rule {
    fn new(peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>) -> Rule {
        Rule {
            peers: peers.filter(|all| !all.is_empty()).map(|all| all.iter().filter_map(Peer::new).collect()),
            ports: ports.filter(|all| !all.is_empty()).map(|all| all.iter().filter_map(Port::new).collect()),
        }
    }
}

impl Peer {
    fn new(peer: &NetworkPolicyPeer) -> Option<Peer> {
        if let Some(block) = &peer.ip_block {
            let except = block.except.iter().flatten().map(|range| range.parse().ok());
            return Some(Peer::Block {
                range: block.cidr.parse().ok()?,
                except: except.collect::<Option<_>>()?,
            });
        }
        Some(Peer::Pods {
            namespaces: peer.namespace_selector.as_ref().map(|selector| Selector::of(Some(selector))),
            pods: selector_or_all(peer.pod_selector.as_ref()),
        })
    }

    fn matches(&self, own_namespace: &str, end: End<'_>, namespace: Option<&ObjectMeta>) -> bool {
        match (self, end.pod) {
            // `0.0.0.0/0` means "outside the cluster". Its usual exceptions, the private ranges, miss loopback pod ranges.
            (Peer::Block { range, .. }, Some(_)) if range.prefix_len() == 0 => false,
            (Peer::Block { range, except }, _) => {
                let addr: IpAddr = end.addr.to_canonical();
                range.contains(&addr) && !except.iter().any(|range| range.contains(&addr))
            }
            (Peer::Pods { .. }, None) => false,
            (Peer::Pods { namespaces, pods }, Some(pod)) => {
                let label = |key: &str| match key {
                    NAMESPACE_NAME => Some(pod.namespace),
                    _ => namespace?.labels.as_ref()?.get(key).map(String::as_str),
                };
                namespaces
                    .as_ref()
                    .map_or(pod.namespace == own_namespace, |selector| selector.matches_by(label))
                    && pods.matches_by(|key| pod.label(key))
            }
        }
    }
}

impl Port {
    fn new(port: &NetworkPolicyPort) -> Option<(Protocol, Port)> {
        let parsed = match &port.port {
            None => Port::Range(0..=i32::MAX),
            Some(IntOrString::Int(first)) => Port::Range(*first..=port.end_port.unwrap_or(*first)),
            Some(IntOrString::String(name)) => Port::Named(name.clone()),
        };
        Some((Protocol::of(port.protocol.as_deref())?, parsed))
    }

    fn matches(&self, flow: &Flow<'_>) -> bool {
        match self {
            Port::Range(range) => range.contains(&i32::from(flow.port)),
            Port::Named(name) => flow.named_ports.iter().any(|named| {
                *named.name == **name && (named.protocol, named.port) == (flow.protocol, flow.port)
            }),
        }
    }
}

fn selector_or_all(selector: Option<&LabelSelector>) -> Selector {
    if selector.is_some() { Selector::of(selector) } else { Selector::everything() }
}
