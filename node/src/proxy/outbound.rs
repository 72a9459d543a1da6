//! Requests of pods: to the cluster by a call in this process wherever the other pod is one of this node,
//! to the world outside where a rule allows it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{Method, Request, Response};
use http_body_util::BodyExt;

use super::connection::Server;
use super::datagrams::Doors;
use super::endpoint::Endpoint;
use super::facts::Reach;
use super::outside::Outside;
use super::path::DataPath;
use super::routes::{Route, Routes, ServiceRoute, Side};
use crate::local::{Body, Caller, Connected, Outbound, OutboundError, PodIdentity};
use crate::names::{Lookup, lookup};
use crate::traffic::Traffic;

/// External names followed for one request: a chain that is longer goes in circles.
pub(super) const MAX_ALIASES: usize = 8;

/// The way out for this node's pods.
#[derive(Clone)]
pub(crate) struct Out {
    pub(crate) path: Arc<DataPath>,
    pub(crate) outside: Arc<Outside>,
    /// Speaks HTTP with pods that open a connection by themselves.
    pub(crate) server: Arc<Server>,
    pub(super) doors: Arc<Doors>,
    pub(super) relays: Arc<Doors>,
}

/// Where a request or a connection goes.
pub(super) enum Destination {
    Service(Route),
    Pod(Arc<Endpoint>),
    /// A host outside.
    Outside {
        host: String,
        port: u16,
    },
}

impl Outbound for Out {
    fn send(
        &self,
        from: &PodIdentity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, OutboundError>> {
        let destination = self.destination(from, &request);
        let path = Arc::clone(&self.path);
        // Shared by all threads: a call in process does not touch it.
        let is_outside = matches!(destination, Ok(Destination::Outside { .. }));
        let outside = is_outside.then(|| Arc::clone(&self.outside));
        let (caller, traffic) = (Caller { addr: from.addr }, Arc::clone(&from.traffic));
        Box::pin(async move {
            let destination = destination?;
            let request = request.map(|body| traffic.count(body, Traffic::sent));
            let answer = match destination {
                Destination::Service(route) => path.forward(route, caller, request).await,
                Destination::Pod(endpoint) => path.call_pod(&endpoint, caller, request).await,
                Destination::Outside { host, port } => {
                    let outside = outside.expect("taken for this destination");
                    let answer = outside.send(&host, port, request).await?;
                    return Ok(answer.map(|body| traffic.count(body, Traffic::received)));
                }
            };
            Ok(answer.map(|body| traffic.count(body.boxed_unsync(), Traffic::received)))
        })
    }

    fn connect(
        &self,
        from: &PodIdentity,
        to: SocketAddr,
    ) -> BoxFuture<'static, Result<Connected, OutboundError>> {
        self.carry(from, to)
    }

    fn datagram(
        &self,
        from: &PodIdentity,
        port: u16,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> Result<SocketAddr, OutboundError> {
        self.datagram_to(from, port, to, last)
    }

    fn resolve(&self, from: &PodIdentity, name: &str) -> BoxFuture<'static, Option<Vec<IpAddr>>> {
        let found = match self.follow(name, &from.namespace) {
            _ if is_localhost(name) => Some(vec![from.addr]),
            Followed::Service(service) => Some(service.resolved()),
            Followed::Addr(addr) => Some(vec![addr]),
            Followed::Nothing => None,
            Followed::Outside(host) => {
                let (outside, from) = (Arc::clone(&self.outside), from.clone());
                return Box::pin(async move { outside.resolve(&from, &host).await });
            }
        };
        Box::pin(std::future::ready(found))
    }
}

/// What a name leads to, behind all external names.
enum Followed {
    Service(Arc<ServiceRoute>),
    Addr(IpAddr),
    Outside(String),
    Nothing,
}

