//! The connections to one other node, and its health.
//!
//! Every open connection is pinged. A late pong marks the peer as down, which moves new traffic to other nodes; the
//! streams that are open get much longer before their connection is closed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Ping, PingPong};
use ipnet::IpNet;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::peers::NodeFacts;
use super::protocol::{self, Kind};
use super::tls::BUFFER_LIMIT;

const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A peer whose pong takes longer is down.
const PING_OVERDUE: Duration = Duration::from_secs(1);
/// A connection whose pong is overdue by this much is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// For TCP, TLS and the first ping together.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after a failed dial, all callers get the same error.
const REDIAL_AFTER: Duration = Duration::from_millis(100);
/// A connection without streams is closed after this.
const IDLE: Duration = Duration::from_secs(20);
/// Maximum connections per pool.
const CONNECTIONS: usize = 32;

/// State shared by all outgoing connections of a node.
pub(crate) struct Dialer {
    pub(crate) tls: TlsConnector,
    /// This node's own address.
    pub(crate) address: IpAddr,
    /// Provides the identities of this node's pods.
    pub(crate) policy: isopod_node_policy::Enforcer,
    pub(crate) tasks: TaskTracker,
    /// Closes all connections.
    pub(crate) close: CancellationToken,
}

/// Another node.
pub(crate) struct Peer {
    pub(super) name: String,
    pub(super) range: IpNet,
    pub(super) address: IpAddr,
    pub(super) port: Option<u16>,
    pub(super) dialer: Arc<Dialer>,
    pub(super) outage: watch::Sender<Option<Outage>>,
    /// Separate, so that requests do not queue behind bulk transfers.
    requests: Pool,
    tunnels: Pool,
}

/// Why and since when a peer is down.
#[derive(Clone)]
pub(super) struct Outage {
    pub(super) since: Instant,
    pub(super) message: Arc<str>,
}

#[derive(Default)]
struct Pool {
    connections: Mutex<Vec<Lease>>,
    /// Held while dialling; holds the last failure.
    dial: tokio::sync::Mutex<Option<(Instant, Arc<str>)>>,
}

/// Each open stream holds one, so the reference count is the connection's load.
pub(super) type Lease = Arc<Connection>;

pub(super) struct Connection {
    pub(super) sender: SendRequest<Bytes>,
    /// Cleared when it must get no new streams.
    pub(super) is_usable: AtomicBool,
    was_used: AtomicBool,
}

/// Not counting the references of the pool and of the connection's task.
fn streams(connection: &Lease) -> usize {
    Arc::strong_count(connection).saturating_sub(2)
}

impl Pool {
    fn connections(&self) -> MutexGuard<'_, Vec<Lease>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lease(&self) -> Option<Lease> {
        let connections = self.connections();
        let free = connections
            .iter()
            .find(|open| open.is_usable.load(Relaxed) && streams(open) < protocol::STREAMS)?;
        free.was_used.store(true, Relaxed);
        Some(Arc::clone(free))
    }
}

impl Peer {
    pub(super) fn new(name: &str, facts: &NodeFacts, dialer: &Arc<Dialer>) -> Arc<Peer> {
        Arc::new(Peer {
            name: name.to_owned(),
            range: facts.range,
            address: facts.address,
            port: facts.port,
            dialer: Arc::clone(dialer),
            outage: watch::Sender::new(None),
            requests: Pool::default(),
            tunnels: Pool::default(),
        })
    }

    pub(crate) fn is_down(&self) -> bool {
        self.outage.borrow().is_some()
    }

    /// Whether it predates the link and shares this machine, so that its pods are dialled at their own addresses.
    pub(crate) fn is_dialled_directly(&self) -> bool {
        self.port.is_none() && self.dialer.address.is_loopback()
    }

    /// Returns when the peer goes down or fails again.
    pub(super) async fn next_failure(&self) -> Arc<str> {
        let mut outage = self.outage.subscribe();
        loop {
            // The sender is part of `self`.
            outage.changed().await.ok();
            if let Some(outage) = &*outage.borrow() {
                return Arc::clone(&outage.message);
            }
        }
    }

    fn mark_up(&self) {
        if self.outage.send_if_modified(|outage| outage.take().is_some()) {
            tracing::info!(peer = self.name, "link is up again");
        }
    }

    fn mark_down(&self, cause: &str) -> Arc<str> {
        let at = self
            .port
            .map_or(self.address.to_string(), |port| SocketAddr::new(self.address, port).to_string());
        let message: Arc<str> = format!("cannot reach node {} at {at}: {cause}", self.name).into();
        let since = self.outage.borrow().as_ref().map(|outage| outage.since);
        if since.is_none() {
            tracing::warn!(peer = self.name, at, cause, "link is down");
        }
        let since = since.unwrap_or_else(Instant::now);
        self.outage.send_replace(Some(Outage { since, message: Arc::clone(&message) }));
        message
    }

    fn pool(&self, kind: Kind) -> &Pool {
        if kind == Kind::Http { &self.requests } else { &self.tunnels }
    }

