//! Opens the proxy's listeners inside pods' network namespaces, so that Services, DNS and other pods are reachable
//! there.
//!
//! Level-triggered, like `listen`. Each namespace has one listener for all outgoing connections, one for each node
//! port on a loopback address, and one for each port that a WebAssembly container of the same pod serves. Without BPF
//! steering each Service needs its own listener: 100 pods and 200 Services then take 20,000 descriptors.

mod guests;
mod relay;

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use isopod_node_net::local::PodIdentity;
use isopod_node_net::netns::{NAME_SERVER, NetNs, RawUdp, Steering};
use isopod_node_net::traffic::Stream;
use isopod_node_net::udp_relay::carry;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use self::guests::Guests;
use self::relay::{UdpRelay, pass};
use crate::connection::{Server, Target, serve};
use crate::data_path::DataPath;
use crate::data_path::routes::{Routes, Side};
use crate::facts::Locality;
use crate::host_access::HostAccess;
use crate::listener_permit::ListenerPermit;
use crate::outbound::OutboundProxy;
use crate::outbound::name_server::NameServer;
use crate::outbound::udp::to_service;

/// The interval for retrying failed listeners, and for checking for containers of the same pod.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum concurrent connections per pod; more wait in the accept queue.
const CONNECTIONS: usize = 1024;
/// The DNS port.
const DNS_PORT: u16 = 53;
/// The bind address of listeners that connections are steered to. Not localhost, or permission to port-forward to the
/// pod would give access to every Service.
const UNLISTED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 54)), 0);

/// Maintains the listeners inside pods' network namespaces.
pub(crate) struct PodListeners {
    pub(crate) out: OutboundProxy,
    pub(crate) stop: CancellationToken,
}

/// The addresses of Services, grouped by how a namespace handles them.
#[derive(Default)]
struct Services {
    /// Addresses that the catch-all listener covers, if there is one.
    steered_addrs: Vec<SocketAddr>,
    /// Addresses that it does not cover, such as node ports on a loopback address.
    unsteered_addrs: Vec<SocketAddr>,
    /// Addresses without an endpoint.
    refused: HashSet<SocketAddr>,
}

impl Services {
    fn of(routes: &Routes) -> Self {
        let mut all = Self::default();
        for (addr, route) in routes.addresses() {
            match (route.side, route.backends().endpoints.is_empty() && route.port.wake_timeout.is_none()) {
                (Side::Inside, true) => _ = all.refused.insert(addr),
                // The node's address may also be the pod's own, and the pod's programs may use the port.
                (Side::Outside, true) => {}
                (_, false) if Steering::is_other(addr.ip()) => all.steered_addrs.push(addr),
                (_, false) => all.unsteered_addrs.push(addr),
            }
        }
        all
    }
}

/// One network namespace, and the sockets that are open in it.
struct PodNetwork {
    pod: Arc<PodIdentity>,
    network: Arc<NetNs>,
    steering: Option<Arc<Steering>>,
    room: Arc<Semaphore>,
    open: HashMap<SocketAddr, (DropGuard, Option<ListenerPermit>)>,
    /// Addresses of Services without an endpoint.
    refused: HashSet<SocketAddr>,
    /// Sockets for the UDP Services that the relay does not cover.
    datagrams: HashMap<SocketAddr, (AbortOnDropHandle<()>, ListenerPermit)>,
    guests: Guests,
    names: Option<[AbortOnDropHandle<()>; 2]>,
    others: Option<DropGuard>,
    /// The reply sender and the relay, if datagrams are steered.
    udp: Option<(Arc<RawUdp>, AbortOnDropHandle<()>)>,
}

impl PodNetwork {
    fn new(pod: Arc<PodIdentity>, network: Arc<NetNs>) -> Self {
        let unsteered = |error: &io::Error| {
            tracing::debug!(%error, "failed to set up BPF steering: the pod cannot use the port of a Service, and cannot \
             reach other pods");
        };
        let steering = match pod.addr {
            IpAddr::V4(own) => network.steering(own).inspect_err(unsteered).ok().map(Arc::new),
            IpAddr::V6(_) => None,
        };
        Self {
            pod,
            network,
            steering,
            room: Arc::new(Semaphore::new(CONNECTIONS)),
            open: HashMap::new(),
            refused: HashSet::new(),
            datagrams: HashMap::new(),
            guests: Guests::default(),
            names: None,
            others: None,
            udp: None,
        }
    }

