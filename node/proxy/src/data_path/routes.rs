//! The immutable routing table that the data path reads. A change of a Service replaces it atomically.
//!
//! Successive tables share what is unchanged, so the cost of a change does not grow with the number of Services.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::endpoint::Endpoint;
use crate::facts::{Addressing, Affinity, AppProtocol, Locality, Policy, ServiceName};
use crate::metrics::ServiceStats;
use crate::names::{Directory, spelled_address};

/// The proxy's routing table.
#[derive(Default, Clone)]
pub(crate) struct Routes {
    by_addr: imbl::HashMap<SocketAddr, Route>,
    /// By namespace, then name, so that a lookup allocates nothing.
    services: imbl::HashMap<Arc<str>, imbl::HashMap<Arc<str>, Arc<ServiceRoute>>>,
    /// The Services that `derived` is computed from.
    contributors: imbl::OrdMap<Arc<ServiceName>, Arc<ServiceRoute>>,
    derived: Arc<Derived>,
}

/// The tables in which Services depend on each other. They are rebuilt whole.
#[derive(Default)]
struct Derived {
    /// The ports of load balancers, at the node's address.
    balanced: HashMap<SocketAddr, Route>,
    /// The UDP addresses of Services.
    datagrams: HashMap<SocketAddr, (Arc<DatagramRoute>, Side)>,
    /// Their endpoints, by address and port.
    udp_backends: HashMap<SocketAddr, Locality>,
}

/// A Service's port, and the side from which it is called.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) port: Arc<PortRoute>,
    pub(crate) side: Side,
}

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// From a pod, or to a cluster address.
    Inside,
    /// Through a node port, a load balancer's port or the ingress.
    Outside,
}

/// A Service.
#[derive(Debug)]
pub(crate) struct ServiceRoute {
    pub(crate) name: Arc<ServiceName>,
    pub(crate) uid: Box<str>,
    pub(crate) reach: Addressing,
    /// Its ports are open at the node's address too.
    pub(crate) is_balanced: bool,
    pub(crate) ports: Vec<Arc<PortRoute>>,
    /// Its UDP ports.
    pub(crate) datagrams: Vec<Arc<DatagramRoute>>,
    /// The pods that DNS returns: those that are ready, or published before they are.
    pub(crate) hosts: Vec<Host>,
}

/// A pod behind a Service, by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host {
    pub(crate) addr: IpAddr,
    pub(crate) hostname: Option<Box<str>>,
}

/// One port of a Service, and its endpoints.
#[derive(Debug)]
pub(crate) struct PortRoute {
    pub(crate) service: Arc<ServiceName>,
    pub(crate) name: Box<str>,
    pub(crate) port: u16,
    pub(crate) node_port: Option<u16>,
    pub(crate) protocol: AppProtocol,
    pub(crate) affinity: Affinity,
    pub(crate) stats: Arc<ServiceStats>,
    /// How long a request waits for a pod, if the Service scales up from zero.
    pub(crate) wake_timeout: Option<Duration>,
    pub(crate) inside: Backends,
    pub(crate) outside: Backends,
}

/// One UDP port of a Service, and its endpoints.
#[derive(Debug)]
pub(crate) struct DatagramRoute {
    pub(crate) service: Arc<ServiceName>,
    pub(crate) name: Box<str>,
    pub(crate) port: u16,
    pub(crate) node_port: Option<u16>,
    pub(crate) affinity: Affinity,
    pub(crate) inside: UdpBackends,
    pub(crate) outside: UdpBackends,
}

/// The endpoints of a UDP port, sorted by address.
pub(crate) type UdpBackends = Arc<[(SocketAddr, Locality)]>;

/// The endpoints that new requests go to.
#[derive(Debug, Clone)]
pub(crate) struct Backends {
    /// The preferred ones first, then sorted by address.
    pub(crate) endpoints: Arc<[Arc<Endpoint>]>,
    /// The lengths of the preferred prefixes: endpoints on this node, and endpoints in its zone.
    pub(crate) preferred: [usize; 2],
    /// The total number of endpoints, including unready and remote ones.
    pub(crate) of: usize,
    pub(crate) policy: Policy,
}

