//! State shared by all public connections of a node: the routes, the certificates and the metrics.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use ipnet::IpNet;
use isopod_proxy::edge::{self, Edge, RouteLabel};
use isopod_routes::rule::{Backend, Port};
use isopod_routes::{Compiled, Id, Table, certificate};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_util::sync::CancellationToken;

pub(crate) struct Shared {
    pub(crate) snapshot: ArcSwap<Snapshot>,
    /// Cancelled once the first routes and certificates are loaded.
    pub(crate) loaded: CancellationToken,
    pub(crate) edge: Edge,
    pub(crate) http_port: Option<u16>,
    pub(crate) https_port: Option<u16>,
    pub(crate) trusted_proxies: Vec<IpNet>,
    pub(crate) metrics: Metrics,
}

/// Routes and certificates at one moment. Its maps share structure with those of earlier snapshots.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) is_loaded: bool,
    pub(crate) table: Table,
    /// By Ingress or HTTPRoute.
    pub(crate) targets: imbl::HashMap<Id, Arc<Target>>,
    /// By Secret.
    pub(crate) certificates: imbl::HashMap<Id, Arc<CertifiedKey>>,
    pub(crate) acme_thumbprint: Option<String>,
}

/// The proxy's data for one route.
pub(crate) struct Target {
    /// Created by the first request, and kept when the route changes.
    label: Arc<OnceLock<RouteLabel>>,
    backends: Box<[(Backend, edge::Backend)]>,
    /// The route requires a protection that nodes do not provide.
    pub(crate) is_closed: bool,
}

impl Target {
    pub(crate) fn new(compiled: &Compiled, previous: Option<&Target>) -> Target {
        let convert = |backend: &Backend| {
            let port = match &backend.port {
                Port::Number(number) => edge::Port::Number(*number),
                Port::Name(name) => edge::Port::Name(name.to_string()),
            };
            let (namespace, service) =
                (backend.service.namespace().to_owned(), backend.service.name().to_owned());
            (backend.clone(), edge::Backend { namespace, service, port })
        };
        let label = previous.map(|previous| Arc::clone(&previous.label)).unwrap_or_default();
        let backends = compiled.backends.iter().map(convert).collect();
        Target { label, backends, is_closed: compiled.refusal.is_some() }
    }

    pub(crate) fn label(&self, edge: &Edge, route: &Id) -> &RouteLabel {
        self.label.get_or_init(|| edge.route_label(route.kind().name(), route.namespace(), route.name()))
    }

    pub(crate) fn backend(&self, wanted: &Backend) -> Option<&edge::Backend> {
        self.backends.iter().find(|(backend, _)| backend == wanted).map(|(_, converted)| converted)
    }
}

impl ResolvesServerCert for Shared {
    /// Of the host's certificates, the first that is valid for the name, else the first.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (snapshot, name) = (self.snapshot.load(), hello.server_name().unwrap_or_default());
        let secrets = snapshot.table.certificates(name.trim_end_matches('.'));
        let loaded = || secrets.iter().filter_map(|secret| snapshot.certificates.get(secret));
        let valid = loaded().find(|loaded| secrets.len() == 1 || certificate::covers(loaded, name));
        valid.or_else(|| loaded().next()).cloned()
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) refused: Counter,
    pub(crate) failed_handshakes: Counter,
}

impl Metrics {
    pub(crate) fn registered(registry: &mut Registry) -> Metrics {
        let metrics = Metrics::default();
        registry.register(
            "connections",
            "Open connections of the public listeners",
            metrics.connections.clone(),
        );
        registry.register(
            "refused_connections",
            "Connections closed at a connection limit",
            metrics.refused.clone(),
        );
        let help = "TLS handshakes that failed or timed out";
        registry.register("failed_handshakes", help, metrics.failed_handshakes.clone());
        metrics
    }
}
