//! The node's HTTPS server, the counterpart of the kubelet's API: container logs, exec, attach, port forwarding, pod
//! proxying and metrics.
//!
//! A client needs a certificate from the cluster's CA that names one of the configured groups, so one node cannot
//! read another's logs.

mod caller;
mod log;
mod metrics;
mod tunnels;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_node_client::{CertResolver, Identity, TlsError, roots};
use isopod_node_net::local::LocalPods;
use isopod_node_net::range::Range;
use isopod_node_pod::consoles::Consoles;
use isopod_node_pod::logs::Logs;
use isopod_node_streams::exec::{Streams, Verb};
use isopod_node_streams::port_forward::{PodDialer, PortForwarder};
use isopod_node_streams::response::{Body, text};
use isopod_node_volumes::Claims;
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::metrics::{MetricSources, MetricSources as Numbers};
pub(crate) use self::tunnels::Tunnels;

const WHAT: &str = "the node's server certificate";
/// Connections that are being greeted may take this long.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// At the end, answers under way may take this long.
const DRAIN: Duration = Duration::from_secs(2);
/// Tunnel streams that wait to be accepted.
const TUNNEL_BACKLOG: usize = 64;

/// What the server needs to know.
pub struct Config {
    /// Where it listens; port 0 lets the kernel choose.
    pub listen: SocketAddr,
    /// The cluster's authority, PEM.
    pub authority_pem: String,
    /// Whom the server shows itself as.
    pub identity: Identity,
    /// Groups (organizations of the certificate) whose members may ask.
    pub groups: BTreeSet<String>,
    /// The range of pod addresses that connections are forwarded to.
    pub pods: Range,
    /// The pods that are here.
    pub local: LocalPods,
}

/// The server, listening but not yet answering.
pub struct Server {
    listener: TcpListener,
    tunnel_streams: mpsc::Receiver<OnUpgrade>,
    tunnel_sender: mpsc::Sender<OnUpgrade>,
    tls: TlsAcceptor,
    shown: Arc<CertResolver>,
    groups: Arc<BTreeSet<String>>,
    pods: PodDialer,
    consoles: Consoles,
    told: ServerState,
}

/// Takes over connections.
#[derive(Clone)]
struct Sessions {
    forwarding: PortForwarder,
    streams: Streams,
}

/// What can be told.
#[derive(Clone)]
struct ServerState {
    logs: Logs,
    claims: Claims,
    numbers: Arc<MetricSources>,
}

