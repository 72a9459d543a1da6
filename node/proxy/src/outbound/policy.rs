//! Applies NetworkPolicies and the limits of a confined namespace to a pod's traffic to external hosts.
//!
//! Both apply to addresses. So for a pod that they may restrict, a name is resolved first, and the request goes only to
//! the addresses that passed: the name cannot change in between, and no pooled connection of another pod is used.

use std::net::{IpAddr, SocketAddr};

use http::{Request, Response};
use isopod_node_net::body::Body;
use isopod_node_net::local::{OutboundError, PodIdentity};
use isopod_node_policy::{Attempt, Denied, Origin, Protocol};
use isopod_spec::core::pod::egress::{NODE_HOST_ADDRESS, is_node_host};

use super::OutboundProxy;

impl OutboundProxy {
    /// Fails unless the pod may reach this external host. The addresses of a name are checked when a request is sent.
    pub(super) fn check_outside(
        &self,
        from: &PodIdentity,
        host: &str,
        port: u16,
        protocol: Protocol,
    ) -> Result<(), OutboundError> {
        self.outside.check(from, host, port)?;
        let Some(addr) = address_of(host).filter(|_| !self.path.policy.allows_all()) else { return Ok(()) };
        let attempt = attempt(from, addr, port, protocol);
        self.decide(from, attempt).map_err(|denied| self.deny(attempt, host, denied))
    }

    /// Sends a request to a host that [`Self::check_outside`] has passed.
    pub(super) async fn send_outside(
        &self,
        from: &PodIdentity,
        host: &str,
        port: u16,
        request: Request<Body>,
    ) -> Result<Response<Body>, OutboundError> {
        if address_of(host).is_some() || !self.path.policy.limits_addresses(&from.namespace) {
            return self.outside.send(host, port, None, request).await;
        }
        let (mut allowed, mut denial) = (Vec::new(), None);
        for addr in self.outside.resolve_cached(from, host).await {
            let attempt = attempt(from, addr, port, Protocol::Tcp);
            match self.decide(from, attempt) {
                Ok(()) => allowed.push(addr),
                Err(denied) => denial = denial.or(Some((attempt, denied))),
            }
        }
        match denial {
            _ if !allowed.is_empty() => self.outside.send(host, port, Some(allowed), request).await,
            Some((attempt, denied)) => Err(self.deny(attempt, host, denied)),
            None => {
                let source = "the name does not resolve, or only to loopback or link-local addresses".into();
                Err(OutboundError::Connect { host: format!("{host}:{port}"), source })
            }
        }
    }

    fn decide(&self, from: &PodIdentity, attempt: Attempt<'_>) -> Result<(), Denied> {
        let (path, to) = (&self.path, attempt.to);
        if path.policy.is_confined(&from.namespace)
            && path.is_node_or_link(to.ip())
            && !self.is_named_by_node(to)
        {
            return Err(Denied::Node);
        }
        path.policy.decide(attempt)
    }

    /// Whether the node's own `--egress` names this exact address, which is its administrator's decision.
    fn is_named_by_node(&self, to: SocketAddr) -> bool {
        self.outside.egress.rules().iter().any(|rule| {
            address_of(&rule.host()) == Some(to.ip()) && rule.port().is_none_or(|port| port == to.port())
        })
    }

    fn deny(&self, attempt: Attempt<'_>, host: &str, denied: Denied) -> OutboundError {
        self.path.policy.record(attempt, denied);
        OutboundError::Connect { host: format!("{host}:{}", attempt.to.port()), source: denied.into() }
    }
}

fn address_of(host: &str) -> Option<IpAddr> {
    if is_node_host(host) { Some(NODE_HOST_ADDRESS.into()) } else { host.parse().ok() }
}

fn attempt(from: &PodIdentity, to: IpAddr, port: u16, protocol: Protocol) -> Attempt<'static> {
    Attempt { from: Origin::Pod(from.addr), to: SocketAddr::new(to.to_canonical(), port), protocol }
}
