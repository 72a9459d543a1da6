//! Compiles a Service and its EndpointSlices into its route, as a pure function.
//!
//! New requests go to ready endpoints, or to terminating ones that still serve if none is ready. The policy `Local`
//! keeps only this node's endpoints. Sources: KEP-1669 (terminating endpoints), KEP-2086 (internal traffic policy),
//! and kube-proxy's `CategorizeEndpoints`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::data_path::endpoint::Endpoint;
use crate::data_path::routes::{Backends, DatagramRoute, Host, PortRoute, ServiceRoute, UdpBackends};
use crate::facts::{
    Addressing, AppProtocol, Distance, EndpointFacts, EndpointState, Locality, NotReady, Policy, PortFacts,
    ServiceFacts, ServiceName, SliceFacts, SlicePort,
};
use crate::metrics::ServiceStats;

/// Compiles the route of one Service for a node in `zone`. `intern` returns the live endpoint of an address.
pub(crate) fn compile(
    name: &Arc<ServiceName>,
    service: &ServiceFacts,
    slices: &[&SliceFacts],
    zone: Option<&str>,
    stats: &Arc<ServiceStats>,
    intern: &mut dyn FnMut(SocketAddr, Locality) -> Arc<Endpoint>,
) -> ServiceRoute {
    let wake_timeout = slices.iter().filter_map(|slice| slice.wake_timeout).max();
    let ports = match service.reach {
        Addressing::Alias(_) => Vec::new(),
        Addressing::Addresses(_) | Addressing::Headless => service
            .ports
            .iter()
            .map(|port| {
                let (protocol, mut candidates) =
                    candidates(port, service, slices, zone, |slice| &slice.ports);
                if wake_timeout.is_some() {
                    // A new pod is safer than one that may exit at any moment.
                    candidates.retain(|_, (state, ..)| *state != EndpointState::Draining);
                }
                Arc::new(PortRoute {
                    service: Arc::clone(name),
                    name: port.name.clone(),
                    port: port.port,
                    node_port: port.node_port,
                    protocol: port.protocol.or(protocol),
                    affinity: service.affinity,
                    stats: Arc::clone(stats),
                    wake_timeout,
                    inside: backends(&candidates, service.internal, intern),
                    outside: backends(&candidates, service.external, intern),
                })
            })
            .collect(),
    };
    ServiceRoute {
        name: Arc::clone(name),
        uid: service.uid.clone(),
        reach: service.reach.clone(),
        is_balanced: service.is_balanced,
        ports,
        datagrams: datagrams(name, service, slices, zone),
        hosts: hosts(service, slices),
    }
}

fn datagrams(
    name: &Arc<ServiceName>,
    service: &ServiceFacts,
    slices: &[&SliceFacts],
    zone: Option<&str>,
) -> Vec<Arc<DatagramRoute>> {
    let route = |port: &PortFacts| {
        let (_, candidates) = candidates(port, service, slices, zone, |slice| &slice.datagrams);
        let udp_backends = |policy| -> UdpBackends {
            let chosen = chosen(&candidates, policy);
            let nearest = chosen.iter().map(|(_, _, distance)| *distance).min();
            chosen
                .iter()
                .filter(|(_, _, distance)| Some(*distance) == nearest)
                .map(|(addr, place, _)| (*addr, *place))
                .collect()
        };
        Arc::new(DatagramRoute {
            service: Arc::clone(name),
            name: port.name.clone(),
            port: port.port,
            node_port: port.node_port,
            affinity: service.affinity,
            inside: udp_backends(service.internal),
            outside: udp_backends(service.external),
        })
    };
    match service.reach {
        Addressing::Alias(_) => Vec::new(),
        Addressing::Addresses(_) | Addressing::Headless => service.datagrams.iter().map(route).collect(),
    }
}

/// The endpoints of a port by address. One that is briefly in two slices while it moves between them counts once, in
/// its better state.
type Candidates = BTreeMap<SocketAddr, (EndpointState, Locality, Distance)>;

fn candidates(
    port: &PortFacts,
    service: &ServiceFacts,
    slices: &[&SliceFacts],
    zone: Option<&str>,
    ports: fn(&SliceFacts) -> &[SlicePort],
) -> (AppProtocol, Candidates) {
    let mut protocol = AppProtocol::Unspecified;
    let mut all = Candidates::new();
    for slice in slices {
        let Some(target) = ports(slice).iter().find(|target| target.name == port.name) else { continue };
        protocol = protocol.or(target.protocol);
        for endpoint in &slice.endpoints {
            let found = (state(endpoint, service), endpoint.place, distance(endpoint, service, zone));
            all.entry(SocketAddr::new(endpoint.addr, target.port))
                .and_modify(|known| *known = if found.0 < known.0 { found } else { *known })
                .or_insert(found);
        }
    }
    (protocol, all)
}

/// Distances that the Service does not distinguish count as equal.
fn distance(endpoint: &EndpointFacts, service: &ServiceFacts, zone: Option<&str>) -> Distance {
    let is_same_zone = zone.is_some() && endpoint.zone.as_deref() == zone;
    match service.preferred {
        Distance::Node if endpoint.place == Locality::Here => Distance::Node,
        Distance::Node | Distance::Zone if is_same_zone => Distance::Zone,
        _ => Distance::Cluster,
    }
}

fn state(endpoint: &EndpointFacts, service: &ServiceFacts) -> EndpointState {
    match service.not_ready {
        NotReady::Published => EndpointState::Ready,
        NotReady::Hidden => endpoint.state,
    }
}

fn backends(
    candidates: &Candidates,
    policy: Policy,
    intern: &mut dyn FnMut(SocketAddr, Locality) -> Arc<Endpoint>,
) -> Backends {
    let mut chosen = chosen(candidates, policy);
    chosen.sort_by_key(|(_, _, distance)| *distance);
    let preferred = [Distance::Node, Distance::Zone]
        .map(|limit| chosen.partition_point(|(_, _, distance)| *distance <= limit));
    let endpoints = chosen.into_iter().map(|(addr, place, _)| intern(addr, place)).collect();
    Backends { endpoints, preferred, of: candidates.len(), policy }
}

fn chosen(candidates: &Candidates, policy: Policy) -> Vec<(SocketAddr, Locality, Distance)> {
    let of_state = |wanted: EndpointState| -> Vec<_> {
        let fit = candidates.iter().filter(|(_, (state, place, _))| {
            *state == wanted && (policy == Policy::Cluster || *place == Locality::Here)
        });
        fit.map(|(addr, (_, place, distance))| (*addr, *place, *distance)).collect()
    };
    let ready = of_state(EndpointState::Ready);
    if ready.is_empty() { of_state(EndpointState::Draining) } else { ready }
}

fn hosts(service: &ServiceFacts, slices: &[&SliceFacts]) -> Vec<Host> {
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let mut hosts: Vec<Host> = endpoints
        .filter(|endpoint| state(endpoint, service) == EndpointState::Ready)
        .map(|endpoint| Host { addr: endpoint.addr, hostname: endpoint.hostname.clone() })
        .collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

#[cfg(test)]
mod tests;
