//! The node's HTTPS server, the counterpart of the kubelet's API: container logs, exec, attach, port forwarding, pod
//! proxying and metrics.
//!
//! A client needs a certificate from the cluster's CA that names one of the configured groups, so one node cannot
//! read another's logs.

mod caller;
mod log;
mod metrics;
mod routes;
mod traffic;
mod tunnels;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use isopod_node_client::{CertResolver, Identity, TlsError};
use isopod_node_net::local::{LocalPods, Outbound};
use isopod_node_net::range::Range;
use isopod_node_pod::consoles::Consoles;
use isopod_node_pod::logs::Logs;
use isopod_node_streams::exec::Streams;
use isopod_node_streams::port_forward::{PodDialer, PortForwarder};
use isopod_node_volumes::Claims;
use isopod_proxy::activity::Activity;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::metrics::{MetricSources, MetricSources as Numbers};
pub(crate) use self::tunnels::Tunnels;

const WHAT: &str = "the node's server certificate";
/// Timeout for a new connection's handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// At shutdown, the time that responses in flight get to finish.
const DRAIN: Duration = Duration::from_secs(2);
/// Capacity of the queue of tunnel streams waiting to be accepted.
const TUNNEL_BACKLOG: usize = 64;

/// The server's configuration.
pub struct Config {
    /// The listen address; port 0 picks a free port.
    pub listen: SocketAddr,
    /// The cluster's CA certificate, PEM.
    pub authority_pem: String,
    /// The server's certificate and key.
    pub identity: Identity,
    /// The groups (certificate organizations) whose members are authorized.
    pub groups: BTreeSet<String>,
    /// The range of pod addresses that connections are forwarded to.
    pub pods: Range,
    /// The pods on this node.
    pub local: LocalPods,
}

/// A server that is bound but not yet serving.
pub struct Server {
    listener: TcpListener,
    tunnel_streams: mpsc::Receiver<OnUpgrade>,
    tunnel_sender: mpsc::Sender<OnUpgrade>,
    tls: TlsAcceptor,
    resolver: Arc<CertResolver>,
    groups: Arc<BTreeSet<String>>,
    pods: PodDialer,
    consoles: Consoles,
    logs: Logs,
    claims: Claims,
    metrics: MetricSources,
    activity: Option<Activity>,
}

/// Why the server cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate or key is invalid.
    #[error("failed to load the node server's certificates")]
    Tls(#[from] TlsError),
    /// Binding the listener failed.
    #[error("failed to listen on {address}")]
    Listen {
        /// The configured address.
        address: SocketAddr,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

impl Server {
    /// Binds the listener. The server will serve `logs` and `metrics`, connect clients to `consoles`, and remove
    /// volumes from `claims`.
    pub async fn bind(
        config: Config,
        logs: Logs,
        consoles: Consoles,
        claims: Claims,
        metrics: MetricSources,
    ) -> Result<Self, Error> {
        let resolver = Arc::new(CertResolver::new(&config.identity, WHAT)?);
        let tls = TlsAcceptor::from(Arc::new(tls(&config, resolver.clone())?));
        let listen_error = |source| Error::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(listen_error)?;
        let pods = PodDialer { range: config.pods, local: config.local, outbound: None };
        let (tunnel_sender, tunnel_streams) = mpsc::channel(TUNNEL_BACKLOG);
        Ok(Self {
            listener,
            tunnel_streams,
            tunnel_sender,
            tls,
            resolver,
            groups: Arc::new(config.groups),
            pods,
            consoles,
            logs,
            claims,
            metrics,
            activity: None,
        })
    }

    /// Also serves the proxy's traffic statistics.
    #[must_use]
    pub fn with_activity(self, activity: Activity) -> Self {
        Self { activity: Some(activity), ..self }
    }

    /// Forwards connections through `outbound` to components for which the node has no socket.
    #[must_use]
    pub fn with_outbound(mut self, outbound: Arc<dyn Outbound>) -> Self {
        self.pods.outbound = Some(outbound);
        self
    }

    /// The resolver of the server's certificate, through which it can be replaced.
    pub fn shown(&self) -> Arc<CertResolver> {
        self.resolver.clone()
    }

    /// The listen address, with the port that the kernel chose.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let connections = TaskTracker::new();
        let forwarder = PortForwarder::new(self.pods, shutdown.clone());
        let streams = Streams::new(self.consoles, shutdown.clone());
        let router = routes::router(self.logs, self.claims, self.metrics, forwarder.clone(), streams.clone());
        let router = router.merge(self.activity.map(traffic::router).unwrap_or_default());
        let acceptor = Acceptor { tls: self.tls, groups: self.groups, router, shutdown: shutdown.clone() };
        loop {
            // Cancel-safe: pending connections stay queued in the listener and the channel.
            let (stream, _) = tokio::select! {
                () = shutdown.cancelled() => break,
                accepted = isopod_http::accept(&self.listener) => accepted,
                Some(upgrade) = self.tunnel_streams.recv() => {
                    let stream = async { upgrade.await.map(TokioIo::new).map_err(io::Error::other) };
                    connections.spawn(acceptor.clone().serve(stream));
                    continue;
                }
            };
            let stream = std::future::ready(stream.set_nodelay(true).map(|()| stream));
            connections.spawn(acceptor.clone().serve(stream));
        }
        connections.close();
        let ended = async {
            connections.wait().await;
            forwarder.ended().await;
            streams.ended().await;
        };
        tokio::time::timeout(DRAIN, ended).await.ok();
    }
}

/// Authenticates and serves connections, whether from the listener or from a tunnel.
#[derive(Clone)]
struct Acceptor {
    tls: TlsAcceptor,
    groups: Arc<BTreeSet<String>>,
    router: Router,
    shutdown: CancellationToken,
}

impl Acceptor {
    async fn serve<S>(self, stream: impl Future<Output = io::Result<S>>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Self { tls, groups, router, shutdown } = self;
        let handshake = async { tls.accept(stream.await?).await };
        let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE, handshake).await else { return };
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let is_authorized = certificate.is_some_and(|certificate| caller::is_in(certificate, &groups));
        let service = TowerToHyperService::new(if is_authorized { router } else { routes::forbidden() });
        let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
        server.http1().timer(TokioTimer::new());
        server.http2().timer(TokioTimer::new());
        let connection = server.serve_connection_with_upgrades(TokioIo::new(stream), service);
        // Followed logs never end, so they are cut off at shutdown.
        shutdown.run_until_cancelled(connection).await;
    }
}

fn tls(config: &Config, resolver: Arc<CertResolver>) -> Result<ServerConfig, TlsError> {
    let mut tls = isopod_tls::server()
        .with_client_cert_verifier(resolver.trust(&config.authority_pem)?)
        .with_cert_resolver(resolver);
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(tls)
}

#[cfg(test)]
mod tests;