    /// Listens for a Service's address. With steering, the port stays free for the pod's programs.
    async fn listen_as_service(&self, addr: SocketAddr) -> io::Result<(TcpListener, ListenerPermit)> {
        let fd_permit = ListenerPermit::take()?;
        if let (Some(steering), SocketAddr::V4(at)) = (&self.steering, addr) {
            let listener = self.network.listen(UNLISTED).await?;
            if steering.lead(at, &listener).is_ok() {
                return Ok((listener, fd_permit));
            }
        }
        Ok((self.network.listen(addr).await?, fd_permit))
    }

    /// Opens the catch-all listener, if the kernel supports steering.
    async fn listen_for_others(&mut self, out: &OutboundProxy) -> io::Result<Option<TcpListener>> {
        let IpAddr::V4(own) = self.pod.addr else { return Ok(None) };
        self.network.route_all_locally(own).await?;
        let Some(steering) = &self.steering else { return Ok(None) };
        let listener = self.network.listen(UNLISTED).await?;
        steering.lead_others(&listener)?;
        match self.network.raw_udp().await.map(Arc::new) {
            Ok(replies) => {
                let socket = self.network.datagrams(UNLISTED).await?;
                steering.lead_other_datagrams(&socket)?;
                let relay = UdpRelay::new(out.clone(), Arc::clone(&self.pod), socket, Arc::clone(&replies))?;
                self.udp = Some((replies, AbortOnDropHandle::new(tokio::spawn(relay.run()))));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                tracing::warn!(
                    pod = self.pod.name,
                    "UDP from the pod reaches only Services: grant the node CAP_NET_RAW"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(Some(listener))
    }

    /// Opens the name server's sockets. If traffic is steered, port 53 stays free for the pod's own programs.
    async fn listen_for_dns(&self, addr: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
        let (Some(steering), Some(_), SocketAddr::V4(at)) = (&self.steering, &self.udp, addr) else {
            return Ok((self.network.datagrams(addr).await?, self.network.listen(addr).await?));
        };
        let (socket, listener) =
            (self.network.datagrams(UNLISTED).await?, self.network.listen(UNLISTED).await?);
        steering.lead_datagrams(at, &socket)?;
        steering.lead(at, &listener)?;
        Ok((socket, listener))
    }

    /// Binds a UDP socket to the address of a Service.
    async fn datagrams_as_service(&self, addr: SocketAddr) -> io::Result<(UdpSocket, ListenerPermit)> {
        let fd_permit = ListenerPermit::take()?;
        let socket = self.network.datagrams(addr).await?;
        if let (Some(steering), SocketAddr::V4(at)) = (&self.steering, addr) {
            steering.lead_datagrams(at, &socket)?;
        }
        Ok((socket, fd_permit))
    }

    /// Refuses connections to exactly these addresses.
    fn refuse(&mut self, wanted: &HashSet<SocketAddr>) {
        let Some(steering) = self.steering.as_ref().filter(|_| self.refused != *wanted) else { return };
        for addr in self.refused.difference(wanted) {
            if let SocketAddr::V4(at) = addr {
                steering.admit(*at);
            }
        }
        let refuse = |addr: &SocketAddr| matches!(addr, SocketAddr::V4(at) if steering.refuse(*at).is_ok());
        self.refused =
            wanted.iter().copied().filter(|addr| self.refused.contains(addr) || refuse(addr)).collect();
    }
}

impl PodListeners {
    /// Applies changes until stopped.
    pub(crate) async fn run(self) {
        let (mut namespaces, mut access) = (HashMap::new(), None);
        let path = Arc::clone(&self.out.path);
        let (mut swaps, mut changes) = (path.swaps(), path.local.houses());
        let mut again = interval(RETRY_INTERVAL);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // Cancel-safe: each branch only triggers a reconciliation.
            tokio::select! {
                swapped = swaps.changed() => if swapped.is_err() { return },
                // The sender is in `path`.
                _ = changes.changed() => {}
                _ = again.tick(), if !namespaces.is_empty() => {}
                () = self.stop.cancelled() => return,
            }
            let up_to = *changes.borrow_and_update();
            self.follow(&mut namespaces, &mut access).await;
            path.local.set_furnished(up_to);
        }
    }

    /// `access` is created with the first namespace, if the kernel supports it.
    async fn follow(
        &self,
        namespaces: &mut HashMap<IpAddr, PodNetwork>,
        access: &mut Option<Option<HostAccess>>,
    ) {
        let now = self.out.path.local.networks();
        if now.is_empty() && namespaces.is_empty() {
            return;
        }
        let access = access.get_or_insert_with(|| {
            let log_failure = |error: &io::Error| tracing::debug!(%error, "failed to set up steering; the host reaches only the declared ports of pods");
            HostAccess::open(&self.out.path, &self.stop).inspect_err(log_failure).ok()
        });
        namespaces.retain(|addr, pod_ns| {
            let is_there =
                now.iter().any(|(pod, network)| pod.addr == *addr && Arc::ptr_eq(network, &pod_ns.network));
            if let (false, Some(access)) = (is_there, &access) {
                access.forget(*addr);
            }
            is_there
        });
        let services = Services::of(&self.out.path.routes());
        for (pod, network) in now {
            let pod_ns = namespaces.entry(pod.addr).or_insert_with(|| {
                if let Some(access) = &access {
                    access.lead(pod.addr);
                }
                PodNetwork::new(pod, network)
            });
            self.reconcile(pod_ns, &services).await;
        }
    }

    /// Opens the sockets that one namespace needs, and closes the rest.
    async fn reconcile(&self, pod_ns: &mut PodNetwork, services: &Services) {
        pod_ns.refuse(&services.refused);
        self.open_catch_all(pod_ns).await;
        let wanted = self.wanted(pod_ns, services);
        let addrs: HashSet<SocketAddr> = wanted.iter().map(|(addr, _)| *addr).collect();
        pod_ns.open.retain(|addr, _| addrs.contains(addr));
        for (addr, target) in wanted {
            if pod_ns.open.contains_key(&addr) {
                continue;
            }
            let listener = match target {
                Target::Service(_) => pod_ns
                    .listen_as_service(addr)
                    .await
                    .map(|(listener, fd_permit)| (listener, Some(fd_permit))),
                _ => pod_ns.network.listen(addr).await.map(|listener| (listener, None)),
            };
            match listener {
                Ok((listener, fd_permit)) => {
                    let guard = self.accept(
                        pod_ns,
                        &pod_ns.room,
                        listener,
                        move |path, server, stream, peer, stop| {
                            let target = target.clone();
                            async move { serve(path, &server, stream, peer, target, stop).await }
                        },
                    );
                    pod_ns.open.insert(addr, (guard, fd_permit));
                }
                // The pod has bound the port itself, perhaps on the wildcard address.
                Err(error) => {
                    tracing::debug!(pod = pod_ns.pod.name, %addr, %error, "failed to listen in the pod's network namespace")
                }
            }
        }
        self.open_guest_ports(pod_ns).await;
        self.open_udp_services(pod_ns).await;
        self.start_dns(pod_ns).await;
    }

    async fn open_udp_services(&self, pod_ns: &mut PodNetwork) {
        let path = &self.out.path;
        let routes = Arc::clone(&path.routes());
        pod_ns.datagrams.retain(|addr, _| routes.udp_backends(*addr).is_some());
        for (addr, _, _) in routes.datagrams().filter(|(_, _, side)| *side == Side::Inside) {
            let is_relayed = pod_ns.udp.is_some() && Steering::is_other(addr.ip());
            if is_relayed || pod_ns.datagrams.contains_key(&addr) {
                continue;
            }
            match pod_ns.datagrams_as_service(addr).await {
                Ok((socket, fd_permit)) => {
                    let carry = carry(socket, to_service(path, addr, Some(pod_ns.pod.addr)));
                    pod_ns.datagrams.insert(addr, (AbortOnDropHandle::new(tokio::spawn(carry)), fd_permit));
                }
                Err(error) => {
                    tracing::debug!(pod = pod_ns.pod.name, %addr, %error, "failed to listen in the pod's network namespace")
                }
            }
        }
    }

    async fn start_dns(&self, pod_ns: &mut PodNetwork) {
        let Some(server) = pod_ns.names.is_none().then(|| NAME_SERVER.parse().ok()).flatten() else { return };
        let addr = SocketAddr::new(server, DNS_PORT);
        let Ok((datagrams, connections)) = pod_ns.listen_for_dns(addr).await else { return };
        let steered = pod_ns.udp.as_ref().map(|(replies, _)| (Arc::clone(replies), addr));
        let server = NameServer { out: self.out.clone(), pod: Arc::clone(&pod_ns.pod) };
        pod_ns.names = Some([
            AbortOnDropHandle::new(tokio::spawn(server.clone().serve_udp(datagrams, steered))),
            AbortOnDropHandle::new(tokio::spawn(server.serve_tcp(connections))),
        ]);
    }

    /// Accepts connections to Services, other pods and external hosts.
    async fn open_catch_all(&self, pod_ns: &mut PodNetwork) {
        if pod_ns.others.is_some() {
            return;
        }
        let listener = match pod_ns.listen_for_others(&self.out).await {
            Ok(Some(opened)) => opened,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(pod = pod_ns.pod.name, %error, "failed to open the pod's outbound listener; retrying");
                return;
            }
        };
        let (out, pod) = (self.out.clone(), Arc::clone(&pod_ns.pod));
        let connections =
            self.accept(pod_ns, &pod_ns.room, listener, move |path, server, stream, peer, stop| {
                let (out, pod) = (out.clone(), Arc::clone(&pod));
                async move {
                    let is_service = |to: &SocketAddr| {
                        path.routes().by_addr(*to).is_some_and(|route| route.side == Side::Inside)
                    };
                    if let Some(to) = stream.local_addr().ok().filter(is_service) {
                        serve(path, &server, stream, peer, Target::Service(to), stop).await;
                    } else if let Err(error) = pass(&out, &pod, stream).await {
                        tracing::debug!(pod = pod.name, %error, "failed to route a connection from the pod");
                    }
                }
            });
        pod_ns.others = Some(connections);
    }

    /// The addresses that need their own listener: some of the Services', and those of WebAssembly containers in the
    /// same pod.
    fn wanted(&self, pod_ns: &PodNetwork, services: &Services) -> Vec<(SocketAddr, Target)> {
        let (path, pod) = (&self.out.path, pod_ns.pod.addr);
        let uncovered = if pod_ns.others.is_some() { &[] } else { services.steered_addrs.as_slice() };
        let mut wanted: Vec<_> = services
            .unsteered_addrs
            .iter()
            .chain(uncovered)
            .map(|addr| (*addr, Target::Service(*addr)))
            .collect();
        // Not on the wildcard address: Services use the same port on their addresses.
        wanted.extend(path.local.registered_at(pod).into_iter().flat_map(|addr| {
            let target = Target::Pod(path.endpoints.intern(addr, Locality::Here));
            let localhost = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), addr.port());
            [(localhost, target.clone()), (addr, target)]
        }));
        wanted
    }

    /// Accepts connections on one listener until the guard is dropped. The caller is always the pod, whichever source
    /// address the kernel chose.
    fn accept<F>(
        &self,
        pod_ns: &PodNetwork,
        room: &Arc<Semaphore>,
        listener: TcpListener,
        serve: impl Fn(Arc<DataPath>, Arc<Server>, Stream, SocketAddr, CancellationToken) -> F + Send + 'static,
    ) -> DropGuard
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (path, server) = (Arc::clone(&self.out.path), Arc::clone(&self.out.server));
        let (room, pod) = (Arc::clone(room), Arc::clone(&pod_ns.pod));
        let stop = self.stop.child_token();
        let guard = stop.clone().drop_guard();
        let tasks = path.tasks.clone();
        let accept = async move {
            while let Some((stream, peer)) = stop.run_until_cancelled(isopod_http::accept(&listener)).await {
                let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return };
                let peer = SocketAddr::new(pod.addr, peer.port());
                let stream = Stream::new(stream, Some(Arc::clone(&pod.traffic)));
                let served = serve(path.clone(), server.clone(), stream, peer, stop.child_token());
                path.tasks.spawn(async move {
                    served.await;
                    drop(permit);
                });
            }
        };
        tasks.spawn(accept);
        guard
    }
}