impl Routes {
    /// This table with some Services replaced or removed, and the addresses whose route may differ there. Node ports and
    /// load balancers listen at `node`.
    pub(crate) fn updated(
        &self,
        changes: impl IntoIterator<Item = (Arc<ServiceName>, Option<Arc<ServiceRoute>>)>,
        node: IpAddr,
    ) -> (Routes, Vec<SocketAddr>) {
        let (mut routes, mut changed, mut must_derive) = (self.clone(), Vec::new(), false);
        for (name, service) in changes {
            for (addr, _) in
                self.service(&name.namespace, &name.name).iter().flat_map(|old| old.addresses(node))
            {
                // A newer Service may have been given the address.
                if routes.by_addr.get(&addr).is_some_and(|route| route.port.service == name) {
                    routes.by_addr.remove(&addr);
                }
                changed.push(addr);
            }
            must_derive |= routes.contributors.remove(&name).is_some();
            let named = routes.services.entry(Arc::from(&*name.namespace)).or_default();
            let Some(service) = service else {
                named.remove(&*name.name);
                if named.is_empty() {
                    routes.services.remove(&*name.namespace);
                }
                continue;
            };
            named.insert(Arc::from(&*name.name), Arc::clone(&service));
            for (addr, route) in service.addresses(node) {
                routes.by_addr.insert(addr, route);
                changed.push(addr);
            }
            if service.is_balanced || !service.datagrams.is_empty() || service.tcp_at(node).next().is_some() {
                must_derive = true;
                routes.contributors.insert(name, service);
            }
        }
        if must_derive {
            routes.derived = Arc::new(routes.derive(node));
            changed.extend(self.derived.balanced.keys().chain(routes.derived.balanced.keys()));
        }
        (routes, changed)
    }

    fn derive(&self, node: IpAddr) -> Derived {
        let mut derived = Derived::default();
        for service in self.contributors.values() {
            for port in &service.datagrams {
                derived.udp_backends.extend(port.inside.iter().chain(port.outside.iter()).copied());
                for (addr, side) in service.reach.addresses(port.port, port.node_port, node) {
                    derived.datagrams.entry(addr).or_insert_with(|| (Arc::clone(port), side));
                }
            }
        }
        // A load balancer gets only free ports. Taking the API's port would cut pods off from the API.
        let mut taken: HashSet<_> =
            self.contributors.values().flat_map(|service| service.tcp_at(node)).collect();
        for service in
            self.contributors.values().filter(|service| service.is_balanced && !node.is_unspecified())
        {
            for port in &service.ports {
                let addr = SocketAddr::new(node, port.port);
                if taken.insert(addr) {
                    derived.balanced.insert(addr, Route { port: Arc::clone(port), side: Side::Outside });
                }
            }
            for port in &service.datagrams {
                let addr = SocketAddr::new(node, port.port);
                if !derived.udp_backends.contains_key(&addr) {
                    derived.datagrams.entry(addr).or_insert_with(|| (Arc::clone(port), Side::Outside));
                }
            }
        }
        derived
    }

    /// The route of an address.
    pub(crate) fn by_addr(&self, addr: SocketAddr) -> Option<&Route> {
        self.by_addr.get(&addr).or_else(|| self.derived.balanced.get(&addr))
    }

    /// The Services' own addresses and node ports. Not the ports of load balancers: in a pod's network the node's address
    /// may be `localhost`, where such a port is the pod's own.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (SocketAddr, &Route)> {
        self.by_addr.iter().map(|(addr, route)| (*addr, route))
    }

    /// The endpoints for datagrams to this address, if a Service has it.
    pub(crate) fn udp_backends(&self, addr: SocketAddr) -> Option<(&UdpBackends, &DatagramRoute)> {
        let (port, side) = self.derived.datagrams.get(&addr)?;
        Some((if *side == Side::Inside { &port.inside } else { &port.outside }, port))
    }

    /// All UDP addresses of Services.
    pub(crate) fn datagrams(&self) -> impl Iterator<Item = (SocketAddr, &DatagramRoute, Side)> {
        self.derived.datagrams.iter().map(|(addr, (port, side))| (*addr, &**port, *side))
    }

    /// The location of the UDP endpoint with this address, if it belongs to a Service.
    pub(crate) fn udp_locality(&self, addr: SocketAddr) -> Option<Locality> {
        self.derived.udp_backends.get(&addr).copied()
    }

    /// The Service of this name.
    pub(crate) fn service(&self, namespace: &str, name: &str) -> Option<&Arc<ServiceRoute>> {
        self.services.get(namespace)?.get(name)
    }

    /// All Services.
    pub(crate) fn services(&self) -> impl Iterator<Item = &Arc<ServiceRoute>> {
        self.services.values().flat_map(|named| named.values())
    }

    /// The same route in this table, if the Service still has the port.
    pub(crate) fn renewed(&self, route: &Route) -> Option<Route> {
        let service = self.service(&route.port.service.namespace, &route.port.service.name)?;
        let port = service.ports.iter().find(|port| port.port == route.port.port)?;
        Some(Route { port: Arc::clone(port), side: route.side })
    }
}

