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

/// Who a pod is, as far as the network and the runtime need to know.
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
    /// What it may reach outside the cluster, beside what all pods of the node may.
    pub egress: Egress,
    /// Counts what it receives and sends.
    pub traffic: Arc<Traffic>,
}

impl PodIdentity {
    /// An address as the pod means it: its containers share one loopback address, which is the pod's own address here.
    /// The rest of 127.0.0.0/8 may be the cluster's.
    pub fn meant(&self, addr: SocketAddr) -> SocketAddr {
        let is_loopback = match addr.ip() {
            IpAddr::V4(addr) => addr.octets() == [127, 0, 0, 1],
            IpAddr::V6(addr) => addr.is_loopback(),
        };
        if is_loopback { SocketAddr::new(self.addr, addr.port()) } else { addr }
    }
}

/// Who sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// The calling pod's address, or the client's where a client called.
    pub addr: IpAddr,
}

/// Answers the HTTP requests of one running container.
pub trait HttpHandler: Send + Sync {
    /// Answers one request; dropping the future gives the request up.
    ///
    /// Called from serving threads: what takes long, or computes, belongs in the future or elsewhere.
    fn call(
        &self,
        caller: Caller,
        req: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, CallError>>;
}

/// Why a handler gave no response. The proxy answers for it, with the status named here.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing of the request was read, and it may be tried on another pod: the container is stopping, or has
    /// all the requests it may have. 503 when there is no other pod.
    #[error("the container is not accepting requests")]
    Refused(Box<Request<Body>>),
    /// The container cannot answer, and may have read some of the request: 503.
    #[error("the container is unavailable")]
    Unavailable,
    /// The guest trapped; the text is the trap and its first frames: 500.
    #[error("the container trapped: {0}")]
    Trap(String),
    /// The guest ended without a response: 502.
    #[error("the container ended without a response")]
    NoResponse,
    /// The request's body is larger than the container takes: 413.
    #[error("the request body is too large")]
    BodyTooLarge,
    /// The guest took longer than it may: 504.
    #[error("the container took too long to respond")]
    Timeout,
}

/// The way out of a pod for HTTP requests and name lookups. Implemented by the proxy.
pub trait Outbound: Send + Sync {
    /// Sends a request of the pod `from`. Its URI has an authority.
    ///
    /// The authority is looked up as a cluster name (`svc`, `svc.ns`, `svc.ns.svc.cluster.local`, a pod of a
    /// headless service) or a cluster address first; other hosts need an egress rule. Like over a network, a
    /// service without a pod that answers is a response (503), not an error.
    fn send(
        &self,
        from: &PodIdentity,
        req: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, OutboundError>>;

    /// The authority of requests that name none. Without one, such requests are invalid.
    fn default_authority(&self) -> Option<&'static str> {
        None
    }

    /// The addresses of a name of the cluster, or of a host outside that the pod may reach; `None` if there is none.
    fn resolve(&self, from: &PodIdentity, name: &str) -> BoxFuture<'static, Option<Vec<IpAddr>>>;

    /// Connects the pod `from` to an address: of a Service, of another pod, or outside where an egress rule allows it.
    /// A way out that carries no connections denies it.
    fn connect(
        &self,
        from: &PodIdentity,
        to: SocketAddr,
    ) -> BoxFuture<'static, Result<Connected, OutboundError>> {
        let _ = from;
        Box::pin(std::future::ready(Err(OutboundError::Denied { host: to.to_string() })))
    }

    /// Where a datagram for `to` has to be sent from the pod's own port `port`: the address of whoever takes it, or one
    /// that is carried on. `last`, the answer of last time, stays while that pod is one of the Service's; without it a port
    /// keeps its pod until that goes or another comes. Ask for each datagram.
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

/// The far end of a pod's connection: given the pod's own end, it carries the bytes until both are done.
pub type Connected = Box<dyn FnOnce(Stream) -> BoxFuture<'static, ()> + Send>;

/// Why a pod's request was not sent, or got no response.
#[derive(Debug, thiserror::Error)]
pub enum OutboundError {
    /// The request cannot be sent as it is: no authority, a scheme or method that is not carried.
    #[error("the request cannot be sent: {0}")]
    BadRequest(&'static str),
    /// The name looks like a cluster name, and names nothing.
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
        /// What the attempt failed with.
        #[source]
        source: BoxError,
    },
    /// The connection failed before a response came.
    #[error("no response from {host}")]
    NoResponse {
        /// Host and port as the guest gave them.
        host: String,
        /// What ended the connection.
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