/// Why the server cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its certificates.
    #[error("the node's server cannot use its certificates")]
    Tls(#[from] TlsError),
    /// Its address.
    #[error("the node's server cannot listen on {address}")]
    Listen {
        /// As configured.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
}

impl Server {
    /// Opens the listener; answers will be made of `logs` and `numbers`, clients connected to `consoles`, and volumes
    /// removed from `claims`.
    pub async fn bind(
        config: Config,
        logs: Logs,
        consoles: Consoles,
        claims: Claims,
        numbers: MetricSources,
    ) -> Result<Self, Error> {
        let shown = Arc::new(CertResolver::new(&config.identity, WHAT)?);
        let tls = TlsAcceptor::from(Arc::new(tls(&config, shown.clone())?));
        let listen_error = |source| Error::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(listen_error)?;
        let told = ServerState { logs, claims, numbers: Arc::new(numbers) };
        let pods = PodDialer { range: config.pods, local: config.local };
        let (tunnel_sender, tunnel_streams) = mpsc::channel(TUNNEL_BACKLOG);
        Ok(Self {
            listener,
            tunnel_streams,
            tunnel_sender,
            tls,
            shown,
            groups: Arc::new(config.groups),
            pods,
            consoles,
            told,
        })
    }

    /// What the server shows itself as, to be replaced.
    pub fn shown(&self) -> Arc<CertResolver> {
        self.shown.clone()
    }

    /// Where it listens, with the port that the kernel chose.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Answers until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let connections = TaskTracker::new();
        let sessions = Sessions {
            forwarding: PortForwarder::new(self.pods.clone(), shutdown.clone()),
            streams: Streams::new(self.consoles.clone(), shutdown.clone()),
        };
        loop {
            // Cancel-safe: the listener and the channel keep what was not taken.
            let accepted = tokio::select! {
                () = shutdown.cancelled() => break,
                accepted = self.listener.accept() => accepted,
                Some(upgrade) = self.tunnel_streams.recv() => {
                    let stream = async { upgrade.await.map(TokioIo::new).map_err(io::Error::other) };
                    connections.spawn(self.connection(stream, sessions.clone(), shutdown.clone()));
                    continue;
                }
            };
            match accepted {
                Ok((stream, _)) => {
                    let stream = std::future::ready(stream.set_nodelay(true).map(|()| stream));
                    let connection = self.connection(stream, sessions.clone(), shutdown.clone());
                    connections.spawn(connection);
                }
                Err(error) => {
                    // Out of file descriptors, most likely: others must close theirs first.
                    tracing::warn!(%error, "the node's server cannot accept");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        connections.close();
        let ended = async {
            connections.wait().await;
            sessions.forwarding.ended().await;
            sessions.streams.ended().await;
        };
        tokio::time::timeout(DRAIN, ended).await.ok();
    }

    fn connection<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        stream: impl Future<Output = io::Result<S>> + 'static,
        sessions: Sessions,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + 'static {
        let (tls, groups, told) = (self.tls.clone(), self.groups.clone(), self.told.clone());
        async move {
            let handshake = async { tls.accept(stream.await?).await };
            let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE, handshake).await else { return };
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let allowed = certificate.is_some_and(|certificate| caller::is_in(certificate, &groups));
            let service = service_fn(move |mut request| {
                let (told, sessions) = (told.clone(), sessions.clone());
                async move {
                    Ok::<_, Infallible>(match request.method() {
                        _ if allowed && PortForwarder::is_for_pod(&request) => {
                            sessions.forwarding.hand_on(request).await
                        }
                        &Method::DELETE if allowed => remove(&told.claims, request.uri().path()).await,
                        _ => answer(&told, &sessions, allowed, &mut request).await,
                    })
                }
            });
            let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            server.http1().timer(TokioTimer::new());
            server.http2().timer(TokioTimer::new());
            let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
            // Followed logs have no end of their own: at shutdown they are cut.
            shutdown.run_until_cancelled(connection).await;
        }
    }
}

fn tls(config: &Config, shown: Arc<CertResolver>) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let roots = Arc::new(roots(&config.authority_pem)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
    let mut tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|source| TlsError::Unusable { what: WHAT, source })?
        .with_client_cert_verifier(verifier.map_err(TlsError::Verifier)?)
        .with_cert_resolver(shown);
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(tls)
}

async fn answer(
    told: &ServerState,
    sessions: &Sessions,
    allowed: bool,
    request: &mut Request<Incoming>,
) -> Response<Body> {
    if !allowed {
        return text(StatusCode::FORBIDDEN, "this certificate may not ask a node");
    }
    if request.method() != Method::GET {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is answered");
    }
    let path = request.uri().path().to_owned();
    let path: Vec<&str> = path.split('/').skip(1).collect();
    match path.as_slice() {
        ["healthz"] => text(StatusCode::OK, "ok"),
        ["containerLogs", namespace, pod, container] => {
            log::answer(&told.logs, namespace, pod, container, request.uri().query().unwrap_or_default())
        }
        ["portForward", namespace, pod, uid, address] => {
            sessions.forwarding.answer((namespace, pod, uid), address, request)
        }
        ["exec", namespace, pod, container] => {
            sessions.streams.answer(Verb::Exec, (namespace, pod, container), request)
        }
        ["attach", namespace, pod, container] => {
            sessions.streams.answer(Verb::Attach, (namespace, pod, container), request)
        }
        path => {
            let accept = request.headers().get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
            let answer = metrics::answer(&told.numbers, path, accept.unwrap_or_default()).await;
            answer.unwrap_or_else(|| text(StatusCode::NOT_FOUND, "no such path"))
        }
    }
}

/// `DELETE /volumes/<name>`: the folder of a volume that is done with.
async fn remove(claims: &Claims, path: &str) -> Response<Body> {
    let Some(name) = path.strip_prefix("/volumes/").map(str::to_owned) else {
        return text(StatusCode::NOT_FOUND, "no such path");
    };
    let claims = claims.clone();
    let removed = tokio::task::spawn_blocking(move || claims.remove(&name)).await;
    match removed.map_err(io::Error::other).flatten() {
        Ok(()) => text(StatusCode::OK, "removed"),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            text(StatusCode::BAD_REQUEST, error.to_string())
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

#[cfg(test)]
mod tests;
