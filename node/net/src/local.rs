//! The interfaces between pods and the proxy within one process.
//!
//! The runtime implements [`HttpHandler`] for a running container, and sends its guests' traffic through
//! [`Outbound`]. The agent registers each handler under its pod's address in [`LocalPods`]. The proxy listens on
//! those addresses, calls the handlers without a socket, and implements [`Outbound`].

mod pods;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use isopod_spec::core::pod::egress::Egress;

pub use self::pods::{DatagramPort, Listening, LocalPods, NetNsGuard, Port, Receiving, Registration};
pub use self::pods::{ListenerGuard, Slot};
use crate::body::{Body, BoxError};
use crate::traffic::{Stream, Traffic};

/// The attributes of a pod that the network and the runtime need.
#[derive(Debug, Clone)]
pub struct PodIdentity {
    /// The pod's namespace; unqualified names are looked up there.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid.
    pub uid: String,
    /// The pod's address.
    pub addr: IpAddr,
    /// The destinations outside the cluster that it may reach, in addition to those allowed for all pods of the node.
    pub egress: Egress,
    /// The pod's traffic counters.
    pub traffic: Arc<Traffic>,
}

impl PodIdentity {
    /// Maps 127.0.0.1 and ::1, which the pod's containers share, to the pod's own address. The rest of 127.0.0.0/8 is
    /// unchanged, because it may belong to the cluster.
    pub fn meant(&self, addr: SocketAddr) -> SocketAddr {
        let is_loopback = match addr.ip() {
            IpAddr::V4(addr) => addr.octets() == [127, 0, 0, 1],
            IpAddr::V6(addr) => addr.is_loopback(),
        };
        if is_loopback { SocketAddr::new(self.addr, addr.port()) } else { addr }
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// The address of the calling pod or external client.
    pub addr: IpAddr,
}

/// Handles the HTTP requests of one running container.
pub trait HttpHandler: Send + Sync {
    /// Handles one request. Dropping the future cancels the request.
    ///
    /// Called from serving threads: slow or CPU-bound work belongs in the future or elsewhere.
    fn call(
        &self,
        caller: Caller,
        req: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, CallError>>;
}

/// Why a handler produced no response. The proxy responds instead, with the status given here.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The container is stopping or at its request limit. None of the request was read, so it may be retried on another
    /// pod: 503 if there is none.
    #[error("the container is not accepting requests")]
    Refused(Box<Request<Body>>),
    /// The container cannot respond, and may have read some of the request: 503.
    #[error("the container is unavailable")]
    Unavailable,
    /// The guest trapped; the text is the trap and its first frames: 500.
    #[error("the container trapped: {0}")]
    Trap(String),
    /// The guest ended without a response: 502.
    #[error("the container ended without a response")]
    NoResponse,
    /// The request's body exceeds the container's limit: 413.
    #[error("the request body is too large")]
    BodyTooLarge,
    /// The guest exceeded its timeout: 504.
    #[error("the container took too long to respond")]
    Timeout,
}

/// A pod's outbound HTTP requests and name lookups. Implemented by the proxy.
pub trait Outbound: Send + Sync {
    /// Sends a request of the pod `from`. Its URI has an authority.
    ///
    /// The authority is looked up as a cluster name (`svc`, `svc.ns`, `svc.ns.svc.cluster.local`, a pod of a headless
    /// service) or a cluster address first; other hosts need an egress rule. As over a network, a Service without a
    /// responding pod yields a response (503), not an error.
    fn send(
        &self,
        from: &PodIdentity,
        req: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, OutboundError>>;

    /// The authority of requests that name none. Without one, such requests are invalid.
    fn default_authority(&self) -> Option<&'static str> {
        None
    }

    /// Resolves a cluster name, or an external host that the pod may reach. `None` if there is no such name.
    fn resolve(&self, from: &PodIdentity, name: &str) -> BoxFuture<'static, Option<Vec<IpAddr>>>;

    /// Connects the pod `from` to a Service, to another pod, or to an external address that an egress rule allows. The
    /// default implementation denies all connections.
    fn connect(
        &self,
        from: &PodIdentity,
        to: SocketAddr,
    ) -> BoxFuture<'static, Result<Connected, OutboundError>> {
        let _ = from;
        Box::pin(std::future::ready(Err(OutboundError::Denied { host: to.to_string() })))
    }

    /// The address to which the pod must send a datagram for `to` from its port `port`: that of the receiver, or of a
    /// relay. `last`, the previous result, is reused while that pod is an endpoint of the Service; without it, a port
    /// maps to the same pod until that pod is removed or another is added. Call it for each datagram.
    fn datagram(
        &self,
        from: &PodIdentity,
        port: u16,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> Result<SocketAddr, OutboundError> {
        let _ = (from, port, last);
        Err(OutboundError::Denied { host: to.to_string() })
    }
}

/// The remote end of a pod's connection. Given the pod's end, it relays bytes until both sides are done.
pub type Connected = Box<dyn FnOnce(Stream) -> BoxFuture<'static, ()> + Send>;

/// Why a pod's request was not sent, or got no response.
#[derive(Debug, thiserror::Error)]
pub enum OutboundError {
    /// The request cannot be sent: it has no authority, or an unsupported scheme or method.
    #[error("the request cannot be sent: {0}")]
    BadRequest(&'static str),
    /// The name has the form of a cluster name, but does not exist.
    #[error("no such host: {name}")]
    UnknownName {
        /// The name as the guest gave it.
        name: String,
    },
    /// No egress rule allows the host.
    #[error(
        "egress to {host} is denied: allow it in the pod's annotation isopod.dev/egress, or with `isopod run --egress`"
    )]
    Denied {
        /// Host and port as the guest gave them.
        host: String,
    },
    /// No connection could be made.
    #[error("cannot connect to {host}")]
    Connect {
        /// Host and port as the guest gave them.
        host: String,
        /// The connection error.
        #[source]
        source: BoxError,
    },
    /// The connection failed before a response came.
    #[error("no response from {host}")]
    NoResponse {
        /// Host and port as the guest gave them.
        host: String,
        /// The error that ended the connection.
        #[source]
        source: BoxError,
    },
    /// The connection could not be made in time.
    #[error("timed out connecting to {host}")]
    Timeout {
        /// Host and port as the guest gave them.
        host: String,
    },
}
