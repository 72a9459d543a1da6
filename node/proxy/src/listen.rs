//! Keeps one listener open for each address of a Service or a local pod.
//!
//! Level-triggered: an address has a listener exactly while something serves it. An address that cannot be bound (a
//! privileged port, a port in use) is reported on its Service or Pod and retried periodically. Only a
//! limited number of Services at zero keep a listener on their cluster address.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use isopod_node_net::limits::configure;
use isopod_node_net::listener::{Sharing, bind};
use isopod_node_net::local::ListenerGuard;
use tokio::net::TcpListener;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::connection::{Server, Target, serve};
use crate::data_path::DataPath;
use crate::data_path::routes::{Route, Routes, Side};
use crate::facts::Locality;
use crate::limits::{Connections, Owner};
use crate::listener_permit::{ListenerPermit, limit_at_zero};
use crate::report::{Report, Reporter, Subject};

/// The retry interval for an address that could not be bound.
pub(crate) const RETRY: Duration =
    if cfg!(test) { Duration::from_millis(50) } else { Duration::from_secs(5) };

/// A persistent failure is reported again this often, because events expire after an hour.
const REPORT_AGAIN: Duration = Duration::from_secs(50 * 60);

/// Listeners opened between yields to other tasks, which takes a few hundred microseconds.
const OPENED_AT_ONCE: usize = 64;

/// Reconciles the listeners with the routes and the table of pods.
pub(crate) struct Listeners {
    path: Arc<DataPath>,
    server: Arc<Server>,
    reporter: Arc<dyn Reporter>,
    sharing: Sharing,
    /// Limits the connections of all listeners.
    connections: Arc<Connections>,
    stop: CancellationToken,
    pods: Table,
    services: Table,
    /// Cluster addresses of Services at zero that may have a listener, and those beyond the limit.
    at_zero: HashSet<SocketAddr>,
    skipped: HashSet<SocketAddr>,
}

/// The addresses that need a listener. The few that failed are indexed separately, so that they are counted and retried
/// without a full scan.
#[derive(Default)]
struct Table {
    all: HashMap<SocketAddr, Listener>,
    failed: HashSet<SocketAddr>,
}

impl Table {
    fn insert(&mut self, addr: SocketAddr, listener: Listener) {
        if matches!(listener, Listener::Failed { .. }) {
            self.failed.insert(addr);
        }
        self.all.insert(addr, listener);
    }

    fn remove(&mut self, addr: SocketAddr) -> Option<Listener> {
        self.failed.remove(&addr);
        self.all.remove(&addr)
    }
}

/// The state of an address that needs a listener.
enum Listener {
    /// Dropping it closes the listener, and ends its connections gracefully.
    Open {
        _stop: tokio_util::sync::DropGuard,
        _permit: ListenerPermit,
    },
    Failed {
        kind: io::ErrorKind,
        reported: Instant,
    },
}

impl Listeners {
    pub(crate) fn new(
        path: Arc<DataPath>,
        reporter: Arc<dyn Reporter>,
        sharing: Sharing,
        max_connections: usize,
        stop: CancellationToken,
    ) -> Listeners {
        Listeners {
            server: Arc::new(Server::new(&path)),
            path,
            reporter,
            sharing,
            connections: Arc::new(Connections::new(max_connections)),
            stop,
            pods: Table::default(),
            services: Table::default(),
            at_zero: HashSet::new(),
            skipped: HashSet::new(),
        }
    }

    /// Applies changes until stopped.
    pub(crate) async fn run(mut self) {
        let mut swaps = self.path.swaps();
        swaps.mark_changed();
        let mut retry = interval(RETRY);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let path = Arc::clone(&self.path);
        let stop = self.stop.clone();
        loop {
            // Cancel-safe: a change is consumed only by the branch that then handles it.
            tokio::select! {
                changed = path.local.changed() => self.follow_pods(changed).await,
                swapped = swaps.changed() => match swapped {
                    Ok(()) => self.follow_services().await,
                    Err(_) => return,
                },
                _ = retry.tick() => self.retry().await,
                () = stop.cancelled() => return,
            }
            self.count();
        }
    }

    /// Accepts on a listener that was opened elsewhere.
    pub(crate) fn accept_on(&self, listener: TcpListener, target: Target) {
        self.spawn_accept(listener, target, self.stop.child_token());
    }

