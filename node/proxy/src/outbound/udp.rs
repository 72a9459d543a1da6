//! Routes UDP: to Services from any client, and from pods to any destination they may reach.
//!
//! A pod is given the destination's address and sends from its own socket, so the receiver sees its source address;
//! where that socket cannot reach, it is given a relay. Other clients send to the Service's address, and a session
//! relays to one endpoint, chosen by a hash of both ends.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use isopod_node_net::listener::Sharing;
use isopod_node_net::local::{Caller, OutboundError, PodIdentity};
use isopod_node_net::udp_relay::{IDLE, OpenUpstream, Upstream, carry, carry_on};
use isopod_spec::core::pod::egress::NODE_HOST_ADDRESS;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::OutboundProxy;
use crate::balance;
use crate::data_path::DataPath;
use crate::data_path::dial::connected;
use crate::facts::{Affinity, Locality};
use crate::listen::{RETRY, explain};
use crate::listener_permit::ListenerPermit;
use crate::report::{Report, Reporter, Subject};

/// Maximum concurrent relays to external hosts, per node.
const RELAYS_MAX: usize = 256;
/// The same limit per pod.
const RELAYS_PER_POD: usize = 64;
/// The same two limits for cluster addresses that need a relay.
const RELAYS: usize = 4096;
const RELAYS_OF_POD: usize = 1024;

/// The destination of datagrams for an address.
enum UdpTarget {
    /// A pod: the owner of the address, or an endpoint of the Service that has it.
    Pod(SocketAddr, Locality),
    /// Nothing currently receives datagrams there.
    NoReceiver,
    /// An external address.
    Outside,
}

impl DataPath {
    /// Picks the destination. `last` is the client's previous pod: the hash alone would move some clients to a new pod.
    fn udp_target(&self, client: SocketAddr, at: SocketAddr, last: Option<SocketAddr>) -> UdpTarget {
        let routes = self.routes();
        let takes = |addr: SocketAddr, place| place != Locality::Here || self.takes_datagrams(addr);
        if let Some((udp_backends, port)) = routes.udp_backends(at) {
            let state = |index: usize| {
                let (addr, place) = udp_backends[index];
                match takes(addr, place) {
                    true if self.is_node_down(addr, place) => balance::State::Ejected(0),
                    true => balance::State::Fit(0),
                    false => balance::State::Unusable,
                }
            };
            let session = match port.affinity {
                Affinity::None => client.port().into(),
                Affinity::ClientIp(idle) => self.sessions.number(&port.service, client.ip(), idle),
            };
            let client = (client.ip(), session);
            let by_hash =
                || balance::by_client(udp_backends.len(), client, |index| udp_backends[index].0, state);
            let kept =
                udp_backends.iter().position(|&(addr, place)| Some(addr) == last && takes(addr, place));
            let chosen = kept.or_else(by_hash);
            return chosen.map_or(UdpTarget::NoReceiver, |index| {
                UdpTarget::Pod(udp_backends[index].0, udp_backends[index].1)
            });
        }
        match routes.udp_locality(at).or_else(|| self.place_of(at.ip())) {
            Some(place) if takes(at, place) => UdpTarget::Pod(at, place),
            Some(_) => UdpTarget::NoReceiver,
            None => UdpTarget::Outside,
        }
    }

    /// Checks datagrams that `client` sends to `at` and that go to `endpoint`.
    fn permit_datagrams(
        &self,
        client: IpAddr,
        at: SocketAddr,
        endpoint: (SocketAddr, Locality),
    ) -> io::Result<()> {
        let routes = self.routes();
        let service = routes.udp_backends(at).map(|(_, port)| &*port.service);
        let caller = Caller { addr: client.to_canonical() }.into();
        self.permit(caller, endpoint, service, isopod_node_policy::Protocol::Udp).map_err(io::Error::other)
    }
}

