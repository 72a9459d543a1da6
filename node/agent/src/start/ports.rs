//! Opens a container's ports on the pod's address, and its host ports on the machine.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use isopod_docker::Sandbox;
use isopod_node_client::events::Kind;
use isopod_node_net::local::{DatagramPort, HttpHandler, PodIdentity, Port, Registration};
use isopod_node_net::netns::HostRoutes;
use isopod_node_net::port_relay::{Admit, PodNetwork, PortRelay};
use isopod_node_pod::identity::identity;
use isopod_node_pod::state::{WaitingReason, spec};
use isopod_node_policy::{Attempt, Origin, Protocol};
use k8s_openapi::api::core::v1::{Container as Declared, ContainerPort};

use super::{Request, StartError, Starter};

/// The port of an HTTP container that declares none.
const DEFAULT_PORT: u16 = 80;

impl Starter {
    /// Registers an HTTP container's handler on its declared ports.
    pub(super) fn register(
        &self,
        request: &Request,
        handler: &Arc<dyn HttpHandler>,
        exposed: &[u16],
    ) -> Result<Vec<Registration>, StartError> {
        self.warn_unopened(request, |port| !is_tcp(port));
        let pod = identity(&request.pod, request.address, &self.local);
        // For a host port, the machine's address identifies the pod.
        let by_host = host_ports(&request.declared, is_tcp, self.host.address);
        let by_host = by_host.map(|(at, _)| (PodIdentity { addr: at.ip(), ..pod.clone() }, at.port()));
        let own = ports(&request.declared).into_iter().map(|port| (pod.clone(), port));
        let mut registrations = Vec::new();
        for (pod, port) in own.chain(by_host) {
            if self.local.is_taken(SocketAddr::new(pod.addr, port)) {
                return Err(taken(port, if pod.addr == request.address { "pod" } else { "machine" }));
            }
            registrations.push(self.local.register(Arc::new(pod), port, handler.clone()));
        }
        // An image's `EXPOSE` counts only for a container that declares no port, and only where the port is free.
        for &port in exposed.iter().filter(|_| tcp_ports(&request.declared).is_empty()) {
            if !self.local.is_taken(SocketAddr::new(pod.addr, port)) {
                registrations.push(self.local.register(Arc::new(pod.clone()), port, handler.clone()));
            }
        }
        Ok(registrations)
    }

    /// The TCP ports on which a command may listen with its own sockets.
    pub(super) fn own_ports(&self, request: &Request) -> Result<Vec<Port>, StartError> {
        let own = |port| self.local.port(SocketAddr::new(request.address, port));
        tcp_ports(&request.declared)
            .into_iter()
            .map(|port| own(port).ok_or_else(|| taken(port, "pod")))
            .collect()
    }

    /// The UDP ports on which a command may receive datagrams.
    pub(super) fn datagram_ports(&self, request: &Request) -> Vec<DatagramPort> {
        let own = |port| self.local.datagram_port(SocketAddr::new(request.address, port));
        numbers(&request.declared, is_udp).into_iter().map(own).collect()
    }

    /// Opens a Docker container's declared ports. A failure is reported as an event, and the container still runs.
    pub(super) fn open(&self, request: &Request, sandbox: &Sandbox) -> Vec<PortRelay> {
        // With `hostNetwork` the container opens them itself.
        let Some(network) = sandbox.network() else {
            self.local.share_host(request.address);
            return Vec::new();
        };
        let wanted = |is_wanted| {
            let own = numbers(&request.declared, is_wanted).into_iter();
            let own = own.map(|port| (SocketAddr::new(request.address, port), port));
            own.chain(host_ports(&request.declared, is_wanted, self.host.address)).collect()
        };
        self.open_all(request, &PodNetwork::Into(network.clone()), wanted)
    }

