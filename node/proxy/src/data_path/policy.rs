//! Checks traffic with the policy enforcer before it goes to an endpoint.
//!
//! Traffic for a pod of another node is checked there, when the link delivers it.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use isopod_node_policy::{Attempt, Denied, Origin, Protocol, is_api_service, is_node_local};
use moka::sync::Cache;
use nix::sys::socket::SockaddrStorage;

use super::{DataPath, Source};
use crate::facts::{Locality, ServiceName};

/// Caches whether an address belongs to this machine. Listing the interfaces is too slow to do for each datagram.
static OWN_ADDRESSES: LazyLock<Cache<IpAddr, bool>> =
    LazyLock::new(|| Cache::builder().max_capacity(4096).time_to_live(Duration::from_secs(1)).build());

impl DataPath {
    /// Checks traffic from a pod or a client of this node to an endpoint, and records a denial. `service` is the Service
    /// through which the endpoint was chosen.
    pub(crate) fn permit(
        &self,
        caller: Source,
        (addr, place): (SocketAddr, Locality),
        service: Option<&ServiceName>,
        protocol: Protocol,
    ) -> Result<(), Denied> {
        if self.policy.allows_all() {
            return Ok(());
        }
        let is_pod = !caller.is_ingress && self.is_pod_address(caller.addr);
        let from = if is_pod { Origin::Pod(caller.addr) } else { Origin::Client(caller.addr) };
        let attempt = Attempt { from, to: addr, protocol };
        if self.is_pod_address(addr.ip()) {
            if place != Locality::Here && !self.reaches_pod(addr, protocol) {
                // An endpoint that does not name its node is dialled even if no pod listens there.
                self.limit_endpoint(attempt, service)?;
            }
            // Only this machine reaches a pod's own address, and a pod's node is always allowed.
            let is_node = !is_pod && !caller.is_ingress && service.is_none();
            return if is_node { Ok(()) } else { self.policy.check(attempt) };
        }
        if place == Locality::Here {
            // Either a host port of a `wasi:http` pod, or an address that will not be dialled.
            let uid = self.local.slot(addr).registered().as_ref().map(|local| local.pod.uid.clone());
            if let Some(to) = uid.and_then(|uid| self.policy.behind_host_port(&uid, addr.port())) {
                return self.policy.check(Attempt { to, ..attempt });
            }
        } else if self.peers.owner(addr.ip()).is_some() || self.peer_for(addr, place).is_err() {
            return Ok(());
        }
        self.limit_endpoint(attempt, service)?;
        self.policy.check(attempt)
    }

    fn reaches_pod(&self, addr: SocketAddr, protocol: Protocol) -> bool {
        match protocol {
            Protocol::Tcp => {
                self.local.network(addr.ip()).is_some()
                    || self.local.lookup(addr).is_some()
                    || self.local.listens(addr)
            }
            Protocol::Udp => self.takes_datagrams(addr),
        }
    }

    /// Checks an endpoint that is not a pod against the limits of its Service's namespace, or else of the caller's.
    fn limit_endpoint(&self, attempt: Attempt<'_>, service: Option<&ServiceName>) -> Result<(), Denied> {
        match (service, attempt.from) {
            (Some(service), _) if is_api_service(&service.namespace, &service.name) => Ok(()),
            (Some(service), _) => self
                .within_limits(&service.namespace, attempt.to)
                .inspect_err(|denied| self.policy.count(&service.namespace, *denied)),
            // A restricted pod does not gain access to an address just because some Service lists it.
            (None, Origin::Pod(addr)) => self
                .within_limits(&self.policy.namespace(addr).unwrap_or_default(), attempt.to)
                .inspect_err(|denied| self.policy.record(attempt, *denied)),
            (None, _) => Ok(()),
        }
    }

    /// Checks a stream from another node to a pod of this one, and records a denial.
    pub(crate) fn permit_link(&self, attempt: Attempt<'_>) -> Result<(), Denied> {
        if self.policy.allows_all() {
            return Ok(());
        }
        // All other ports at the address of a `hostNetwork` pod are those of the node's programs.
        let to = attempt.to;
        if attempt.from.remote_namespace().is_some_and(|namespace| self.policy.is_confined(namespace))
            && self.local.is_on_host(to.ip())
            && self
                .local
                .uid_at(to.ip())
                .and_then(|uid| self.policy.behind_host_port(&uid, to.port()))
                .is_none()
        {
            return Err(Denied::Node);
        }
        self.policy.check(attempt)
    }

    fn within_limits(&self, namespace: &str, to: SocketAddr) -> Result<(), Denied> {
        if self.policy.is_confined(namespace) && self.is_node_or_link(to.ip()) {
            Err(Denied::Node)
        } else if self.policy.is_below_ceiling(namespace, &to.ip().to_string(), Some(to.port())) {
            Ok(())
        } else {
            Err(Denied::Ceiling)
        }
    }

    /// Whether the address is link-local, this machine's, which includes its pod range, or another node's.
    pub(crate) fn is_node_or_link(&self, addr: IpAddr) -> bool {
        let addr = addr.to_canonical();
        is_node_local(addr)
            || addr == self.node_addr
            || self.is_pod_address(addr)
            || self.peers.is_node_address(addr)
            || OWN_ADDRESSES.get_with(addr, || is_own(addr))
    }

    /// Closes idle connections whenever a pod's labels change: other nodes admitted them for the old labels.
    pub(crate) async fn follow_relabels(self: Arc<Self>) {
        let mut relabels = self.policy.relabels();
        while relabels.changed().await.is_ok() {
            self.endpoints.close_idle(|endpoint| endpoint.place != Locality::Here);
        }
    }
}

/// True if the kernel cannot be queried.
fn is_own(addr: IpAddr) -> bool {
    let ip = |own: SockaddrStorage| {
        let v4 = own.as_sockaddr_in().map(|own| IpAddr::V4(own.ip()));
        v4.or_else(|| own.as_sockaddr_in6().map(|own| IpAddr::V6(own.ip())))
    };
    let interfaces = nix::ifaddrs::getifaddrs().ok();
    interfaces.is_none_or(|mut all| all.any(|interface| interface.address.and_then(ip) == Some(addr)))
}
