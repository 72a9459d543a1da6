//! The public listeners of a node, which serve Ingresses and HTTPRoutes.
//!
//! `follow` compiles the watched objects into a `Snapshot` that is replaced atomically. `listen` accepts connections and
//! terminates TLS, the proxy speaks HTTP on them, and `request` matches each request and hands it to the proxy.

mod certificates;
mod follow;
mod forwarded;
mod listen;
mod request;
mod sockets;
mod state;
mod watches;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use isopod_node_client::cache::Cache;
use isopod_node_net::limits::{Limits, connections_max};
use isopod_proxy::edge::Edge;
use isopod_routes::annotations::{HTTP_LISTEN, HTTPS_LISTEN};
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::follow::Follower;
use self::listen::Acceptor;
pub use self::sockets::ListenError;
use self::sockets::Sockets;
use self::state::{Metrics, Shared};

/// How long open requests may take once the node stops.
const DRAIN: Duration = Duration::from_secs(5);

/// The configuration of a node's public listeners. By default there are none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// The address for plain HTTP; port 0 picks a free port.
    pub http: Option<SocketAddr>,
    /// The address for HTTPS; port 0 picks a free port.
    pub https: Option<SocketAddr>,
    /// The clients whose `X-Forwarded-*` headers are kept.
    pub trusted_proxies: Vec<IpNet>,
}

/// The addresses that a node listens on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addresses {
    /// For plain HTTP.
    pub http: Option<SocketAddr>,
    /// For HTTPS.
    pub https: Option<SocketAddr>,
}

impl Addresses {
    /// The Node annotations that publish them; `None` removes one.
    pub fn annotations(self) -> Vec<(&'static str, Option<String>)> {
        let both = [(HTTP_LISTEN, self.http), (HTTPS_LISTEN, self.https)];
        both.map(|(key, address)| (key, address.map(|address| address.to_string()))).into()
    }
}

/// The open listeners. Nothing is accepted before [`Listeners::run`].
pub struct Listeners {
    http: Option<Sockets>,
    https: Option<Sockets>,
    trusted_proxies: Vec<IpNet>,
    edge: Edge,
    metrics: Metrics,
}

impl Listeners {
    /// Opens the configured addresses. Metrics go to `registry`, without a prefix of their own.
    pub fn bind(config: Config, edge: Edge, registry: &mut Registry) -> Result<Listeners, ListenError> {
        Ok(Listeners {
            http: config.http.map(|address| Sockets::open("--http-listen", address)).transpose()?,
            https: config.https.map(|address| Sockets::open("--https-listen", address)).transpose()?,
            trusted_proxies: config.trusted_proxies,
            edge,
            metrics: Metrics::registered(registry),
        })
    }

    /// The addresses, with the ports that the kernel chose.
    pub fn addresses(&self) -> Addresses {
        let address = |sockets: Option<&Sockets>| sockets.map(|sockets| sockets.address);
        Addresses { http: address(self.http.as_ref()), https: address(self.https.as_ref()) }
    }

    /// Serves until `shutdown`, then lets open requests finish. A node without listeners watches nothing.
    pub async fn run(self, client: kube::Client, cache: Cache, shutdown: CancellationToken) {
        let addresses = self.addresses();
        let Listeners { http, https, trusted_proxies, edge, metrics } = self;
        if http.is_none() && https.is_none() {
            certificates::prune(&cache, |_| false).await;
            return shutdown.cancelled().await;
        }
        let shared = Arc::new(Shared {
            snapshot: ArcSwap::default(),
            loaded: CancellationToken::new(),
            edge,
            http_port: addresses.http.map(|address| address.port()),
            https_port: addresses.https.map(|address| address.port()),
            trusted_proxies,
            metrics,
        });
        let follower = Follower::new(Arc::clone(&shared), client, cache);
        let acceptor = Acceptor {
            shared,
            limits: Limits::new(connections_max()),
            tasks: TaskTracker::new(),
            stop: shutdown.clone(),
        };
        let serve =
            async { tokio::join!(follower.run(), acceptor.run(http, false), acceptor.run(https, true)) };
        shutdown.run_until_cancelled(Box::pin(serve)).await;
        acceptor.tasks.close();
        if tokio::time::timeout(DRAIN, acceptor.tasks.wait()).await.is_err() {
            tracing::warn!(open = acceptor.tasks.len(), "public connections did not drain before shutdown");
        }
    }
}
