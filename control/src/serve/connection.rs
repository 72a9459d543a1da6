//! Serves one connection, from the TLS handshake until it closes.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use isopod_apiserver::api::Authenticated;
use isopod_auth::Identity;
use isopod_auth::identity::ANONYMOUS;
use isopod_cluster::unauthenticated::UnauthenticatedSlot;
use isopod_kubelet_client::body::ResponseBody;
use jiff::Timestamp;
use rustix::net::sockopt;
use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::activity::{Activity, Idle, TrackedBody};
use super::coalesce::{Coalesce, Turns};
use super::write_timeout::WriteTimeout;
use super::{Handlers, answer, audit};

/// The ALPN identifier of HTTP/2.
const HTTP2: &[u8] = b"h2";
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// HTTP/1 timeout for a request's headers and between requests, as upstream.
const HEADER_TIMEOUT: Duration = Duration::from_secs(32);
/// Idle timeouts; the one for authenticated connections matches upstream.
const IDLE: Idle = Idle { known: Duration::from_secs(90), unauthenticated: Duration::from_secs(10) };
/// Time allowed for the graceful close of an idle or evicted connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A client that reads nothing from the connection, or from one response, for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time before the kernel sends TCP keepalive probes.
const PROBE_AFTER: Duration = Duration::from_secs(30);
const PROBE_EVERY: Duration = Duration::from_secs(10);
const PROBES: u32 = 3;

/// Maximum streams per HTTP/2 connection: a large operator's informers use tens, load tests hundreds.
pub(super) const STREAMS_MAX: u32 = 1024;
/// Maximum streams that the client may reset before they are accepted; more close the connection ("rapid reset").
const RESETS_MAX: usize = 20;
/// Maximum header fields per HTTP/1 request, and maximum header bytes in either protocol.
const HEADERS_MAX: usize = 128;
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// Flow-control windows for request bodies: per stream, and per connection.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;

/// Serves a connection until it ends, is idle for too long, or `shutdown`.
pub(super) async fn run(
    stream: TcpStream,
    peer: SocketAddr,
    acceptor: &TlsAcceptor,
    handlers: Arc<Handlers>,
    slot: UnauthenticatedSlot,
    shutdown: CancellationToken,
) {
    if let Err(error) = prepare(&stream) {
        tracing::debug!(%peer, %error, "failed to set socket options");
    }
    let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream));
    let tls = match slot.evicted.run_until_cancelled(shaken).await {
        Some(Ok(Ok(tls))) => tls,
        Some(Ok(Err(error))) => return tracing::debug!(%peer, %error, "TLS handshake failed"),
        Some(Err(_)) => return tracing::debug!(%peer, "TLS handshake timed out"),
        None => return tracing::debug!(%peer, "closed a connection: too many unauthenticated connections"),
    };
    let client = Arc::new(Client::new(peer_certificate(&tls), slot));
    let host = Arc::clone(&client);
    let warning = peer_certificate(&tls).and_then(|certificate| expiry_warning(certificate, &handlers));
    let service = service_fn(move |request| {
        let (client, mut open) = (Arc::clone(&host), host.activity.begin());
        let handle = |request| answer(&handlers, Arc::clone(&client.identity), request);
        let answered =
            audit::record(handlers.audit.as_ref(), (peer.ip(), &*client.identity), request, handle);
        let warning = warning.clone();
        async move {
            let mut response = answered.await;
            client.note_authentication(&mut response);
            if let Some(warning) = warning {
                response.headers_mut().append(http::header::WARNING, warning);
            }
            if !open.is_answered(response.body()) {
                client.evicted.cancel();
            }
            let attend =
                if is_log(&response) { TrackedBody::without_stall_detection } else { TrackedBody::new };
            Ok::<_, Infallible>(response.map(|body| attend(body, open)))
        }
    });
    let builder = builder();
    // HTTP/1 has one response at a time, so there is nothing to coalesce.
    let turns = (tls.get_ref().1.alpn_protocol() == Some(HTTP2)).then(Turns::default);
    let stream = WriteTimeout::new(tls, WRITE_TIMEOUT);
    let stream = TokioIo::new(Coalesce::new(stream, turns.clone()));
    let served = builder.serve_connection_with_upgrades(stream, service);
    tokio::pin!(served);
    let ended = async {
        // In this set the future is polled only when it is woken, not whenever the connection has work.
        let mut reasons: FuturesUnordered<_> = [client.reason_to_end(&shutdown)].into_iter().collect();
        // Cancel-safe: the connection is pinned outside, and polled again after the other branch completes.
        let reason = tokio::select! {
            result = served.as_mut() => return result,
            Some(reason) = reasons.next() => reason,
        };
        served.as_mut().graceful_shutdown();
        match reason {
            Reason::Shutdown => served.await,
            Reason::Unwanted => tokio::time::timeout(CLOSE_TIMEOUT, served).await.unwrap_or(Ok(())),
        }
    };
    if let Err(error) = Turns::count(turns.as_ref(), ended).await {
        tracing::debug!(%peer, error, "connection ended with an error");
    }
}

