//! Decides whether traffic may pass. Without policies, a check is one atomic load.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use isopod_network_policy::{Direction, End, Flow, Identity, Protocol};
use k8s_openapi::api::core::v1::Pod;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::denials::{Denials, Denied};
use crate::pods::{LocalPod, Pods};
use crate::rules::Rules;

/// Maximum policies that one event names.
const NAMED_POLICIES: usize = 5;

/// The node's policy state. A clone shares it; the default allows everything.
#[derive(Clone, Default)]
pub struct Enforcer(Arc<Shared>);

#[derive(Default)]
struct Shared {
    rules: ArcSwap<Rules>,
    pods: ArcSwap<Pods>,
    /// Randomly keyed, so that labels cannot be chosen to collide with another pod's fingerprint.
    hasher: RandomState,
    denials: Denials,
    /// Signals any change that may affect a verdict.
    changes: watch::Sender<()>,
    /// Signals that a running pod's labels have changed.
    relabels: watch::Sender<()>,
}

/// Where traffic comes from.
#[derive(Debug, Clone, Copy)]
pub enum Origin<'a> {
    /// A pod of this node.
    Pod(IpAddr),
    /// A pod of another node, with the identity that its node sent.
    RemotePod(IpAddr, &'a str),
    /// Anything that is not a pod.
    Client(IpAddr),
}

/// A request, connection or datagram.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// Its source.
    pub from: Origin<'a>,
    /// A pod of this node, or a host that is not a pod.
    pub to: SocketAddr,
    /// Its protocol.
    pub protocol: Protocol,
}

impl<'a> Origin<'a> {
    /// The namespace, if it is a pod of another node.
    pub fn remote_namespace(self) -> Option<&'a str> {
        if let Origin::RemotePod(_, identity) = self {
            Some(Identity::decode(identity).namespace)
        } else {
            None
        }
    }

    fn addr(self) -> IpAddr {
        let (Origin::Pod(addr) | Origin::RemotePod(addr, _) | Origin::Client(addr)) = self;
        addr
    }
}

impl Enforcer {
    /// An enforcer whose metrics `registry` exposes.
    pub fn registered(registry: &mut Registry) -> Enforcer {
        let enforcer = Enforcer::default();
        enforcer.0.denials.register(registry);
        enforcer
    }

    /// Records that a pod has this address, with its current labels. Call it before the pod's containers start.
    pub fn set_pod(&self, addr: IpAddr, pod: &Pod) {
        let pod = Arc::new(LocalPod::new(pod, addr, &self.0.hasher));
        let before = self.0.pods.load().by_addr.get(&addr).map(|known| known.fingerprint);
        if before == Some(pod.fingerprint) {
            return;
        }
        self.0.pods.rcu(|pods| pods.with(addr, Some(&pod)));
        if before.is_some() && !self.0.rules.load().policies.is_empty() {
            self.0.changes.send_replace(());
            self.0.relabels.send_replace(());
        }
    }

    /// Removes the pod with this address.
    pub fn remove_pod(&self, addr: IpAddr) {
        self.0.pods.rcu(|pods| pods.with(addr, None));
    }

    pub(crate) fn set_rules(&self, rules: Rules) {
        self.0.denials.retain(|namespace| rules.has_namespace(namespace));
        self.0.rules.store(Arc::new(rules));
        self.0.changes.send_replace(());
    }

    pub(crate) fn denials(&self) -> &Denials {
        &self.0.denials
    }

    /// Whether the cluster has neither policies nor namespace limits.
    pub fn allows_all(&self) -> bool {
        self.0.rules.load().is_empty
    }

    /// The identity to send to another node for the pod with this address.
    pub fn identity(&self, addr: IpAddr) -> Option<Arc<str>> {
        self.0.pods.load().by_addr.get(&addr).map(|pod| Arc::clone(&pod.identity))
    }

    /// The namespace of the pod with this address.
    pub fn namespace(&self, addr: IpAddr) -> Option<String> {
        self.0.pods.load().by_addr.get(&addr).map(|pod| pod.identity().namespace.to_owned())
    }

    /// The pod address and container port that a TCP host port of the pod `uid` maps to.
    pub fn behind_host_port(&self, uid: &str, host_port: u16) -> Option<SocketAddr> {
        let pods = self.0.pods.load();
        let pod = pods.with_host_ports.get(uid)?;
        pod.host_ports
            .iter()
            .find(|(host, _)| *host == host_port)
            .map(|(_, port)| SocketAddr::new(pod.addr, *port))
    }

    /// Whether the namespace must not reach nodes and link-local addresses.
    pub fn is_confined(&self, namespace: &str) -> bool {
        self.0.rules.load().limits(namespace).is_confined
    }

    /// Whether it can matter, for pods of the namespace, which address a name resolves to.
    pub fn limits_addresses(&self, namespace: &str) -> bool {
        let rules = self.0.rules.load();
        rules.limits(namespace).is_confined || rules.policies.covers(namespace)
    }

