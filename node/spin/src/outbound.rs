//! The outbound path of one component: its allowed hosts, and calls to its own application.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::{BoxFuture, ready};
use http::{Request, Response, StatusCode};
use isopod_node_net::body::Body;
use isopod_node_net::local::{
    CallError, Caller, Connected, HttpHandler as _, Outbound, OutboundError, PodIdentity,
};
use isopod_spin::hosts::{INTERNAL, Rule, SELF, default_port};

use crate::router::{Router, text};

/// Forwards the traffic that the component's manifest allows to the pod's outbound path.
pub struct ComponentOutbound {
    /// The component's `allowed_outbound_hosts`.
    pub rules: Vec<Rule>,
    /// The router of the component's application.
    pub router: Arc<Router>,
    /// The pod's outbound path.
    pub pod: Arc<dyn Outbound>,
}

impl ComponentOutbound {
    /// Checks a destination against the manifest.
    pub fn check(&self, scheme: &str, host: &str, port: u16) -> Result<(), OutboundError> {
        if self.rules.iter().any(|rule| rule.allows(scheme, host, port)) {
            return Ok(());
        }
        Err(denied(format!("{scheme}://{host}:{port}")))
    }

    /// Sockets use addresses, not names, so the manifest limits the port and the pod's egress rules limit the host.
    fn check_socket(&self, scheme: &str, to: SocketAddr) -> Result<(), OutboundError> {
        if self.rules.iter().any(|rule| rule.allows_socket(to.port())) {
            return Ok(());
        }
        Err(denied(format!("{scheme}://{to}")))
    }
}

impl Outbound for ComponentOutbound {
    fn send(
        &self,
        from: &PodIdentity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, OutboundError>> {
        let uri = request.uri().clone();
        let scheme = uri.scheme_str().unwrap_or("http");
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
        let host = if host == "self" { SELF } else { &host };
        if let Err(error) = self.check(scheme, host, uri.port_u16().or(default_port(scheme)).unwrap_or(0)) {
            return Box::pin(ready(Err(error)));
        }
        let caller = Caller { addr: from.addr };
        let responding = match host.strip_suffix(INTERNAL) {
            Some(id) => self.router.call_component(id, caller, request),
            None if host == SELF => Some(self.router.call(caller, request)),
            None => return self.pod.send(from, request),
        };
        let name = host.to_owned();
        Box::pin(async move {
            let responding = responding.ok_or(OutboundError::UnknownName { name })?;
            Ok(responding.await.unwrap_or_else(|error| error_response(&error)))
        })
    }

    fn default_authority(&self) -> Option<&'static str> {
        Some(SELF)
    }

    fn resolve(&self, from: &PodIdentity, name: &str) -> BoxFuture<'static, Option<Vec<IpAddr>>> {
        self.pod.resolve(from, name)
    }

    fn connect(
        &self,
        from: &PodIdentity,
        to: SocketAddr,
    ) -> BoxFuture<'static, Result<Connected, OutboundError>> {
        match self.check_socket("tcp", to) {
            Ok(()) => self.pod.connect(from, to),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn datagram(
        &self,
        from: &PodIdentity,
        port: u16,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> Result<SocketAddr, OutboundError> {
        self.check_socket("udp", to)?;
        self.pod.datagram(from, port, to, last)
    }
}

fn denied(url: String) -> OutboundError {
    let advice = "add it to the component's allowed_outbound_hosts in spin.toml";
    OutboundError::Connect {
        host: url,
        source: Box::new(io::Error::new(io::ErrorKind::PermissionDenied, advice)),
    }
}

/// The response that the proxy would return for this error. The details are in the container's log.
fn error_response(error: &CallError) -> Response<Body> {
    let status = match error {
        CallError::Refused(_) | CallError::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        CallError::Trap(_) => StatusCode::INTERNAL_SERVER_ERROR,
        CallError::NoResponse => StatusCode::BAD_GATEWAY,
        CallError::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        CallError::Timeout => StatusCode::GATEWAY_TIMEOUT,
    };
    text(status, "")
}