/// Whether the response is streamed text, which a user may read in a pager. A quota limits how many a caller has open.
fn is_log(response: &http::Response<ResponseBody>) -> bool {
    let kind = response.headers().get(http::header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"))
        && http_body::Body::size_hint(response.body()).upper().is_none()
}

/// The identity and activity of a connection's client.
struct Client {
    identity: Arc<Identity>,
    /// When the client certificate expires, which closes the connection.
    until: Option<Instant>,
    activity: Arc<Activity>,
    /// Cancelled when an unauthenticated connection's slot is needed, or it exceeds its limits.
    evicted: CancellationToken,
    /// Held until the client authenticates. The lock is never held across an await.
    slot: Mutex<Option<UnauthenticatedSlot>>,
}

impl Client {
    fn new(certificate: Option<&CertificateDer<'_>>, slot: UnauthenticatedSlot) -> Client {
        let identity = certificate.map_or_else(Identity::anonymous, Identity::from_certificate);
        let is_known = identity.user != ANONYMOUS;
        let client = Client {
            identity: Arc::new(identity),
            until: certificate.and_then(end_of),
            activity: Activity::new(),
            evicted: slot.evicted.clone(),
            slot: Mutex::new(Some(slot)),
        };
        if is_known {
            client.is_known();
        }
        client
    }

    /// Marks the connection as authenticated if the response says so.
    fn note_authentication(&self, response: &mut http::Response<ResponseBody>) {
        if response.extensions_mut().remove::<Authenticated>().is_some() {
            self.is_known();
        }
    }

    fn is_known(&self) {
        if self.activity.mark_authenticated() {
            drop(self.slot.lock().unwrap_or_else(PoisonError::into_inner).take());
        }
    }

    /// Returns when the connection should end.
    async fn reason_to_end(&self, shutdown: &CancellationToken) -> Reason {
        let expired = async {
            match self.until {
                Some(until) => tokio::time::sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        // Cancel-safe: no branch has side effects.
        tokio::select! {
            () = shutdown.cancelled() => Reason::Shutdown,
            () = self.activity.idle(IDLE) => Reason::Unwanted,
            () = self.activity.answers.stalled(WRITE_TIMEOUT) => Reason::Unwanted,
            () = self.evicted.cancelled() => Reason::Unwanted,
            () = expired => Reason::Unwanted,
        }
    }
}

/// Why the server closes a connection.
enum Reason {
    /// The member is stopping, and applies its own drain timeout.
    Shutdown,
    /// The connection is idle, a response is stalled, its unauthenticated slot is needed, or its certificate has
    /// expired.
    Unwanted,
}

/// Sets `TCP_NODELAY`, and keepalive to detect vanished peers.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, PROBE_AFTER)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_EVERY)?;
    sockopt::set_tcp_keepcnt(stream, PROBES)?;
    Ok(())
}

fn peer_certificate(tls: &TlsStream<TcpStream>) -> Option<&CertificateDer<'_>> {
    tls.get_ref().1.peer_certificates()?.first()
}

/// The `Warning` header for a client whose certificate, or whose CA, expires soon.
fn expiry_warning(certificate: &CertificateDer<'_>, handlers: &Handlers) -> Option<http::HeaderValue> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let start = Timestamp::from_second(parsed.validity().not_before.timestamp()).ok()?;
    let end = Timestamp::from_second(parsed.validity().not_after.timestamp()).ok()?;
    let ca_end = handlers.membership.authority.expires_at();
    let text = isopod_certificates::client_warning(start..end, ca_end, Timestamp::now())?;
    format!("299 - \"{text}\"").try_into().ok()
}

/// When the certificate expires; `None` if that is beyond the clock's range.
fn end_of(certificate: &CertificateDer<'_>) -> Option<Instant> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let left = parsed.validity().time_to_expiration().and_then(|left| left.try_into().ok());
    Instant::now().checked_add(left.unwrap_or_default())
}

fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(Duration::from_secs(30));
    builder
}
