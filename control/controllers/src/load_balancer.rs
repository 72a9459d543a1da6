//! Assigns the addresses of ready nodes to Services of type `LoadBalancer`.
//!
//! Node ports are a shared resource, so one plan covers all Services. Nodes open a Service's ports once its status has
//! an address; a Service gets all of its ports or none.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use isopod_cluster::membership::record::{MemberStore, Record};
use isopod_raft_store::Store;
use isopod_reconcile::cache::{Change, ObjectKey, SERVICE_NAME, View};
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::core::pod::host_ports::{self, HostPort};
use isopod_spec::core::service::balancer::{self, Balancer};
use isopod_spec::helpers;
use isopod_spec::node::LINK_PORT_ANNOTATION;
use isopod_spec::status::Status;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Pod, Service, ServicePort};

use crate::node_lifecycle::controller::has_ready;

/// Maximum number of addresses in a status, because every Service is sent to every node.
const ADDRESSES_MAX: usize = 16;
/// Ports below this are reserved for the host's own daemons, such as sshd: a node could bind them while those restart.
const UNPRIVILEGED: i32 = 1024;
/// Exceptions to that rule, since they are the main use of load balancers.
const WEB_PORTS: [i32; 2] = [80, 443];

/// Maintains `status.loadBalancer` of Services.
pub(crate) struct LoadBalancers {
    /// Used to read the member records.
    store: Store,
    /// The Events already recorded, by Service UID and message, so that each is recorded once.
    reported: HashSet<(String, String)>,
}

impl LoadBalancers {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, reported: HashSet::new() }
    }
}

/// Statuses to write, and events.
#[derive(Debug)]
pub(crate) struct Task {
    changed: Vec<Service>,
    news: Vec<Occurrence>,
}

#[derive(Debug, Default)]
struct Plan<'a> {
    /// Services whose addresses are to change, with the new ones.
    changed: Vec<Service>,
    /// Services that get no address, and why.
    pending: Vec<(&'a Service, String)>,
}

fn plan<'a>(services: &[&'a Service], nodes: &[&Node], pods: &[&Pod], members: &[Record]) -> Plan<'a> {
    let mut addresses: BTreeSet<IpAddr> = nodes.iter().filter_map(|node| address(node)).collect();
    // A client on another machine would connect to itself.
    if !addresses.iter().all(IpAddr::is_loopback) {
        addresses.retain(|address| !address.is_loopback());
    }
    let entry = |ip: &IpAddr| LoadBalancerIngress {
        ip: Some(ip.to_string()),
        ip_mode: Some("Proxy".to_owned()),
        ..LoadBalancerIngress::default()
    };
    let entries: Vec<_> = addresses.iter().take(ADDRESSES_MAX).map(entry).collect();
    let mut holders = Holders::new();
    for member in members {
        let holder = Holder("member", ObjectKey::new("", &member.name));
        holders.extend(member_ports(member).map(|port| ((port, "TCP".to_owned()), holder.clone())));
    }
    for node in nodes {
        let port =
            helpers::annotation(&node.metadata, LINK_PORT_ANNOTATION).and_then(|port| port.parse().ok());
        let holder = Holder("link of node", ObjectKey::of(&node.metadata));
        holders.extend(port.map(|port| ((port, "TCP".to_owned()), holder)));
    }
    for &pod in pods {
        let holder = Holder("pod", ObjectKey::of(&pod.metadata));
        holders.extend(host_ports(pod).into_iter().map(|port| ((port.port, port.protocol), holder.clone())));
    }
    let held = |service: &Service, number, port: &ServicePort| {
        ((number, protocol(port).to_owned()), Holder("Service", ObjectKey::of(&service.metadata)))
    };
    for &service in services {
        holders.extend(ports(service).filter_map(|port| Some(held(service, port.node_port?, port))));
    }
    let mut ours: Vec<&Service> = services.to_vec();
    ours.retain(|service| balancer::of(service) != Balancer::NotOurs);
    // Creation times are whole seconds; on a tie, the Service that already has the port keeps it.
    ours.sort_by_key(|&service| {
        let meta = &service.metadata;
        let born = meta.creation_timestamp.as_ref().map(|time| time.0);
        (born, balancer::ingress(service).is_empty(), helpers::namespace(meta), helpers::name(meta))
    });
    let mut plan = Plan::default();
    for service in ours {
        let wanted: &[LoadBalancerIngress] = if let Some(why) = obstacle(service, &holders) {
            plan.pending.push((service, why));
            &[]
        } else {
            holders.extend(ports(service).map(|port| held(service, port.port, port)));
            &entries
        };
        if balancer::ingress(service) != wanted {
            let mut service = service.clone();
            let status = service.status.get_or_insert_default().load_balancer.get_or_insert_default();
            status.ingress = (!wanted.is_empty()).then(|| wanted.to_vec());
            plan.changed.push(service);
        }
    }
    plan
}

/// The owner of each node port, by number and protocol.
type Holders = HashMap<(i32, String), Holder>;

