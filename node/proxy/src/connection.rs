//! Serves one client connection, as HTTP or as a byte stream.
//!
//! When its listener closes, a connection finishes its open requests and accepts no new ones. One periodic timer per
//! connection enforces the timeouts, because a timer per request would slow the hot path.

mod body;
mod socket;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::header::{CONNECTION, EXPECT, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use isopod_node_net::body::{Body, empty_body};
use isopod_node_net::local::Caller;
use isopod_node_net::tcp_relay;
use isopod_node_net::traffic::Stream;
use tokio_util::sync::CancellationToken;

use self::body::RequestBody;
use self::socket::ClientSocket;
use crate::data_path::DataPath;
use crate::data_path::endpoint::Endpoint;
use crate::data_path::response::{OpenRequests, ResponseBody, text};
use crate::data_path::routes::Route;
use crate::data_path::splice::{self, Backend};
use crate::data_path::upgrade::{Offer, Switched};
use crate::facts::AppProtocol;
use crate::headers::{ForProxy, asks_to_leave_http};
use crate::ingress;
use crate::interim::Interim;
use crate::spawn::Spawn;

/// A connection that has not brought a whole request head by now is closed.
const FIRST_REQUEST: Duration = Duration::from_secs(10);

/// A connection without a request for this long, and at most twice as long, is closed. Longer than the
/// minute and a half that common clients keep theirs, so that it is they who close.
const IDLE: Duration = Duration::from_secs(100);

/// How long a connection may take to end once asked to.
const GRACE: Duration = Duration::from_secs(30);

/// The most bytes a request's head may have; the number of headers is limited to hyper's 100.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// The most requests that one HTTP/2 connection may have open.
const MAX_STREAMS: u32 = 256;

/// What a listener's connections are for.
#[derive(Clone)]
pub(crate) enum Target {
    /// Whatever Service has the address.
    Service(SocketAddr),
    /// One pod of this node.
    Pod(Arc<Endpoint>),
    /// The Service that the host name says.
    Ingress,
}

/// The HTTP server's settings, for all connections.
pub(crate) struct Server(auto::Builder<Spawn>);

impl Server {
    pub(crate) fn new(path: &DataPath) -> Server {
        let mut builder = auto::Builder::new(Spawn(path.tasks.clone()));
        builder.http1().max_buf_size(MAX_HEAD_BYTES);
        builder
            .http2()
            .max_header_list_size(u32::try_from(MAX_HEAD_BYTES).expect("64 KiB fit"))
            .max_concurrent_streams(MAX_STREAMS);
        Server(builder)
    }
}

/// What a connection's requests have in common.
struct Connection {
    path: Arc<DataPath>,
    target: Target,
    peer: SocketAddr,
    /// Requests whose answers are not all sent.
    open: Arc<AtomicU32>,
    /// Requests since the beginning; may wrap.
    seen: AtomicU32,
    interim: Interim,
    /// Set by the response with which the connection leaves HTTP.
    switched: OnceLock<Switched>,
}

/// Serves a connection to its end, or gracefully to an earlier one once `stop` is cancelled.
pub(crate) async fn serve(
    path: Arc<DataPath>,
    server: &Server,
    stream: Stream,
    peer: SocketAddr,
    target: Target,
    stop: CancellationToken,
) {
    // Answers are written whole; waiting for more to send would only delay them.
    let _ = stream.set_nodelay();
    let route = |addr| path.routes().by_addr(addr).cloned();
    if let Target::Service(addr) = target
        && let Some(first) = route(addr)
    {
        let mut is_bytes = passes_bytes(&first);
        // `appProtocol: grpc` is also written on ports that speak TLS.
        if matches!(first.port.protocol, AppProtocol::Http | AppProtocol::Http2) {
            let Some(is_tls) = stop.run_until_cancelled(begins_tls(&stream)).await.flatten() else { return };
            is_bytes = is_tls;
        }
        if is_bytes {
            match Box::pin(splice::connect(&path, &route(addr).unwrap_or(first), peer)).await {
                Backend::Socket(server, _in_flight) => {
                    return splice::until_stopped(tcp_relay::pass(stream, server), stop).await;
                }
                Backend::Handler => {}
                Backend::None => return,
            }
        }
    }
    let connection = Arc::new(Connection {
        path,
        target,
        peer,
        open: Arc::default(),
        seen: AtomicU32::new(0),
        interim: Interim::default(),
        switched: OnceLock::new(),
    });
    serve_http(Arc::clone(&connection), server, stream, stop.clone()).await;
    if let Some(switched) = connection.switched.get() {
        splice::until_stopped(switched.clone().relay(), stop).await;
    }
}

/// Whether the client's first byte begins a TLS handshake; None if it sends nothing.
async fn begins_tls(stream: &Stream) -> Option<bool> {
    const HANDSHAKE_RECORD: u8 = 22;
    let mut first = [0];
    tokio::time::timeout(FIRST_REQUEST, stream.socket()?.peek(&mut first)).await.ok()?.ok()?;
    Some(first == [HANDSHAKE_RECORD])
}

/// Whether the bytes of a connection are to be passed on unread.
pub(crate) fn passes_bytes(route: &Route) -> bool {
    let endpoints = &route.backends().endpoints;
    match route.port.protocol {
        AppProtocol::Http | AppProtocol::Http2 => false,
        AppProtocol::Opaque => true,
        // HTTP if any pod answers in process, or may do so in a moment. Without any endpoint, HTTP can at
        // least say so.
        AppProtocol::Unsaid => {
            !endpoints.is_empty()
                && endpoints.iter().all(|endpoint| {
                    endpoint.is_connected_to()
                        && !endpoint.answers_in_process()
                        && !endpoint.is_remote_handler()
                })
        }
    }
}

async fn serve_http(connection: Arc<Connection>, server: &Server, stream: Stream, stop: CancellationToken) {
    let requests = Arc::clone(&connection);
    let service = service_fn(move |request| {
        let connection = Arc::clone(&requests);
        connection.seen.fetch_add(1, Ordering::Relaxed);
        let open = OpenRequests::new(Arc::clone(&connection.open));
        async move { Ok::<_, Infallible>(connection.answer(request).await.map(|answer| answer.counted(open))) }
    });
    let socket = ClientSocket::new(stream, Arc::clone(&connection.open), connection.interim.clone());
    let mut serving = std::pin::pin!(server.0.serve_connection_with_upgrades(TokioIo::new(socket), service));
    let mut timer = std::pin::pin!(tokio::time::sleep(FIRST_REQUEST));
    let mut seen_before = 0;
    let mut ending = false;
    loop {
        // All branches are polled in place and lose nothing when another comes first.
        tokio::select! {
            biased;
            ended = serving.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(peer = %connection.peer, error, "client connection failed");
                }
                return;
            }
            () = stop.cancelled(), if !ending => ending = true,
            () = timer.as_mut() => {
                let seen = connection.seen.load(Ordering::Relaxed);
                if ending {
                    return;
                }
                ending = seen == seen_before && connection.open.load(Ordering::Relaxed) == 0;
                seen_before = seen;
                timer.as_mut().reset(tokio::time::Instant::now() + IDLE);
            }
        }
        if ending {
            serving.as_mut().graceful_shutdown();
            timer.as_mut().reset(tokio::time::Instant::now() + GRACE);
        }
    }
}