    /// A connection with capacity for one more stream.
    pub(super) async fn lease(self: &Arc<Self>, kind: Kind) -> Result<Lease, Arc<str>> {
        let pool = self.pool(kind);
        if let Some(lease) = pool.lease() {
            return Ok(lease);
        }
        let began = Instant::now();
        let mut failure = pool.dial.lock().await;
        if let Some(lease) = pool.lease() {
            return Ok(lease);
        }
        if let Some((_, message)) = failure.as_ref().filter(|(at, _)| *at + REDIAL_AFTER > began) {
            return Err(Arc::clone(message));
        }
        if pool.connections().len() >= CONNECTIONS {
            let limit = CONNECTIONS * protocol::STREAMS;
            return Err(format!("the link to node {} is at its limit of {limit} streams", self.name).into());
        }
        let dialled = timeout(DIAL_TIMEOUT, Box::pin(self.dial(kind))).await;
        dialled.map_err(io::Error::from).flatten().map_err(|error| {
            let message = self.mark_down(&self.explain(&error));
            *failure = Some((Instant::now(), Arc::clone(&message)));
            message
        })
    }

    fn explain(&self, error: &io::Error) -> String {
        let is_tls = error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>());
        let cause =
            if error.kind() == io::ErrorKind::TimedOut { "timed out".to_owned() } else { error.to_string() };
        if let Some(remedy) = isopod_node_client::clock_remedy(&cause) {
            return format!("{cause}; {remedy}");
        }
        let remedy = match self.port {
            None => "upgrade it".to_owned(),
            Some(_) if self.address.is_loopback() && !self.dialer.address.is_loopback() => {
                "restart it with an --address that other machines reach".to_owned()
            }
            Some(_) if is_tls => {
                "check that no other program, or node of another cluster, uses that address".to_owned()
            }
            Some(port) => {
                format!(
                    "check that it is running, is not behind NAT, and that firewalls allow TCP port {port}"
                )
            }
        };
        format!("{cause}; {remedy}")
    }

    async fn dial(self: &Arc<Self>, kind: Kind) -> io::Result<Lease> {
        let port = self
            .port
            .ok_or_else(|| io::Error::other("its release does not support the link between nodes"))?;
        let name =
            ServerName::try_from(isopod_spec::node::server_name(&self.name)).map_err(io::Error::other)?;
        let tcp = TcpStream::connect((self.address, port)).await?;
        tcp.set_nodelay(true)?;
        let mut tls = self.dialer.tls.connect(name, tcp).await?;
        tls.get_mut().1.set_buffer_limit(BUFFER_LIMIT);
        let handshake = h2::client::Builder::new()
            .initial_window_size(protocol::STREAM_WINDOW)
            .initial_connection_window_size(protocol::CONNECTION_WINDOW)
            .max_frame_size(protocol::FRAME_BYTES)
            .max_send_buffer_size(protocol::SEND_BUFFER)
            .max_header_list_size(protocol::HEADER_BYTES)
            // One pod's malformed responses must not close the connection that others share.
            .max_local_error_reset_streams(None)
            .enable_push(false)
            .handshake(tls);
        let (sender, mut driver) = handshake.await.map_err(io::Error::other)?;
        let mut pings = driver.ping_pong().expect("it is taken once");
        // In TLS 1.3 only a first response shows that the peer accepted this node's certificate.
        tokio::select! {
            pong = pings.ping(Ping::opaque()) => pong.map_err(io::Error::other)?,
            ended = &mut driver => return Err(ended.map_or_else(io::Error::other, |()| io::Error::other("connection closed"))),
        };
        let connection = Arc::new(Connection { sender, is_usable: true.into(), was_used: true.into() });
        self.pool(kind).connections().push(Arc::clone(&connection));
        self.mark_up();
        let (peer, lease) = (Arc::clone(self), Arc::clone(&connection));
        self.dialer.tasks.spawn(async move {
            let has_ended = tokio::select! {
                biased;
                _ = &mut driver => true,
                () = peer.keep_alive(kind, &connection, pings) => false,
                () = peer.dialer.close.cancelled() => false,
            };
            peer.pool(kind).connections().retain(|other| !Arc::ptr_eq(other, &connection));
            if has_ended {
                peer.mark_down("connection closed");
            }
        });
        Ok(lease)
    }

    /// Pings until the connection is to be closed.
    async fn keep_alive(&self, kind: Kind, connection: &Lease, mut pings: PingPong) {
        let mut last_used = Instant::now();
        loop {
            sleep(PING_INTERVAL).await;
            let mut pong = pin!(pings.ping(Ping::opaque()));
            if timeout(PING_OVERDUE, &mut pong).await.is_err() {
                // After a partition, a new connection is quicker than the retransmissions of this one.
                connection.is_usable.store(false, Relaxed);
                self.mark_down("no response to pings");
                if timeout(PING_TIMEOUT, pong).await.is_err() {
                    return;
                }
            }
            let ready = connection.sender.clone().poll_ready(&mut Context::from_waker(Waker::noop()));
            let is_closing = matches!(ready, Poll::Ready(Err(_)));
            let was_usable = connection.is_usable.swap(!is_closing, Relaxed);
            if !is_closing {
                self.mark_up();
            } else if was_usable {
                self.mark_down("it is shutting down");
            }
            // Under the pool's lock, so that no stream begins on a connection that is about to close.
            let _pool = self.pool(kind).connections();
            if connection.was_used.swap(false, Relaxed) || streams(connection) > 0 {
                last_used = Instant::now();
            } else if last_used.elapsed() > IDLE {
                connection.is_usable.store(false, Relaxed);
                return;
            }
        }
    }
}