impl Out {
    fn follow(&self, name: &str, namespace: &str) -> Followed {
        let routes: &Routes = &self.path.routes();
        let mut found = lookup(name, namespace, routes);
        let mut outside = name.to_owned();
        for _ in 0..MAX_ALIASES {
            let service = match found {
                Lookup::Service(service) => service,
                Lookup::Host(_, addr) | Lookup::Pod(addr) => return Followed::Addr(addr),
                Lookup::NoSuchName => return Followed::Nothing,
                Lookup::Foreign => return Followed::Outside(outside),
            };
            let Reach::Alias(target) = &service.reach else { return Followed::Service(service) };
            // An external name is never completed by search domains.
            outside = target.trim_end_matches('.').to_owned();
            found = lookup(&format!("{outside}."), namespace, routes);
        }
        Followed::Nothing
    }

    fn destination(&self, from: &PodIdentity, request: &Request<Body>) -> Result<Destination, OutboundError> {
        if request.method() == Method::CONNECT {
            return Err(OutboundError::BadRequest("CONNECT is not carried"));
        }
        let uri = request.uri();
        let authority = uri.authority().ok_or(OutboundError::BadRequest("its URI names no host"))?;
        let host = bare_host(authority);
        let port = port_of(authority, uri.scheme());
        let destination = match host.parse::<IpAddr>() {
            Ok(addr) => Ok(self.to_address(from.meant(SocketAddr::new(addr, port)))),
            Err(_) if is_localhost(host) => Ok(self.to_address(SocketAddr::new(from.addr, port))),
            Err(_) => self.to_name(host, port, from),
        };
        if let Ok(Destination::Outside { host, port }) = &destination {
            self.outside.check(from, host, *port)?;
            return destination;
        }
        let is_unknown = matches!(destination, Err(OutboundError::UnknownName { .. }));
        if uri.scheme() == Some(&Scheme::HTTPS) && !is_unknown {
            return Err(OutboundError::BadRequest("names of the cluster are reached by http, not https"));
        }
        destination
    }

    pub(super) fn to_address(&self, addr: SocketAddr) -> Destination {
        if let Some(route) = self.path.routes().by_addr(addr) {
            return Destination::Service(route.clone());
        }
        // No Service may name it, and it may answer all the same.
        let unnamed = || Some(self.path.endpoints.intern(addr, self.path.place_of(addr.ip())?));
        match self.path.endpoints.get(addr).or_else(unnamed) {
            Some(endpoint) => Destination::Pod(endpoint),
            None => Destination::Outside { host: addr.ip().to_string(), port: addr.port() },
        }
    }

    fn to_name(&self, name: &str, port: u16, from: &PodIdentity) -> Result<Destination, OutboundError> {
        match self.follow(name, &from.namespace) {
            Followed::Service(service) => to_service(&service, name, port),
            Followed::Addr(addr) => Ok(self.to_address(SocketAddr::new(addr, port))),
            Followed::Outside(host) => Ok(Destination::Outside { host, port }),
            Followed::Nothing => Err(OutboundError::UnknownName { name: name.to_owned() }),
        }
    }
}

/// A port of a Service. A headless one has no address of its own: its name leads to its pods, at their ports.
fn to_service(service: &ServiceRoute, name: &str, port: u16) -> Result<Destination, OutboundError> {
    let found = match service.reach {
        Reach::Headless => service.ports.iter().find(|known| known.is_served_at(port)),
        Reach::Addresses(_) | Reach::Alias(_) => service.port(port),
    };
    if let Some(found) = found {
        return Ok(Destination::Service(Route { port: Arc::clone(found), side: Side::Inside }));
    }
    let known: Vec<String> = service.ports.iter().map(ToString::to_string).collect();
    let source = format!("service {} has no port {port}; it has {}", service.name, known.join(", ")).into();
    Err(OutboundError::Connect { host: format!("{name}:{port}"), source })
}

/// The host of an authority, without the brackets of an IPv6 address.
fn bare_host(authority: &Authority) -> &str {
    let host = authority.host();
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn port_of(authority: &Authority, scheme: Option<&Scheme>) -> u16 {
    authority.port_u16().unwrap_or(if scheme == Some(&Scheme::HTTPS) { 443 } else { 80 })
}

/// Whether a name is the pod's own (RFC 6761 §6.3).
pub(super) fn is_localhost(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    name.eq_ignore_ascii_case("localhost")
}