    /// Opens a command's host ports, relaying them to its own sockets on the pod's address.
    pub(super) fn open_own(&self, request: &Request) -> Vec<PortRelay> {
        let wanted = |is_wanted| host_ports(&request.declared, is_wanted, self.host.address).collect();
        self.open_all(request, &PodNetwork::Here(self.local.clone()), wanted)
    }

    /// Opens relays to the pod's ports. `wanted` returns the listen addresses and target ports for a protocol.
    fn open_all(
        &self,
        request: &Request,
        way: &PodNetwork,
        wanted: impl Fn(fn(&ContainerPort) -> bool) -> Vec<(SocketAddr, u16)>,
    ) -> Vec<PortRelay> {
        self.warn_unopened(request, |port| !is_tcp(port) && !is_udp(port));
        let inside = |port| SocketAddr::new(request.address, port);
        let traffic = self.local.traffic(request.address);
        let failed = |at: SocketAddr, port: u16, error: &io::Error| {
            let message = format!(
                "Cannot listen on {at} on this machine: {error}. Port {port} of the pod is still \
                 reachable within the cluster"
            );
            self.emit_event(request, Kind::Warning, "ListenFailed", message);
        };
        let connections = wanted(is_tcp).into_iter().filter_map(|(at, port)| {
            let (to, way, traffic) = (inside(port), way.clone(), Arc::clone(&traffic));
            let admit = self.admit(at, to, Protocol::Tcp);
            let open = move || PortRelay::open_for(admit.clone(), at, to, way.clone(), Arc::clone(&traffic));
            PortRelay::when_free(open, |error| failed(at, port, error))
        });
        let datagrams = wanted(is_udp).into_iter().filter_map(|(at, port)| {
            let (taken, to, way) = (self.local.datagram_port(at), inside(port), way.clone());
            let admit = self.admit(at, to, Protocol::Udp);
            PortRelay::when_free(
                move || PortRelay::take_for(admit.clone(), &taken, to, way.clone()),
                |error| failed(at, port, error),
            )
        });
        connections.chain(datagrams).collect()
    }

    /// Applies NetworkPolicies to the clients of a host port. At the pod's own address, a client is the node itself or
    /// has passed the proxy's check.
    fn admit(&self, at: SocketAddr, to: SocketAddr, protocol: Protocol) -> Admit {
        let (policy, is_own) = (self.policy.clone(), at == to);
        Arc::new(move |client: IpAddr| {
            is_own
                || policy.check(Attempt { from: Origin::Client(client.to_canonical()), to, protocol }).is_ok()
        })
    }

    /// Warns about host ports that the scheduler reserves for the pod but that cannot be opened.
    fn warn_unopened(&self, request: &Request, is_unopened: fn(&ContainerPort) -> bool) {
        if spec(&request.pod).host_network == Some(true) {
            return;
        }
        for port in request.declared.ports.iter().flatten() {
            let Some(number) = port.host_port.filter(|port| *port != 0) else { continue };
            let why = if is_unopened(port) {
                let protocol = port.protocol.as_deref().unwrap_or("TCP");
                format!("protocol {protocol} is not supported for this container")
            } else if let Err(asked) = host_address(port, self.host.address) {
                format!(
                    "hostIP {asked} is not an address of this machine, or is reserved for pods and Services"
                )
            } else {
                continue;
            };
            let message = format!("hostPort {number} is reserved for the pod, but not opened: {why}");
            self.emit_event(request, Kind::Warning, "HostPortNotOpened", message);
        }
    }
}

fn taken(port: u16, whose: &str) -> StartError {
    let message = format!("port {port} of the {whose} is in use by another container");
    StartError { reason: WaitingReason::RunContainerError, message }
}

/// The ports on which a container serves HTTP.
pub fn ports(declared: &Declared) -> Vec<u16> {
    let numbers = tcp_ports(declared);
    if numbers.is_empty() { vec![DEFAULT_PORT] } else { numbers }
}

/// The TCP ports that a container declares.
pub(super) fn tcp_ports(declared: &Declared) -> Vec<u16> {
    numbers(declared, is_tcp)
}