impl OutboundProxy {
    /// The address to which a pod must send datagrams for `to`.
    pub(crate) fn datagram_to(
        &self,
        from: &PodIdentity,
        port: u16,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> Result<SocketAddr, OutboundError> {
        let to = from.meant(to);
        let failed = |error: io::Error| OutboundError::Connect { host: to.to_string(), source: error.into() };
        match self.path.udp_target(SocketAddr::new(from.addr, port), to, last) {
            UdpTarget::Pod(addr, place) => {
                self.path.permit_datagrams(from.addr, to, (addr, place)).map_err(failed)?;
                let is_direct = match place {
                    Locality::Here => self.path.local.takes_datagrams(addr),
                    _ => addr.ip().is_loopback() && matches!(self.path.peer_for(addr, place), Ok(None)),
                };
                // A client that already uses the relay stays with it, so that its session keeps its pod.
                if is_direct
                    && last.is_none_or(|last| last == addr || !self.relays.is_at(from.addr, to, last))
                {
                    return Ok(addr);
                }
                self.relays.to(from.addr, to, to_service(&self.path, to, None)).map_err(failed)
            }
            UdpTarget::NoReceiver => {
                let source = "nothing is receiving datagrams at that address".into();
                Err(OutboundError::Connect { host: to.to_string(), source })
            }
            UdpTarget::Outside => {
                self.check_outside(from, &to.ip().to_string(), to.port(), isopod_node_policy::Protocol::Udp)?;
                let open = move |_| -> OpenUpstream<Upstream> {
                    let to = if to.ip() == NODE_HOST_ADDRESS {
                        (std::net::Ipv4Addr::LOCALHOST, to.port()).into()
                    } else {
                        to
                    };
                    Box::pin(async move { Ok(connected(None, to).await?.into()) })
                };
                self.egress_relays.to(from.addr, to, open).map_err(failed)
            }
        }
    }
}

/// Relays to destinations that a socket bound to a pod's address cannot reach: one for each pod and destination.
pub(crate) struct Relays {
    open: Mutex<HashMap<(IpAddr, SocketAddr), Relay>>,
    per_node: usize,
    per_pod: usize,
    /// Describes the destinations in errors.
    what: &'static str,
}

struct Relay {
    at: SocketAddr,
    /// The time of last use. Sending updates it too, because a connected socket looks up the relay only once.
    used: watch::Sender<Instant>,
    _carry: AbortOnDropHandle<()>,
}

impl Relays {
    /// For hosts outside the cluster.
    pub(crate) fn egress() -> Relays {
        Relays {
            open: Mutex::default(),
            per_node: RELAYS_MAX,
            per_pod: RELAYS_PER_POD,
            what: "external hosts",
        }
    }

    /// For pods and Services.
    pub(crate) fn cluster() -> Relays {
        Relays {
            open: Mutex::default(),
            per_node: RELAYS,
            per_pod: RELAYS_OF_POD,
            what: "addresses on other nodes",
        }
    }

    fn is_at(&self, pod: IpAddr, to: SocketAddr, at: SocketAddr) -> bool {
        self.open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&(pod, to))
            .is_some_and(|relay| relay.at == at)
    }

    fn to(
        &self,
        pod: IpAddr,
        to: SocketAddr,
        session: impl Fn(SocketAddr) -> OpenUpstream<Upstream> + Send + 'static,
    ) -> io::Result<SocketAddr> {
        let Relays { per_node, per_pod, what, .. } = *self;
        let mut by_destination = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(relay) = by_destination.get_mut(&(pod, to)) {
            relay.used.send_replace(Instant::now());
            return Ok(relay.at);
        }
        by_destination.retain(|_, relay| relay.used.borrow().elapsed() < IDLE);
        if by_destination.keys().filter(|(of, _)| *of == pod).count() >= per_pod {
            return Err(io::Error::other(format!(
                "the pod has reached its limit of sending datagrams to {per_pod} {what}"
            )));
        }
        if by_destination.len() >= per_node {
            return Err(io::Error::other(format!(
                "this node's pods have reached their limit of sending datagrams to {per_node} {what}"
            )));
        }
        let near = open(SocketAddr::new(pod, 0), Sharing::Alone)?;
        let at = near.local_addr()?;
        let used = watch::Sender::new(Instant::now());
        let sent = used.clone();
        let open = move |client: SocketAddr| -> OpenUpstream<Upstream> {
            // Other programs on this machine can reach the relay, but must not use it.
            if client.ip() != pod {
                return Box::pin(async { Err(io::ErrorKind::PermissionDenied.into()) });
            }
            session(client)
        };
        let carry = carry_on(near, None, open, move || _ = sent.send_replace(Instant::now()));
        let carry = AbortOnDropHandle::new(tokio::spawn(carry));
        by_destination.insert((pod, to), Relay { at, used, _carry: carry });
        Ok(at)
    }
}