    /// Whether the namespace's ceiling, if any, allows a host: on `port`, or without one on some port.
    pub fn is_below_ceiling(&self, namespace: &str, host: &str, port: Option<u16>) -> bool {
        let rules = self.0.rules.load();
        let Some(ceiling) = &rules.limits(namespace).ceiling else { return true };
        port.map_or_else(|| ceiling.knows(host), |port| ceiling.allows(host, port))
    }

    /// [`Enforcer::decide`], and [`Enforcer::record`] for a denial.
    pub fn check(&self, attempt: Attempt<'_>) -> Result<(), Denied> {
        self.decide(attempt).inspect_err(|denied| self.record(attempt, *denied))
    }

    /// The verdict of the NetworkPolicies.
    pub fn decide(&self, Attempt { from, to, protocol }: Attempt<'_>) -> Result<(), Denied> {
        let rules = self.0.rules.load();
        if rules.policies.is_empty() {
            return Ok(());
        }
        let pods = self.0.pods.load();
        let (source, fingerprint) = match from {
            // A pod that has just lost its address must not be treated as an external client.
            Origin::Pod(addr) => {
                pods.by_addr.get(&addr).map_or((Some(""), 1), |pod| (Some(&*pod.identity), pod.fingerprint))
            }
            Origin::RemotePod(_, identity) => (Some(identity), self.0.hasher.hash_one(identity)),
            Origin::Client(_) => (None, 0),
        };
        let target = pods.by_addr.get(&to.ip());
        let key = (from.addr(), fingerprint, to, target.map_or(0, |pod| pod.fingerprint), protocol);
        let verdict = rules.verdicts.get(&key).unwrap_or_else(|| {
            let verdict = rules.policies.check(&Flow {
                from: End { addr: from.addr(), pod: source.map(Identity::decode) },
                to: End { addr: to.ip(), pod: target.map(|pod| pod.identity()) },
                port: to.port(),
                protocol,
                named_ports: target.map(|pod| &*pod.named_ports).unwrap_or_default(),
            });
            rules.verdicts.insert(key, verdict);
            verdict
        });
        verdict.map_err(Denied::Policy)
    }

    /// Counts a denial, and reports it on the pod whose limits caused it. That pod's own node does so.
    pub fn record(&self, Attempt { from, to, protocol }: Attempt<'_>, denied: Denied) {
        let pods = self.0.pods.load();
        let is_ingress = denied == Denied::Policy(Direction::Ingress);
        let pod = match from {
            _ if is_ingress => pods.by_addr.get(&to.ip()),
            Origin::Pod(addr) => pods.by_addr.get(&addr),
            Origin::RemotePod(..) | Origin::Client(_) => None,
        };
        let Some(pod) = pod else { return };
        self.0.denials.count(pod.identity().namespace, denied);
        self.0.denials.report(pod, denied, || {
            let traffic = if is_ingress {
                format!("ingress from {} to port {}/{protocol}", describe(from, &pods), to.port())
            } else {
                format!("egress to {to}/{protocol}")
            };
            match denied {
                Denied::Policy(direction) => {
                    format!(
                        "{traffic} is denied: no rule of NetworkPolicy {} allows it",
                        self.names(pod, direction)
                    )
                }
                Denied::Node | Denied::Ceiling => format!("{traffic} is denied: {denied}"),
            }
        });
    }

    /// Counts a denial that the limits of a Service's namespace caused.
    pub fn count(&self, namespace: &str, denied: Denied) {
        self.0.denials.count(namespace, denied);
    }

    fn names(&self, pod: &LocalPod, direction: Direction) -> String {
        let rules = self.0.rules.load();
        let all: Vec<&str> =
            rules.policies.isolating(pod.identity(), direction).map(|one| one.name()).collect();
        let named: Vec<String> = all.iter().take(NAMED_POLICIES).map(|name| format!("{name:?}")).collect();
        match all.len() - named.len() {
            0 => named.join(" or "),
            more => format!("{} or {more} others", named.join(" or ")),
        }
    }

    /// Returns once the policies deny what they allowed before.
    pub async fn revoked(&self, attempt: Attempt<'_>) {
        let mut changes = self.0.changes.subscribe();
        while self.decide(attempt).is_ok() {
            // The sender lives as long as `self`.
            changes.changed().await.ok();
        }
    }

    /// Signals each change of a running pod's labels, while there are policies.
    pub fn relabels(&self) -> watch::Receiver<()> {
        self.0.relabels.subscribe()
    }
}

fn describe(origin: Origin<'_>, pods: &Pods) -> String {
    let identity = match origin {
        Origin::Pod(addr) => pods.by_addr.get(&addr).map(|pod| pod.identity()),
        Origin::RemotePod(_, identity) => Some(Identity::decode(identity)),
        Origin::Client(_) => None,
    };
    identity.map_or_else(|| origin.addr().to_string(), |pod| format!("pod {}/{}", pod.namespace, pod.name))
}
