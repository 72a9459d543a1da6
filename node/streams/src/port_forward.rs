//! Serves port forwarding: TCP connections to a pod's ports, multiplexed on one client connection. `requests` proxies
//! single HTTP requests to pods.
//!
//! The member passes the client's connection through, so the node speaks the client's protocol: SPDY/3.1 inside a
//! WebSocket (kubectl), WebSocket channels (`v4.channel.k8s.io`: browsers and some libraries), or plain SPDY/3.1
//! (older clients).

mod channels;
mod requests;
mod session;
mod wire;

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderMap;
use http::{Request, Response, StatusCode};
use isopod_node_net::local::{LocalPods, Outbound, PodIdentity};
use isopod_node_net::netns::LOCALHOST;
use isopod_node_net::range::Range;
use isopod_node_net::traffic::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::response::{Body, text};
use crate::spdy;
use crate::upgrade::{SPDY, UpgradeRequest, Upgrades, to_spdy, to_web_socket};

/// Maximum concurrent sessions on this node.
const SESSIONS_MAX: usize = 256;
/// Maximum concurrent proxied requests to pods.
const REQUESTS_MAX: usize = 1024;
/// Maximum concurrent pod connections per session, and maximum ports per request.
const CONNECTIONS_MAX: usize = 128;
/// Timeout for connecting to a pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that sends nothing for this long is disconnected. A live one sends pings or data, or reconnects.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);
/// Capacity of the queue to the client, and of the queue to each pod connection.
const QUEUE: usize = 16;
/// Size of the buffer for reading from a pod.
const PIECE_BYTES: usize = 32 << 10;

const SPDY_IN_WEBSOCKET: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNELS: &str = "v4.channel.k8s.io";
const SPDY_PROTOCOL: &str = "portforward.k8s.io";

/// Forwards clients' connections to this node's pods.
#[derive(Clone)]
pub struct PortForwarder {
    pods: PodDialer,
    sessions: Upgrades,
    requests: Upgrades,
}

/// Opens connections to this node's pods.
#[derive(Clone)]
pub struct PodDialer {
    /// The range of pod addresses.
    pub range: Range,
    /// The local pods, with their network namespaces if they have any.
    pub local: LocalPods,
    /// Reaches components for which the node has no socket, as on port 80 without root.
    pub outbound: Option<Arc<dyn Outbound>>,
}

impl PodDialer {
    /// Parses an address, if it is a pod address.
    fn find(&self, address: &str) -> Option<IpAddr> {
        address.parse().ok().filter(|address| self.range.contains(*address))
    }

    /// Connects to a pod's port, declared or not.
    async fn connect(&self, to: SocketAddr) -> io::Result<Stream> {
        let connecting = async {
            match self.local.network(to.ip()) {
                Some(network) => network.connect(to, None).await.map(Stream::from),
                None if self.local.has_socket(to) => TcpStream::connect(to).await.map(Stream::from),
                None => self.connect_in_process(to).await,
            }
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        stream.set_nodelay()?;
        Ok(stream)
    }

    /// Connects to a component as its own pod would, which network policies always allow.
    async fn connect_in_process(&self, to: SocketAddr) -> io::Result<Stream> {
        let pod: Option<Arc<PodIdentity>> =
            self.local.slot(to).registered().as_ref().map(|own| own.pod.clone());
        let (pod, outbound) = pod.zip(self.outbound.as_ref()).ok_or(rustix::io::Errno::CONNREFUSED)?;
        let serve = outbound.connect(&pod, to).await.map_err(io::Error::other)?;
        let (near, far) = tokio::io::duplex(PIECE_BYTES);
        let task = AbortOnDropHandle::new(tokio::spawn(serve(Stream::tunnel(far))));
        // The closure makes the stream own the task.
        Ok(Stream::tunnel(InspectReader::new(near, move |_| {
            let _owned = &task;
        })))
    }

    /// Like [`Self::connect`], but falls back to the pod's localhost if the connection is refused. Only pods with their
    /// own network namespace have one; for the others it would be the host's.
    async fn connect_within(&self, to: SocketAddr) -> io::Result<Stream> {
        let refused = match self.connect(to).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => error,
            other => return other,
        };
        if let Some(network) = self.local.network(to.ip()) {
            for localhost in [LOCALHOST, Ipv6Addr::LOCALHOST.into()] {
                let connecting = network.connect(SocketAddr::new(localhost, to.port()), None);
                if let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                    return Ok(stream.into());
                }
            }
        }
        Err(refused)
    }
}

