//! Sends HTTP to an endpoint that listens on a socket, over pooled connections.
//!
//! Idle connections wait in the endpoint's [`Pool`]. Each is bound to the calling pod's address, so the server sees
//! the real client. A failure before anything was sent returns the request for a retry.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use isopod_node_net::body::{Body, BoxError, empty_body};
use isopod_node_net::local::Caller;
use tokio::time::Instant;

use super::DataPath;
use super::endpoint::{Endpoint, InFlight};
use crate::headers::{ask_for_trailers, drop_repeated_host, keep_body_of_get, to_origin_form};
use crate::interim;
use crate::spawn::Spawn;

/// Connections an endpoint keeps idle; beyond, the oldest is closed. A caller with more requests at once than this opens
/// some anew.
const MAX_IDLE: usize = 64;

/// How requests travel over a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wire {
    Http1,
    /// HTTP/2 without TLS, by prior knowledge.
    Http2,
}

/// The idle connections to one endpoint.
#[derive(Default)]
pub(crate) struct Pool {
    idle: Mutex<Vec<Idle>>,
}

struct Idle {
    source: IpAddr,
    since: Instant,
    sender: Sender,
}

enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// Why there is no response.
pub(crate) enum Failed {
    /// No connection: nothing was sent.
    Connect(Box<Request<Body>>, ConnectError),
    /// The connection ended early: what was sent may have been acted on.
    Lost(BoxError),
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("timed out connecting")]
    Timeout,
    #[error("cannot connect")]
    Io(#[from] io::Error),
    #[error("the connection failed immediately")]
    Handshake(#[from] hyper::Error),
    /// The endpoint's node cannot be reached.
    #[error("{0}")]
    Link(Arc<str>),
    #[error("the pod is not listening on that port")]
    Unavailable,
    #[error("the pod accepts only HTTP requests")]
    HttpOnly,
}

impl ConnectError {
    /// Whether it counts against the endpoint's health. That of its node is tracked by the link.
    pub(crate) fn ejects(&self) -> bool {
        matches!(self, ConnectError::Timeout | ConnectError::Io(_) | ConnectError::Handshake(_))
    }
}

impl Pool {
    /// Closes what nobody used for this long.
    pub(crate) fn close_idle(&self, unused: Duration) {
        self.idle().retain(|idle| idle.since.elapsed() < unused && !idle.sender.is_closed());
    }

    /// A connection from this source that can take a request at once.
    fn take(&self, source: IpAddr, wire: Wire) -> Option<Sender> {
        let mut idle = self.idle();
        idle.retain(|idle| !idle.sender.is_closed());
        let found = idle.iter().rposition(|idle| {
            idle.source == source && idle.sender.wire() == wire && idle.sender.is_ready()
        })?;
        if let Sender::Http2(sender) = &idle[found].sender {
            let shared = sender.clone();
            idle[found].since = Instant::now();
            return Some(Sender::Http2(shared));
        }
        Some(idle.remove(found).sender)
    }

    fn put(&self, source: IpAddr, sender: Sender) {
        let mut idle = self.idle();
        if !sender.is_closed() {
            if idle.len() >= MAX_IDLE {
                idle.remove(0);
            }
            idle.push(Idle { source, since: Instant::now(), sender });
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sender {
    fn wire(&self) -> Wire {
        match self {
            Sender::Http1(_) => Wire::Http1,
            Sender::Http2(_) => Wire::Http2,
        }
    }

    fn is_ready(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        }
    }

    /// Sends; a request that was never written comes back with the error.
    async fn send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, (hyper::Error, Option<Request<Body>>)> {
        let sent = match self {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => sender.try_send_request(request).await,
        };
        sent.map_err(|mut failed| {
            let unsent = failed.take_message();
            (failed.into_error(), unsent)
        })
    }
}

impl DataPath {
    /// Sends a request to the endpoint that `in_flight` counts it for.
    pub(crate) async fn exchange(
        &self,
        in_flight: &InFlight,
        wire: Wire,
        caller: Caller,
        mut request: Request<Body>,
    ) -> Result<Response<Received>, Failed> {
        let (endpoint, source) = (in_flight.endpoint(), caller.addr);
        if self.is_node_down(endpoint.addr, endpoint.place) {
            endpoint.pool.close_idle(Duration::ZERO);
        }
        while let Some(mut sender) = endpoint.pool.take(source, wire) {
            prepare(&mut request, wire).await;
            let again = repeatable(&request);
            match sender.send(request).await {
                Ok(response) => return Ok(received(response, endpoint, source, sender)),
                // The server closed the connection just as it was to be used again, as servers may at any
                // time (RFC 9112 §9.3.1): try the next.
                Err((_, Some(unsent))) => request = unsent,
                // What was sent is repeated once, on a new connection (RFC 9110 §9.2.2).
                Err((error, None)) => {
                    request = again
                        .filter(|_| is_closed_by_server(&error))
                        .ok_or_else(|| Failed::Lost(error.into()))?;
                    break;
                }
            }
        }
        let mut sender = match Box::pin(self.connect(endpoint, caller, wire)).await {
            Ok(sender) => sender,
            Err(error) => return Err(Failed::Connect(Box::new(request), error)),
        };
        prepare(&mut request, wire).await;
        if let Sender::Http2(shared) = &sender {
            endpoint.pool.put(source, Sender::Http2(shared.clone()));
        }
        match sender.send(request).await {
            Ok(response) => Ok(received(response, endpoint, source, sender)),
            Err((error, Some(unsent))) => Err(Failed::Connect(Box::new(unsent), error.into())),
            Err((error, None)) => Err(Failed::Lost(error.into())),
        }
    }

    async fn connect(&self, endpoint: &Endpoint, caller: Caller, wire: Wire) -> Result<Sender, ConnectError> {
        let io = TokioIo::new(self.open(endpoint, caller).await?);
        Ok(match wire {
            Wire::Http1 => {
                let (sender, connection) = http1::handshake(io).await?;
                self.pooled.spawn(connection);
                Sender::Http1(sender)
            }
            Wire::Http2 => {
                let (sender, connection) = http2::handshake(Spawn(self.pooled.clone()), io).await?;
                self.pooled.spawn(connection);
                Sender::Http2(sender)
            }
        })
    }
}

/// Gives a request the form that the connection needs. Idempotent.
async fn prepare(request: &mut Request<Body>, wire: Wire) {
    if wire == Wire::Http1 {
        ask_for_trailers(request);
        to_origin_form(request);
        keep_body_of_get(request).await;
        interim::relay(request);
    } else {
        drop_repeated_host(request);
    }
}

/// Whether a used connection ended as one does that the server had closed already.
fn is_closed_by_server(error: &hyper::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
    error.is_incomplete_message()
        || error.is_closed()
        || cause.is_some_and(|cause| matches!(cause.kind(), BrokenPipe | ConnectionReset))
}

/// A copy of a request that may be sent twice without harm: of an idempotent method, without a body.
fn repeatable(request: &Request<Body>) -> Option<Request<Body>> {
    let idempotent = [Method::GET, Method::HEAD, Method::OPTIONS, Method::PUT, Method::DELETE, Method::TRACE];
    if !idempotent.contains(request.method()) || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(empty_body());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    if request.uri().authority().is_some() {
        *copy.extensions_mut() = request.extensions().clone();
    }
    Some(copy)
}

/// A response's body; its end gives the connection back to the pool.
pub(crate) struct Received {
    body: Incoming,
    lease: Option<Lease>,
    /// It was read to its end, which a body in chunks does not say of itself.
    has_ended: bool,
}

/// An HTTP/1 connection, which has one request at a time. (HTTP/2 connections stay in the pool.)
struct Lease {
    endpoint: Arc<Endpoint>,
    source: IpAddr,
    sender: http1::SendRequest<Body>,
}

fn received(
    response: Response<Incoming>,
    endpoint: &Arc<Endpoint>,
    source: IpAddr,
    sender: Sender,
) -> Response<Received> {
    let lease = match sender {
        Sender::Http1(sender) => Some(Lease { endpoint: Arc::clone(endpoint), source, sender }),
        Sender::Http2(_) => None,
    };
    response.map(|body| Received { body, lease, has_ended: false })
}

impl Drop for Received {
    fn drop(&mut self) {
        // A connection whose response was not read to its end cannot be used again.
        if let Some(Lease { endpoint, source, sender }) = self.lease.take()
            && (self.has_ended || self.body.is_end_stream())
        {
            endpoint.pool.put(source, Sender::Http1(sender));
        }
    }
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        match &frame {
            None => self.has_ended = true,
            Some(Err(_)) => self.lease = None,
            Some(Ok(_)) => {}
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