impl Connection {
    async fn answer(&self, request: Request<Incoming>) -> Response<ResponseBody> {
        let is_http_1 = request.version() != Version::HTTP_2;
        let expects = is_http_1 && !request.body().is_end_stream() && request.headers().contains_key(EXPECT);
        let awaits_continue = expects.then(|| Arc::new(AtomicBool::new(true)));
        let request = request.map(|body| match body.is_end_stream() {
            true => empty_body(),
            false if is_http_1 => {
                RequestBody::new(body, awaits_continue.clone(), self.path.tasks.clone()).boxed_unsync()
            }
            false => body.map_err(Into::into).boxed_unsync(),
        });
        let mut response = self.dispatch(request).await;
        self.interim.finish().await;
        // In both cases the client may never send the rest of its body.
        let is_abandoned = awaits_continue.is_some_and(|awaits| awaits.load(Ordering::Relaxed))
            || (is_http_1 && response.status() == StatusCode::PAYLOAD_TOO_LARGE);
        if let Some(switched) = response.extensions_mut().remove() {
            self.switched.set(switched).ok();
        } else if is_abandoned {
            response.headers_mut().try_insert(CONNECTION, HeaderValue::from_static("close")).ok();
        }
        response
    }

    async fn dispatch(&self, mut request: Request<Body>) -> Response<ResponseBody> {
        let may_be_proxy = request.version() != Version::HTTP_2 && !matches!(self.target, Target::Ingress);
        if request.method() == Method::CONNECT && !may_be_proxy {
            let line = "CONNECT is forwarded only over HTTP/1 at the address of a Service";
            return text(StatusCode::NOT_IMPLEMENTED, line.to_owned());
        }
        if may_be_proxy && request.uri().authority().is_some() {
            request.extensions_mut().insert(ForProxy);
        }
        if asks_to_leave_http(&request) {
            let offer = Offer(request.headers().get(UPGRADE).cloned());
            request.extensions_mut().insert(offer);
        } else if request.version() == Version::HTTP_11 {
            request.extensions_mut().insert(self.interim.clone());
        }
        let caller = Caller { addr: self.peer.ip().to_canonical() };
        match &self.target {
            Target::Service(addr) => {
                let route = self.path.routes().by_addr(*addr).cloned();
                match route {
                    Some(route) => self.path.forward(route, caller, request).await,
                    None => text(
                        StatusCode::SERVICE_UNAVAILABLE,
                        format!("no service has the address {addr} any more"),
                    ),
                }
            }
            Target::Pod(endpoint) => self.path.call_pod(endpoint, caller, request).await,
            Target::Ingress => ingress::answer(&self.path, caller, request).await,
        }
    }
}