/// The pod that a client wants to reach.
#[derive(Clone)]
struct Target {
    /// The pod's name, for error messages.
    pod: String,
    address: IpAddr,
    /// Cancelled before the address can be assigned to another pod.
    lease: CancellationToken,
    dialer: PodDialer,
}

/// The protocol of the client's connection.
#[derive(Debug, PartialEq, Eq)]
enum Protocol {
    SpdyInWebSocket,
    Spdy,
    Channels(Vec<u16>),
}

impl PortForwarder {
    /// Creates a forwarder to `pods`. Sessions end on `shutdown`.
    pub fn new(pods: PodDialer, shutdown: CancellationToken) -> Self {
        let requests = Upgrades::new(REQUESTS_MAX, shutdown.clone());
        Self { pods, sessions: Upgrades::new(SESSIONS_MAX, shutdown), requests }
    }

    /// Waits until all sessions have ended.
    pub async fn ended(&self) {
        self.sessions.ended().await;
        self.requests.ended().await;
    }

    /// Upgrades the connection of a request for `/portForward/<namespace>/<pod>/<uid>/<address>`.
    pub fn answer<B>(
        &self,
        (namespace, pod, uid): (&str, &str, &str),
        address: &str,
        request: &mut Request<B>,
    ) -> Response<Body> {
        let Some(address) = self.pods.find(address) else {
            return text(
                StatusCode::NOT_FOUND,
                format!("{address} is not the address of a pod on this node"),
            );
        };
        let Some(lease) = self.pods.local.lease_of(address, uid) else {
            return text(StatusCode::NOT_FOUND, format!("pod {namespace}/{pod} is not at {address}"));
        };
        let protocol = match agreed(request.headers(), request.uri().query().unwrap_or_default()) {
            Ok(protocol) => protocol,
            Err(why) => return text(StatusCode::BAD_REQUEST, why),
        };
        let response = match protocol {
            Protocol::Spdy => to_spdy(SPDY_PROTOCOL),
            Protocol::SpdyInWebSocket => to_web_socket(request.headers(), SPDY_IN_WEBSOCKET),
            Protocol::Channels(_) => to_web_socket(request.headers(), CHANNELS),
        };
        let dialer = self.pods.clone();
        let target = Arc::new(Target { pod: format!("{namespace}/{pod}"), address, lease, dialer });
        self.sessions.take(request, response, |connection| serve(protocol, target, connection))
    }
}

/// Selects the protocol from the client's headers.
fn agreed(headers: &HeaderMap, query: &str) -> Result<Protocol, String> {
    let offered = match UpgradeRequest::of(headers) {
        UpgradeRequest::Spdy(_) => return Ok(Protocol::Spdy),
        UpgradeRequest::WebSocket(offered) => offered,
        UpgradeRequest::Other => {
            return Err(format!("port forwarding requires an upgrade to WebSocket or {SPDY}"));
        }
    };
    if offered.is_empty() {
        // As in Kubernetes, offering no protocol selects channels.
        return ports(query).map(Protocol::Channels);
    }
    for own in &offered {
        match *own {
            SPDY_IN_WEBSOCKET => return Ok(Protocol::SpdyInWebSocket),
            CHANNELS => return ports(query).map(Protocol::Channels),
            _ => {}
        }
    }
    let seen = offered.join(", ");
    Err(format!("unsupported WebSocket protocol {seen}: supported are {SPDY_IN_WEBSOCKET} and {CHANNELS}"))
}