    async fn follow_pods(&mut self, changed: HashSet<SocketAddr>) {
        for (count, addr) in changed.into_iter().enumerate() {
            self.follow_pod(addr);
            yield_periodically(count).await;
        }
    }

    fn follow_pod(&mut self, addr: SocketAddr) {
        let slot = self.path.local.slot(addr);
        let registered = slot.registered();
        let Some(local) = registered.as_ref() else {
            self.pods.remove(addr);
            return;
        };
        let before = self.pods.remove(addr);
        let listener = match before {
            Some(open @ Listener::Open { .. }) => open,
            // The address's previous socket is about to close, and signals a change when it has.
            _ if slot.is_opened() => return,
            failed => {
                let endpoint = self.path.endpoints.intern(addr, Locality::Here);
                let subject = Subject::pod(&local.pod);
                self.listen(addr, Target::Pod(endpoint), &subject, failed)
            }
        };
        self.pods.insert(addr, listener);
    }

    async fn follow_services(&mut self) {
        for (count, addr) in self.path.take_changed().into_iter().enumerate() {
            self.follow_service(addr);
            yield_periodically(count).await;
        }
    }

    fn follow_service(&mut self, addr: SocketAddr) {
        let routes = Arc::clone(&self.path.routes());
        let mut route = routes.by_addr(addr);
        if !route.is_some_and(|route| route.side == Side::Inside && route.port.is_at_zero()) {
            self.at_zero.remove(&addr);
            self.skipped.remove(&addr);
        } else if self.at_zero.contains(&addr) || self.at_zero.len() < limit_at_zero() {
            self.at_zero.insert(addr);
            self.skipped.remove(&addr);
        } else {
            if self.skipped.is_empty() {
                tracing::warn!(
                    limit = limit_at_zero(),
                    "too many Services are at zero to listen on all their cluster addresses; pods, node ports and \
                     the ingress still reach them"
                );
            }
            self.skipped.insert(addr);
            route = None;
        }
        match route {
            None => drop(self.services.remove(addr)),
            // Failed addresses are retried by a timer: there may be many, and routes change often.
            Some(_) if self.services.all.contains_key(&addr) => {}
            Some(route) => self.open_service(addr, route, &routes),
        }
    }

    fn open_service(&mut self, addr: SocketAddr, route: &Route, routes: &Routes) {
        let name = &route.port.service;
        let uid = routes.service(&name.namespace, &name.name).map_or("", |service| &service.uid);
        let before = self.services.remove(addr);
        let listener = self.listen(addr, Target::Service(addr), &Subject::service(name, uid), before);
        self.services.insert(addr, listener);
    }

    async fn retry(&mut self) {
        self.follow_pods(self.pods.failed.clone()).await;
        let room = limit_at_zero().saturating_sub(self.at_zero.len());
        let admitted: Vec<_> = self.skipped.iter().copied().take(room).collect();
        admitted.into_iter().for_each(|addr| self.follow_service(addr));
        let routes = Arc::clone(&self.path.routes());
        for (count, addr) in self.services.failed.clone().into_iter().enumerate() {
            if let Some(route) = routes.by_addr(addr) {
                self.open_service(addr, route, &routes);
            }
            yield_periodically(count).await;
        }
    }

    /// Binds an address. A failure is reported once, and again if its cause changes or it persists.
    fn listen(
        &self,
        addr: SocketAddr,
        target: Target,
        subject: &Subject,
        before: Option<Listener>,
    ) -> Listener {
        // Any other holder of a pod's address belongs to another cluster.
        let sharing = if matches!(target, Target::Pod(_)) { Sharing::Alone } else { self.sharing };
        match ListenerPermit::take().and_then(|fd_permit| Ok((fd_permit, bind(addr, sharing)?))) {
            Ok((fd_permit, listener)) => {
                if let Some(Listener::Failed { .. }) = before {
                    tracing::info!(%addr, %subject, "listening after earlier failures");
                }
                let stop = self.stop.child_token();
                self.spawn_accept(listener, target, stop.clone());
                Listener::Open { _stop: stop.drop_guard(), _permit: fd_permit }
            }
            Err(error) => {
                let now = Instant::now();
                match before {
                    Some(Listener::Failed { kind, reported })
                        if kind == error.kind() && now - reported < REPORT_AGAIN =>
                    {
                        Listener::Failed { kind, reported }
                    }
                    _ => {
                        self.report(addr, subject, &error);
                        Listener::Failed { kind: error.kind(), reported: now }
                    }
                }
            }
        }
    }