fn open(addr: SocketAddr, sharing: Sharing) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.nonblocking(), Some(Protocol::UDP))?;
    if sharing == Sharing::WithOtherNodes {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

/// Opens the session of a client at the address of a Service. A client inside a pod's network is that pod.
pub(crate) fn to_service(
    path: &Arc<DataPath>,
    at: SocketAddr,
    pod: Option<IpAddr>,
) -> impl Fn(SocketAddr) -> OpenUpstream<Upstream> + use<> {
    let path = Arc::clone(path);
    move |client| {
        let client = SocketAddr::new(pod.unwrap_or(client.ip()), client.port());
        let path = Arc::clone(&path);
        Box::pin(async move {
            match path.udp_target(client, at, None) {
                UdpTarget::Pod(to, place) => {
                    path.permit_datagrams(client.ip(), at, (to, place))?;
                    path.open_datagrams(to, place, Caller { addr: client.ip() }.into()).await
                }
                UdpTarget::NoReceiver | UdpTarget::Outside => {
                    Err(io::Error::other("no pod is receiving datagrams"))
                }
            }
        })
    }
}

/// Binds a UDP socket on every UDP address of a Service, and on no other. Level-triggered, like the TCP listeners.
pub(crate) struct DatagramListeners {
    pub(crate) path: Arc<DataPath>,
    pub(crate) reporter: Arc<dyn Reporter>,
    pub(crate) sharing: Sharing,
    pub(crate) stop: CancellationToken,
}

/// `None` for an address that could not be bound, which has been reported.
type Open = HashMap<SocketAddr, Option<(AbortOnDropHandle<()>, ListenerPermit)>>;

impl DatagramListeners {
    /// Applies changes until stopped.
    pub(crate) async fn run(self) {
        let (mut open, mut swaps) = (Open::new(), self.path.swaps());
        let mut retry = interval(RETRY);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // Cancel-safe: each branch only triggers a reconciliation.
            tokio::select! {
                swapped = swaps.changed() => if swapped.is_err() { return },
                _ = retry.tick(), if open.values().any(Option::is_none) => {}
                () = self.stop.cancelled() => return,
            }
            self.follow(&mut open);
        }
    }

    fn follow(&self, all: &mut Open) {
        let routes = Arc::clone(&self.path.routes());
        all.retain(|addr, _| routes.udp_backends(*addr).is_some());
        for (addr, port, _) in routes.datagrams() {
            let before = all.get(&addr);
            if before.is_some_and(Option::is_some) {
                continue;
            }
            let opened = match ListenerPermit::take()
                .and_then(|fd_permit| Ok((fd_permit, open(addr, self.sharing)?)))
            {
                Ok((fd_permit, socket)) => {
                    let carry = carry(socket, to_service(&self.path, addr, None));
                    Some((AbortOnDropHandle::new(tokio::spawn(carry)), fd_permit))
                }
                Err(error) => {
                    if before.is_none() {
                        let name = &port.service;
                        let uid =
                            routes.service(&name.namespace, &name.name).map_or("", |service| &service.uid);
                        let (subject, message) = (Subject::service(name, uid), explain(addr, &error));
                        tracing::warn!(%addr, %subject, %error, "failed to bind UDP socket");
                        self.reporter.report(Report { subject, reason: "ListenFailed", message });
                    }
                    None
                }
            };
            all.insert(addr, opened);
        }
    }
}
