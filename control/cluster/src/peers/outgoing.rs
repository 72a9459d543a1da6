//! Sends queued messages to one peer, reconnecting when the connection ends.

use std::collections::HashSet;
use std::io;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_auth::ca;
use isopod_auth::tls::blames_clock;
use isopod_raft_store::MemberId;
use rustls_pki_types::{InvalidDnsNameError, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::frames::Outbox;
use super::{ADDRESS_HEADER, Peer, Shared};

/// Initial reconnect delay, which doubles up to the maximum. A peer that connects to this member is dialed immediately:
/// the next write may need the member that has just returned.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Timeout for connecting, the TLS handshake and admission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval and timeout of HTTP/2 pings, which detect a peer that disappeared without closing its connection.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection could not be made or ended.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot connect")]
    Connect(#[source] io::Error),
    #[error("timed out connecting to the member")]
    TimedOut,
    #[error("invalid member name")]
    Name(#[from] InvalidDnsNameError),
    #[error(
        "its certificate is expired or not yet valid by this machine's clock: synchronize the clocks (for example with NTP)"
    )]
    Clock,
    #[error("the TLS handshake failed")]
    Handshake(#[source] io::Error),
    #[error("the connection failed")]
    Http(#[from] hyper::Error),
    #[error("failed to build the request")]
    Request(#[from] http::Error),
    #[error("it responded with {0}")]
    Refused(StatusCode),
    #[error("this member was removed from the cluster")]
    Removed,
    #[error("the connection was closed")]
    Closed,
}

/// Sends to `peer` until `shutdown`.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, shutdown: CancellationToken) {
    let mut address = peer.address.subscribe();
    let mut failures = 0_u32;
    let mut logged = HashSet::new();
    loop {
        let target = address.borrow_and_update().clone();
        // Cancel-safe: messages in flight are lost, as on any disconnection.
        let error = tokio::select! {
            () = shutdown.cancelled() => return peer.disconnected(),
            _ = address.changed() => Error::Closed,
            error = exchange(&shared, &peer, &target) => error,
        };
        if peer.disconnected_after_use() {
            (failures, logged) = (0, HashSet::new());
        }
        peer.queue.clear();
        report(&peer, &target, shared.path, &error, &mut logged);
        if matches!(error, Error::Removed) {
            shared.removed_by.send_replace(Some(peer.member));
        }
        failures = failures.saturating_add(1);
        let delay = isopod_retry::exponential(BACKOFF_MIN, BACKOFF_MAX, failures);
        // Cancel-safe: all only wait.
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = address.changed() => {}
            () = peer.heard.notified() => {}
            () = tokio::time::sleep(delay.mul_f64(0.5 + rand::random::<f64>() / 2.0)) => {}
        }
    }
}

/// Warns once per kind of error until a connection succeeds, so that a peer that is down for a day does not fill the
/// log.
fn report(
    peer: &Peer,
    address: &str,
    stream: &str,
    error: &Error,
    logged: &mut HashSet<Discriminant<Error>>,
) {
    let is_new = logged.insert(discriminant(error));
    let (member, error) = (peer.member, error as &dyn std::error::Error);
    if is_new {
        tracing::warn!(peer = %member, address, stream, error, "failed to connect to peer; retrying");
    } else {
        tracing::debug!(peer = %member, address, stream, error, "failed to connect to peer");
    }
}

/// Connects and sends until the connection ends; returns why it did.
async fn exchange(shared: &Shared, peer: &Peer, address: &str) -> Error {
    match tokio::time::timeout(CONNECT_TIMEOUT, connect(shared, peer.member, address)).await {
        Ok(Ok(stream)) => send(shared, peer, stream).await.err().unwrap_or(Error::Closed),
        Ok(Err(error)) => error,
        Err(_) => Error::TimedOut,
    }
}

async fn connect(shared: &Shared, member: MemberId, address: &str) -> Result<TlsStream<TcpStream>, Error> {
    let stream = TcpStream::connect(address).await.map_err(Error::Connect)?;
    stream.set_nodelay(true).map_err(Error::Connect)?;
    let name = ServerName::try_from(ca::peer_name(member.0))?;
    let connecting = TlsConnector::from(Arc::clone(&shared.tls.client)).connect(name, stream);
    connecting
        .await
        .map_err(|error| if blames_clock(&error) { Error::Clock } else { Error::Handshake(error) })
}

async fn send(shared: &Shared, peer: &Peer, stream: TlsStream<TcpStream>) -> Result<(), Error> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(format!("https://{}{}", ca::peer_name(peer.member.0), shared.path))
        .header(ADDRESS_HEADER, &shared.advertised)
        .body(Outbox::new(Arc::clone(&peer.queue)))?;
    let talk = async {
        let response = tokio::time::timeout(CONNECT_TIMEOUT, sender.send_request(request)).await;
        let response = response.map_err(|_| Error::TimedOut)??;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::GONE => return Err(Error::Removed),
            other => return Err(Error::Refused(other)),
        }
        tracing::info!(peer = %peer.member, stream = shared.path, "connected to peer");
        peer.connected.store(true, Ordering::Relaxed);
        // The peer sends no data; it ends the response when it stops accepting messages.
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        Err(Error::Closed)
    };
    // Cancel-safe: either end is the end of the connection.
    tokio::select! {
        ended = connection => ended.map_err(Into::into),
        ended = talk => ended,
    }
}

impl Peer {
    fn disconnected(&self) {
        self.connected.store(false, Ordering::Relaxed);
    }

    /// Marks the peer as disconnected, and returns whether it was connected.
    fn disconnected_after_use(&self) -> bool {
        self.connected.swap(false, Ordering::Relaxed)
    }
}