/// The kind and name of a port's owner.
#[derive(Clone)]
struct Holder(&'static str, ObjectKey);

/// A human-readable reason why a Service gets no address.
fn obstacle(service: &Service, holders: &Holders) -> Option<String> {
    let taken = |port: &ServicePort| {
        let (number, protocol) = (port.port, protocol(port));
        if number < UNPRIVILEGED && !WEB_PORTS.contains(&number) {
            return Some(format!(
                "port {number} is reserved for the host; choose 80, 443, or a port from {UNPRIVILEGED} up"
            ));
        }
        let Holder(kind, holder) = holders.get(&(number, protocol.to_owned()))?;
        Some(format!(
            "the {kind} {holder} already uses port {number}/{protocol} on the nodes; choose another port"
        ))
    };
    let why = if let Some(key) = balancer::internal_annotation(service) {
        format!(
            "nodes have no separate internal address, so the ports stay closed; remove the annotation {key}"
        )
    } else if balancer::of(service) == Balancer::Restricted {
        "nodes cannot enforce loadBalancerSourceRanges, so the ports stay closed; remove the ranges"
            .to_owned()
    } else {
        ports(service).filter(|port| port.node_port != Some(port.port)).find_map(taken)?
    };
    let node_ports: Vec<String> =
        ports(service).filter_map(|port| Some(port.node_port?.to_string())).collect();
    Some(if node_ports.is_empty() {
        format!("No external address: {why}")
    } else {
        format!("No external address: {why}. Its nodePort still works: {}", node_ports.join(", "))
    })
}

fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

/// The host ports that a pod uses or is waiting for. Pods take precedence, since they have no other way to be reached
/// on the host.
fn host_ports(pod: &Pod) -> BTreeSet<HostPort> {
    pod.spec.as_ref().filter(|_| !helpers::is_finished(pod)).map(host_ports::of).unwrap_or_default()
}

/// The ports that a member needs in order to restart. A node on the same host could bind them while it is down.
fn member_ports(member: &Record) -> impl Iterator<Item = i32> {
    [&member.api_address, &member.peer_address]
        .into_iter()
        .filter_map(|at| at.rsplit_once(':')?.1.parse().ok())
}

fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

/// The address of a node that is ready.
fn address(node: &Node) -> Option<IpAddr> {
    let all = node.status.as_ref()?.addresses.as_ref()?;
    let own = all.iter().find(|address| address.type_ == "InternalIP")?;
    own.address.parse().ok().filter(|_| has_ready(node, "True"))
}

/// Whether a Service uses or requests ports on the nodes.
fn matters(service: &Service) -> bool {
    balancer::of(service) != Balancer::NotOurs || ports(service).any(|port| port.node_port.is_some())
}

impl Controller for LoadBalancers {
    const NAME: &'static str = "service-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, _view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        let may_differ = match change {
            Change::Service(delta) => delta.both().any(|service| matters(service)),
            Change::Node(delta) => {
                delta.old.as_deref().and_then(address) != delta.new.as_deref().and_then(address)
            }
            Change::Pod(delta) => {
                let wanted = |pod: Option<&Pod>| pod.map(host_ports).unwrap_or_default();
                wanted(delta.old.as_deref()) != wanted(delta.new.as_deref())
            }
            // The endpoints of the API follow the members.
            Change::EndpointSlice(delta) => delta.both().any(|slice| {
                helpers::namespace(&slice.metadata) == "default"
                    && helpers::label(&slice.metadata, SERVICE_NAME) == Some("kubernetes")
            }),
            _ => false,
        };
        if may_differ {
            wake(ObjectKey::new("", "load-balancers"));
        }
    }

    fn plan(&mut self, _key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Task> {
        let services: Vec<&Service> = view.services.iter().map(|(_, service)| &**service).collect();
        let nodes: Vec<&Node> = view.nodes.iter().map(|(_, node)| &**node).collect();
        if services.iter().all(|service| balancer::of(service) == Balancer::NotOurs) {
            self.reported.clear();
            return Planned::nothing();
        }
        let pods: Vec<&Pod> = view.pods.iter().map(|(_, pod)| &**pod).collect();
        let members: Vec<Record> =
            MemberStore::of(&self.store).all(&self.store.snapshot()).into_values().collect();
        let Plan { changed, pending } = plan(&services, &nodes, &pods, &members);
        let (reported, mut news) = (std::mem::take(&mut self.reported), Vec::new());
        for (service, message) in pending {
            let said = (helpers::uid(&service.metadata).to_owned(), message.clone());
            if !reported.contains(&said) {
                let (about, level, reason) = (reference(service), Level::Warning, "SyncLoadBalancerFailed");
                news.push(Occurrence { component: Self::NAME, about, level, reason, message });
            }
            self.reported.insert(said);
        }
        let is_met = changed.is_empty() && news.is_empty();
        Planned { plan: (!is_met).then_some(Task { changed, news }), again_after: None }
    }

    async fn apply(context: Context, Task { changed, news }: Task) -> Result<(), Status> {
        for occurrence in news {
            context.recorder.record(occurrence);
        }
        // One failed write does not block the others.
        let mut done = Ok(());
        for service in changed {
            let written = context.objects.update_status(&service).await.map(drop);
            done = done.and(written);
        }
        done
    }
}

#[cfg(test)]
mod tests;
