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
const AGAIN: Duration = Duration::from_millis(500);
/// The pause after an accept error.
const REST: Duration = Duration::from_millis(50);
/// Maximum concurrent connections per pod; more wait in the accept queue.
const CONNECTIONS: usize = 1024;
/// The DNS port.
const NAMES: u16 = 53;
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
    led: Vec<SocketAddr>,
    /// Addresses that it does not cover, such as node ports on a loopback address.
    apart: Vec<SocketAddr>,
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
                (_, false) if Steering::is_other(addr.ip()) => all.led.push(addr),
                (_, false) => all.apart.push(addr),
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
        let seat = ListenerPermit::take()?;
        if let (Some(steering), SocketAddr::V4(at)) = (&self.steering, addr) {
            let listener = self.network.listen(UNLISTED).await?;
            if steering.lead(at, &listener).is_ok() {
                return Ok((listener, seat));
            }
        }
        Ok((self.network.listen(addr).await?, seat))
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
        let seat = ListenerPermit::take()?;
        let socket = self.network.datagrams(addr).await?;
        if let (Some(steering), SocketAddr::V4(at)) = (&self.steering, addr) {
            steering.lead_datagrams(at, &socket)?;
        }
        Ok((socket, seat))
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
        let (mut houses, mut front) = (HashMap::new(), None);
        let path = Arc::clone(&self.out.path);
        let (mut swaps, mut changes) = (path.swaps(), path.local.houses());
        let mut again = interval(AGAIN);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // Cancel-safe: each branch only triggers a reconciliation.
            tokio::select! {
                swapped = swaps.changed() => if swapped.is_err() { return },
                // The sender is in `path`.
                _ = changes.changed() => {}
                _ = again.tick(), if !houses.is_empty() => {}
                () = self.stop.cancelled() => return,
            }
            let up_to = *changes.borrow_and_update();
            self.follow(&mut houses, &mut front).await;
            path.local.set_furnished(up_to);
        }
    }

    /// `front` is created with the first namespace, if the kernel supports it.
    async fn follow(&self, houses: &mut HashMap<IpAddr, PodNetwork>, front: &mut Option<Option<HostAccess>>) {
        let now = self.out.path.local.networks();
        if now.is_empty() && houses.is_empty() {
            return;
        }
        let front = front.get_or_insert_with(|| {
            let unled = |error: &io::Error| tracing::debug!(%error, "failed to set up steering; the host reaches only the declared ports of pods");
            HostAccess::open(&self.out.path, &self.stop).inspect_err(unled).ok()
        });
        houses.retain(|addr, house| {
            let is_there =
                now.iter().any(|(pod, network)| pod.addr == *addr && Arc::ptr_eq(network, &house.network));
            if let (false, Some(front)) = (is_there, &front) {
                front.forget(*addr);
            }
            is_there
        });
        let services = Services::of(&self.out.path.routes());
        for (pod, network) in now {
            let house = houses.entry(pod.addr).or_insert_with(|| {
                if let Some(front) = &front {
                    front.lead(pod.addr);
                }
                PodNetwork::new(pod, network)
            });
            self.furnish(house, &services).await;
        }
    }

    /// Opens the sockets that one namespace needs, and closes the rest.
    async fn furnish(&self, house: &mut PodNetwork, services: &Services) {
        house.refuse(&services.refused);
        self.take_others(house).await;
        let wanted = self.wanted(house, services);
        let addrs: HashSet<SocketAddr> = wanted.iter().map(|(addr, _)| *addr).collect();
        house.open.retain(|addr, _| addrs.contains(addr));
        for (addr, target) in wanted {
            if house.open.contains_key(&addr) {
                continue;
            }
            let listener = match target {
                Target::Service(_) => {
                    house.listen_as_service(addr).await.map(|(listener, seat)| (listener, Some(seat)))
                }
                _ => house.network.listen(addr).await.map(|listener| (listener, None)),
            };
            match listener {
                Ok((listener, seat)) => {
                    let guard =
                        self.accept(house, &house.room, listener, move |path, server, stream, peer, stop| {
                            let target = target.clone();
                            async move { serve(path, &server, stream, peer, target, stop).await }
                        });
                    house.open.insert(addr, (guard, seat));
                }
                // The pod has bound the port itself, perhaps on the wildcard address.
                Err(error) => {
                    tracing::debug!(pod = house.pod.name, %addr, %error, "failed to listen in the pod's network namespace")
                }
            }
        }
        self.lead_to_guests(house).await;
        self.take_datagrams(house).await;
        self.answer_names(house).await;
    }

    async fn take_datagrams(&self, house: &mut PodNetwork) {
        let path = &self.out.path;
        let routes = Arc::clone(&path.routes());
        house.datagrams.retain(|addr, _| routes.takers(*addr).is_some());
        for (addr, _, _) in routes.datagrams().filter(|(_, _, side)| *side == Side::Inside) {
            let is_relayed = house.udp.is_some() && Steering::is_other(addr.ip());
            if is_relayed || house.datagrams.contains_key(&addr) {
                continue;
            }
            match house.datagrams_as_service(addr).await {
                Ok((socket, seat)) => {
                    let carry = carry(socket, to_service(path, addr, Some(house.pod.addr)));
                    house.datagrams.insert(addr, (AbortOnDropHandle::new(tokio::spawn(carry)), seat));
                }
                Err(error) => {
                    tracing::debug!(pod = house.pod.name, %addr, %error, "failed to listen in the pod's network namespace")
                }
            }
        }
    }

    async fn answer_names(&self, house: &mut PodNetwork) {
        let Some(server) = house.names.is_none().then(|| NAME_SERVER.parse().ok()).flatten() else { return };
        let addr = SocketAddr::new(server, NAMES);
        let Ok((datagrams, connections)) = house.listen_for_dns(addr).await else { return };
        let steered = house.udp.as_ref().map(|(replies, _)| (Arc::clone(replies), addr));
        let server = NameServer { out: self.out.clone(), pod: Arc::clone(&house.pod) };
        house.names = Some([
            AbortOnDropHandle::new(tokio::spawn(server.clone().answer_datagrams(datagrams, steered))),
            AbortOnDropHandle::new(tokio::spawn(server.answer_connections(connections))),
        ]);
    }

    /// Accepts connections to Services, other pods and external hosts.
    async fn take_others(&self, house: &mut PodNetwork) {
        if house.others.is_some() {
            return;
        }
        let listener = match house.listen_for_others(&self.out).await {
            Ok(Some(opened)) => opened,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(pod = house.pod.name, %error, "failed to open the pod's outbound listener; retrying");
                return;
            }
        };
        let (out, pod) = (self.out.clone(), Arc::clone(&house.pod));
        let connections =
            self.accept(house, &house.room, listener, move |path, server, stream, peer, stop| {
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
        house.others = Some(connections);
    }

    /// The addresses that need their own listener: some of the Services', and those of WebAssembly containers in the
    /// same pod.
    fn wanted(&self, house: &PodNetwork, services: &Services) -> Vec<(SocketAddr, Target)> {
        let (path, pod) = (&self.out.path, house.pod.addr);
        let not_led = if house.others.is_some() { &[] } else { services.led.as_slice() };
        let mut wanted: Vec<_> =
            services.apart.iter().chain(not_led).map(|addr| (*addr, Target::Service(*addr))).collect();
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
        house: &PodNetwork,
        room: &Arc<Semaphore>,
        listener: TcpListener,
        serve: impl Fn(Arc<DataPath>, Arc<Server>, Stream, SocketAddr, CancellationToken) -> F + Send + 'static,
    ) -> DropGuard
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (path, server) = (Arc::clone(&self.out.path), Arc::clone(&self.out.server));
        let (room, pod) = (Arc::clone(room), Arc::clone(&house.pod));
        let stop = self.stop.child_token();
        let guard = stop.clone().drop_guard();
        let tasks = path.tasks.clone();
        let accept = async move {
            while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
                let (stream, peer) = match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        tracing::debug!(%error, "failed to accept connection in the pod's network namespace");
                        tokio::time::sleep(REST).await;
                        continue;
                    }
                };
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