impl Directory for Routes {
    type Service = Arc<ServiceRoute>;

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<ServiceRoute>> {
        Routes::service(self, namespace, name).map(Arc::clone)
    }

    fn host(&self, service: &Arc<ServiceRoute>, hostname: &str) -> Option<IpAddr> {
        let named = service.hosts.iter().find(|host| host.hostname.as_deref() == Some(hostname));
        // A pod without a hostname is named after its address.
        let spelled = || service.hosts.iter().find(|host| Some(host.addr) == spelled_address(hostname));
        named.or_else(spelled).map(|host| host.addr)
    }
}

impl ServiceRoute {
    /// The port of this number.
    pub(crate) fn port(&self, port: u16) -> Option<&Arc<PortRoute>> {
        self.ports.iter().find(|known| known.port == port)
    }

    /// The addresses that its name resolves to: its own, or those of its pods.
    pub(crate) fn resolved(&self) -> Vec<IpAddr> {
        match &self.reach {
            Addressing::Addresses(addrs) => addrs.clone(),
            Addressing::Headless | Addressing::Alias(_) => self.hosts.iter().map(|host| host.addr).collect(),
        }
    }

    /// Its default port: the one named `http` or declared as HTTP, else the first.
    pub(crate) fn main_port(&self) -> Option<&Arc<PortRoute>> {
        let http =
            |port: &&Arc<PortRoute>| &*port.name == "http" || matches!(port.protocol, AppProtocol::Http);
        self.ports.iter().find(http).or_else(|| self.ports.first())
    }

    /// Its node ports and endpoints at the node's address.
    fn tcp_at(&self, node: IpAddr) -> impl Iterator<Item = SocketAddr> {
        self.ports.iter().flat_map(move |port| {
            let endpoints = port.inside.endpoints.iter().chain(port.outside.endpoints.iter());
            let node_port = port.node_port.map(|number| SocketAddr::new(node, number));
            endpoints.map(|endpoint| endpoint.addr).filter(move |addr| addr.ip() == node).chain(node_port)
        })
    }

    fn addresses(&self, node_port_addr: IpAddr) -> Vec<(SocketAddr, Route)> {
        let of_port = |port: &Arc<PortRoute>| {
            let route = |side| Route { port: Arc::clone(port), side };
            let all = self.reach.addresses(port.port, port.node_port, node_port_addr);
            all.map(|(addr, side)| (addr, route(side))).collect::<Vec<_>>()
        };
        self.ports.iter().flat_map(of_port).collect()
    }
}

impl Addressing {
    /// The addresses of a port: the Service's own addresses with its number, and its node port.
    fn addresses(
        &self,
        port: u16,
        node_port: Option<u16>,
        node_port_addr: IpAddr,
    ) -> impl Iterator<Item = (SocketAddr, Side)> {
        let own = match self {
            Addressing::Addresses(addrs) => addrs.as_slice(),
            Addressing::Headless | Addressing::Alias(_) => &[],
        };
        let own = own.iter().map(move |addr| (SocketAddr::new(*addr, port), Side::Inside));
        let node_port = node_port.map(|port| (node_port_addr, port));
        own.chain(node_port.map(|(addr, port)| (SocketAddr::new(addr, port), Side::Outside)))
    }
}

impl Route {
    /// The endpoints that serve it.
    pub(crate) fn backends(&self) -> &Backends {
        match self.side {
            Side::Inside => &self.port.inside,
            Side::Outside => &self.port.outside,
        }
    }
}

impl PortRoute {
    /// Whether it has no endpoint, and traffic would scale its Deployment up.
    pub(crate) fn is_at_zero(&self) -> bool {
        self.wake_timeout.is_some() && self.inside.endpoints.is_empty()
    }

    /// Whether any of its endpoints uses this target port.
    pub(crate) fn is_served_at(&self, port: u16) -> bool {
        self.inside.endpoints.iter().any(|endpoint| endpoint.addr.port() == port)
    }
}

impl fmt::Display for PortRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.name {
            "" => write!(f, "{}", self.port),
            name => write!(f, "{name} ({})", self.port),
        }
    }
}
