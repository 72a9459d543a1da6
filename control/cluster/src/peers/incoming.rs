//! The peer listener: authenticates members and receives their messages.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_auth::Identity;
use isopod_auth::tls::blames_clock;
use isopod_raft_store::MemberId;
use isopod_raft_store::transport::MessageError;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::frames::Parser;
use super::{ADDRESS_HEADER, Admission, Inbound, Peers, key_value};
use crate::unauthenticated::{UnauthenticatedLimit, UnauthenticatedSlot};

/// Maximum concurrent connections. Each member has one, and may have a few that are not yet known to be dead.
const CONNECTIONS_MAX: usize = 256;
/// Maximum connections in the TLS handshake; beyond it the oldest is evicted.
const UNAUTHENTICATED_MAX: usize = 192;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between accepts, so that handshakes of unauthenticated clients cannot monopolize the store's thread.
const PACE: Duration = Duration::from_millis(5);
/// Maximum streams per connection; a member uses one.
const STREAMS_MAX: u32 = 4;
/// HTTP/2 flow control window: a full message should not wait for window updates.
const WINDOW_BYTES: u32 = 4 << 20;
const FRAME_BYTES: u32 = 256 << 10;
/// Interval of HTTP/2 pings, which detect a peer that disappeared without closing its connection.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

type PeerResponseBody = UnsyncBoxBody<Bytes, hyper::Error>;

/// Accepts until it is dropped or the listener fails.
pub(super) async fn run(listener: TcpListener, peers: Peers, inbound: Arc<dyn Inbound>) -> io::Error {
    let acceptor = TlsAcceptor::from(key_value::server_config(&peers.shared.tls));
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let unauthenticated = UnauthenticatedLimit::new(UNAUTHENTICATED_MAX);
    let mut connections = JoinSet::new();
    let clock_error_logged = Arc::new(AtomicBool::new(false));
    loop {
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&room).acquire_owned().await.expect("the semaphore is never closed");
        let (stream, from) = match isopod_http::try_accept(&listener).await {
            Ok(accepted) => accepted,
            Err(error) => return error,
        };
        let (acceptor, peers, inbound) = (acceptor.clone(), peers.clone(), Arc::clone(&inbound));
        let (clock_error_logged, slot) = (Arc::clone(&clock_error_logged), unauthenticated.enter());
        connections.spawn(async move {
            connection((stream, from), slot, &acceptor, peers, inbound, &clock_error_logged).await;
            drop(permit);
        });
        tokio::time::sleep(PACE).await;
    }
}

async fn connection(
    (stream, from): (TcpStream, SocketAddr),
    slot: UnauthenticatedSlot,
    acceptor: &TlsAcceptor,
    peers: Peers,
    inbound: Arc<dyn Inbound>,
    clock_error_logged: &AtomicBool,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%from, %error, "cannot set TCP_NODELAY");
    }
    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream));
    let Some(handshake) = slot.evicted.run_until_cancelled(handshake).await else { return };
    drop(slot);
    let tls = match handshake {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) if blames_clock(&error) => {
            // Logged once: the error repeats every second until the clocks are corrected.
            if !clock_error_logged.swap(true, Ordering::Relaxed) {
                tracing::warn!(%from, %error, "a peer's certificate is expired or not yet valid by this machine's clock: synchronize the clocks (for example with NTP)");
            }
            return;
        }
        Ok(Err(error)) => {
            return tracing::warn!(%from, %error, "rejected a peer connection");
        }
        Err(_) => return tracing::debug!(%from, "TLS handshake timed out"),
    };
    let certificates = tls.get_ref().1.peer_certificates();
    let identity = certificates.and_then(<[_]>::first).map(Identity::from_certificate);
    let Some(member) = identity.and_then(|identity| identity.member()).map(MemberId) else {
        return tracing::warn!(%from, "closed a peer connection: the certificate does not identify a member");
    };
    if tls.get_ref().1.alpn_protocol() == Some(key_value::ALPN) {
        return peers.shared.handover.send(member, tls);
    }
    serve(tls, member, peers, inbound).await;
}

/// Receives messages on an authenticated connection until it ends.
pub(super) async fn serve(
    tls: TlsStream<TcpStream>,
    member: MemberId,
    peers: Peers,
    inbound: Arc<dyn Inbound>,
) {
    let service = service_fn(move |request| {
        let reply = handle_request(&peers, &inbound, member, request);
        std::future::ready(Ok::<_, std::convert::Infallible>(reply))
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * 2)
        .max_frame_size(FRAME_BYTES)
        .keep_alive_interval(KEEP_ALIVE);
    if let Err(error) = builder.serve_connection(TokioIo::new(tls), service).await {
        tracing::debug!(%member, %error, "peer connection closed");
    }
}

fn handle_request(
    peers: &Peers,
    inbound: &Arc<dyn Inbound>,
    member: MemberId,
    request: Request<Incoming>,
) -> Response<PeerResponseBody> {
    if request.method() != Method::POST || request.uri().path() != peers.shared.path {
        return refusal(StatusCode::NOT_FOUND, "unsupported peer stream");
    }
    if inbound.admit(member) == Admission::Removed {
        return refusal(StatusCode::GONE, "the member was removed from the cluster");
    }
    if let Some(address) = request.headers().get(ADDRESS_HEADER).and_then(|value| value.to_str().ok()) {
        peers.heard_from(member, address);
    }
    let inbox =
        Inbox { member, inbound: Arc::clone(inbound), body: request.into_body(), parser: Parser::default() };
    Response::new(inbox.boxed_unsync())
}

fn refusal(code: StatusCode, why: &'static str) -> Response<PeerResponseBody> {
    let mut response = Response::new(
        Full::from(why).map_err(|error: std::convert::Infallible| match error {}).boxed_unsync(),
    );
    *response.status_mut() = code;
    response
}

/// The response body for a message stream. It has no bytes, and stays open while messages are accepted. Polling it
/// reads the request body.
struct Inbox {
    member: MemberId,
    inbound: Arc<dyn Inbound>,
    body: Incoming,
    parser: Parser,
}

impl Body for Inbox {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        loop {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            };
            if let Ok(data) = frame.into_data()
                && self.take(&data).is_break()
            {
                return Poll::Ready(None);
            }
        }
    }
}

impl Inbox {
    /// Delivers the messages that are now complete; breaks if the stream should end.
    fn take(&mut self, data: &[u8]) -> std::ops::ControlFlow<()> {
        use std::ops::ControlFlow::{Break, Continue};
        self.parser.push(data);
        let from = self.member;
        loop {
            let message = match self.parser.next() {
                Ok(Some(message)) => message,
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(%from, %error, "failed to read a peer's stream");
                    return Break(());
                }
            };
            match self.inbound.receive(from, &message) {
                Ok(()) => {}
                Err(error @ MessageError::Overloaded) => tracing::debug!(%from, %error, "message dropped"),
                Err(MessageError::Closed) => return Break(()),
                Err(error) => {
                    tracing::warn!(%from, %error, "rejected a peer's message");
                    return Break(());
                }
            }
        }
        match self.inbound.admit(from) {
            Admission::Welcome => Continue(()),
            Admission::Removed => Break(()),
        }
    }
}