    fn report(&self, addr: SocketAddr, subject: &Subject, error: &io::Error) {
        let message = explain(addr, error);
        tracing::warn!(%addr, %subject, %error, "failed to listen");
        self.reporter.report(Report { subject: subject.clone(), reason: "ListenFailed", message });
    }

    fn spawn_accept(&self, listener: TcpListener, target: Target, stop: CancellationToken) {
        let _opened =
            if let Target::Pod(endpoint) = &target { Some(ListenerGuard::new(&endpoint.slot)) } else { None };
        let accept = Accept {
            _opened,
            path: Arc::clone(&self.path),
            server: Arc::clone(&self.server),
            connections: Arc::clone(&self.connections),
            listener,
            target,
            stop,
        };
        self.path.tasks.spawn(accept.run());
    }

    fn count(&self) {
        let all = self.pods.all.len() + self.services.all.len();
        let failed = self.pods.failed.len() + self.services.failed.len();
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.path.metrics.listeners.set(gauge(all - failed));
        self.path.metrics.listeners_failed.set(gauge(failed));
        self.path.metrics.listeners_skipped.set(gauge(self.skipped.len()));
    }
}

/// Yields to other tasks periodically in a long loop.
async fn yield_periodically(count: usize) {
    if count % OPENED_AT_ONCE == OPENED_AT_ONCE - 1 {
        tokio::task::yield_now().await;
    }
}

/// Describes why listening failed, and the remedy.
pub(crate) fn explain(addr: SocketAddr, error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "this process may not bind ports below 1024. It is still reachable from pods and through \
             the ingress address; to open the address, run: sysctl \
             net.ipv4.ip_unprivileged_port_start={}",
            addr.port()
        ),
        io::ErrorKind::AddrInUse => format!(
            "the port is in use by another program, on this address or on all (see: ss -ltun sport = \
             :{}). It is still reachable from pods and through the ingress address; retrying every {} \
             seconds",
            addr.port(),
            RETRY.as_secs()
        ),
        io::ErrorKind::AddrNotAvailable => "the address does not belong to this host".to_owned(),
        _ => format!("{error}; retrying every {} seconds", RETRY.as_secs()),
    };
    format!("Cannot listen on {addr}: {advice}")
}

/// The accept loop of one listener. Kept small, because there is one per pod.
struct Accept {
    path: Arc<DataPath>,
    server: Arc<Server>,
    connections: Arc<Connections>,
    listener: TcpListener,
    target: Target,
    stop: CancellationToken,
    /// Dropped after the listener.
    _opened: Option<ListenerGuard>,
}

impl Accept {
    /// Not an `async fn`, whose future would store `self` twice.
    #[expect(clippy::manual_async_fn, reason = "it is smaller")]
    fn run(self) -> impl Future<Output = ()> {
        async move {
            // Dropping the loop closes the listener; accepted connections have their own tasks.
            let _ = self.stop.run_until_cancelled(self.accept()).await;
        }
    }

    async fn accept(&self) {
        loop {
            if !matches!(self.target, Target::Pod(_)) {
                isopod_node_net::handover::resumed().await;
            }
            let (stream, peer) = isopod_http::accept(&self.listener).await;
            let owner = Owner::of(&self.target, &self.path);
            let Some(permit) = self.connections.admit(owner, peer.ip().to_canonical()) else {
                self.path.metrics.refused.inc();
                continue;
            };
            if let Err(error) = configure(&stream) {
                tracing::debug!(%peer, %error, "failed to set socket options");
            }
            let path = Arc::clone(&self.path);
            let server = Arc::clone(&self.server);
            let target = self.target.clone();
            let stop = self.stop.child_token();
            self.path.tasks.spawn(async move {
                path.metrics.connections.inc();
                serve(Arc::clone(&path), &server, stream.into(), peer, target, stop).await;
                path.metrics.connections.dec();
                drop(permit);
            });
        }
    }
}