fn numbers(declared: &Declared, is_wanted: fn(&ContainerPort) -> bool) -> Vec<u16> {
    let wanted = declared.ports.iter().flatten().filter(|port| is_wanted(port));
    let mut numbers: Vec<u16> = wanted.filter_map(|port| u16::try_from(port.container_port).ok()).collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

fn is_tcp(port: &ContainerPort) -> bool {
    port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
}

fn is_udp(port: &ContainerPort) -> bool {
    port.protocol.as_deref() == Some("UDP")
}

/// A container's host ports, each with its container port. Without a `hostIP` they listen on `host`, never on all
/// addresses.
fn host_ports(
    declared: &Declared,
    is_wanted: fn(&ContainerPort) -> bool,
    host: IpAddr,
) -> impl Iterator<Item = (SocketAddr, u16)> {
    let wanted = declared.ports.iter().flatten().filter(move |port| is_wanted(port));
    wanted.filter_map(move |port| {
        let number = u16::try_from(port.host_port?).ok().filter(|number| *number != 0)?;
        let address = host_address(port, host).ok()?;
        Some((SocketAddr::new(address, number), u16::try_from(port.container_port).ok()?))
    })
}

/// The listen address of a host port. The error is a `hostIP` that is not the machine's, where the pod would intercept
/// other traffic.
fn host_address(port: &ContainerPort, host: IpAddr) -> Result<IpAddr, IpAddr> {
    let asked = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
    let asked = asked.map(|address| address.to_canonical());
    let Some(asked) = asked.filter(|asked| !asked.is_unspecified() && *asked != host) else {
        return Ok(host);
    };
    let is_own = match asked {
        // The ranges of Services and of all nodes' pods are somewhere in the rest of 127.0.0.0/8.
        IpAddr::V4(asked) if asked.is_loopback() => matches!(asked.octets(), [127, 0, 0, _]),
        _ => !HostRoutes::cover(asked) && UdpSocket::bind((asked, 0)).is_ok(),
    };
    if is_own { Ok(asked) } else { Err(asked) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_of_the_machine_are_opened_at_one_address() {
        let declared: Declared = serde_json::from_value(json!({"name": "c", "ports": [
            {"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}, {"containerPort": 53, "hostPort": 53, "protocol": "UDP"},
            {"containerPort": 82, "hostPort": 8082, "hostIP": "0.0.0.0"},
            {"containerPort": 83, "hostPort": 8083, "hostIP": "127.0.0.5"}]}))
        .unwrap();
        let found = |is_wanted| host_ports(&declared, is_wanted, "127.0.0.1".parse().unwrap());
        let datagrams: Vec<_> = found(is_udp).map(|(at, port)| format!("{at} {port}")).collect();
        assert_eq!(datagrams, ["127.0.0.1:53 53"]);
        let found: Vec<_> = found(is_tcp).map(|(at, port)| format!("{at} {port}")).collect();
        assert_eq!(found, ["127.0.0.1:8080 80", "127.0.0.1:8082 82", "127.0.0.5:8083 83"]);
        assert_eq!(tcp_ports(&declared), [80, 81, 82, 83]);
    }

    #[test]
    fn no_port_is_opened_at_an_address_of_others() {
        for (asked, is_opened) in [
            ("127.7.0.1", true),
            ("127.0.0.1", true),
            ("127.42.0.5", false),
            ("::ffff:127.42.0.5", false),
            ("127.43.0.1", false),
            ("203.0.113.7", false),
        ] {
            let ports = json!([{"containerPort": 80, "hostPort": 8080, "hostIP": asked}]);
            let declared: Declared = serde_json::from_value(json!({"name": "c", "ports": ports})).unwrap();
            let mut found = host_ports(&declared, is_tcp, "127.7.0.1".parse().unwrap());
            assert_eq!(found.next().is_some(), is_opened, "{asked}");
        }
    }
}