/// The ports of `?ports=80&ports=81,82`.
fn ports(query: &str) -> Result<Vec<u16>, String> {
    let given = query.split('&').filter_map(|pair| pair.strip_prefix("ports="));
    let given = given.flat_map(|value| value.split(',')).flat_map(|value| value.split("%2C"));
    let ports: Result<Vec<u16>, String> = given
        .map(|text| {
            let port = text.parse().ok().filter(|port| *port > 0);
            port.ok_or_else(|| format!("{text:?} is not a valid port"))
        })
        .collect();
    match ports? {
        ports if ports.is_empty() => Err("no ports given: add ?ports=80".to_owned()),
        ports if ports.len() > CONNECTIONS_MAX => Err(format!("more than {CONNECTIONS_MAX} ports")),
        ports => Ok(ports),
    }
}

async fn serve<T>(protocol: Protocol, target: Arc<Target>, connection: T)
where
    T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
{
    let (pod, lease) = (target.pod.clone(), target.lease.clone());
    let served = async move {
        match protocol {
            Protocol::Spdy => {
                let (incoming, outgoing) = wire::plain(connection);
                session::run(target, incoming, outgoing).await
            }
            Protocol::SpdyInWebSocket => {
                let (incoming, outgoing) = wire::web_socket(connection).await;
                session::run(target, incoming, outgoing).await
            }
            Protocol::Channels(ports) => {
                let (incoming, outgoing) = wire::web_socket(connection).await;
                channels::run(target, &ports, incoming, outgoing).await
            }
        }
    };
    match lease.run_until_cancelled(served).await.unwrap_or(Err(SessionError::Gone)) {
        Ok(()) => tracing::debug!(pod, "port forwarding ended"),
        Err(error) => {
            tracing::debug!(pod, error = &error as &dyn std::error::Error, "port forwarding failed")
        }
    }
}

/// Why a session ended before its client ended it.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    /// The client's connection failed.
    #[error("the client's connection failed")]
    Connection(#[from] io::Error),
    /// The client violated the protocol.
    #[error("the client violated the protocol")]
    Protocol(#[from] spdy::ProtocolError),
    /// The idle timeout expired.
    #[error("the session was idle for four hours")]
    Idle,
    /// The node has released the pod's address.
    #[error("the pod no longer exists")]
    Gone,
}

/// Relays bytes between the client and one connection to the pod, until the pod closes it. `up` yields the client's
/// data, and its end is forwarded. `frame` encodes data for the client.
async fn relay(
    target: &Target,
    port: u16,
    mut up: mpsc::Receiver<Bytes>,
    down: &mpsc::Sender<Bytes>,
    frame: impl Fn(&[u8]) -> Bytes,
) -> Result<(), String> {
    let failed = |error: io::Error| format!("error forwarding port {port} to pod {}: {error}", target.pod);
    let stream = target.dialer.connect_within(SocketAddr::new(target.address, port)).await.map_err(failed)?;
    // Checked after connecting, since the address may have been reassigned meanwhile.
    if target.lease.is_cancelled() {
        return Err(failed(io::Error::other(SessionError::Gone)));
    }
    let (mut read, mut write) = tokio::io::split(stream);
    let upward = async {
        while let Some(bytes) = up.recv().await {
            // The pod may have closed only this direction, so keep reading its output.
            if write.write_all(&bytes).await.is_err() {
                break;
            }
        }
        write.shutdown().await.ok();
        std::future::pending::<()>().await;
    };
    let downward = async {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let read = read.read(&mut piece).await.map_err(failed)?;
            // A closed channel means that the client has disconnected.
            if read == 0 || down.send(frame(&piece[..read])).await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        // Cancel-safe: both directions are dropped together.
        () = upward => Ok(()),
        result = downward => result,
    }
}

#[cfg(test)]
mod tests;
