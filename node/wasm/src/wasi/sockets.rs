//! Restricts `wasi:sockets` to what the pod is granted.
//!
//! A container may listen on its declared ports at its pod's address. For an outgoing connection, the proxy checks and dials the
//! destination (`Outbound::connect`), and the guest's socket connects to a one-time relay. So the peer sees the pod's address. If the
//! destination refuses, the relay does not listen, and the guest is refused too.
//!
//! Datagrams go directly to the address that the proxy picks (`Outbound::datagram`). Replies appear to come from the address that the
//! guest sent to.
//!
//! `tcp`, `udp` (WASI 0.2) and `preview3` replace a few functions. Wasmtime's implement the rest, and call [`Rules::check`] first.

mod dial;
mod peers;
mod preview3;
mod tcp;
mod udp;

use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use isopod_node_net::local::{DatagramPort, Listening, OutboundError, PodIdentity, Port, Receiving};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::WasiCtx;
use wasmtime_wasi::sockets::{
    ErrorCode, SocketAddrUse, WasiSocketsCtx, WasiSocketsCtxView, WasiSocketsView as _,
};

use self::dial::Dials;
use self::peers::Peers;
use crate::resources::descriptors::{Quota, Slot};
use crate::wasi::guest::{Grants, Guest};

/// Maximum open sockets of a container. Each needs a descriptor, and an outgoing connection two more for its relay.
const SOCKETS: usize = 512;

/// The state that a container's sockets share. Created for its first socket.
pub(crate) struct Sockets {
    ctx: WasiSocketsCtx,
    rules: Arc<Rules>,
    free: Arc<Semaphore>,
    descriptors: Arc<Quota>,
    /// A permit for each socket that a WASI 0.3 listener has accepted, until the guest first uses its handle.
    accepted: Arc<Mutex<Vec<Permit>>>,
    ended: CancellationToken,
    _end: DropGuard,
}

/// The addresses that a container's sockets may use.
struct Rules {
    pod: PodIdentity,
    ports: Arc<[Port]>,
    datagram_ports: Arc<[DatagramPort]>,
    peers: Mutex<Peers>,
    dials: Arc<Dials>,
}

/// TCP or UDP.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Connections,
    Datagrams,
}

/// A permit for one socket.
struct Permit {
    _socket: OwnedSemaphorePermit,
    _descriptor: Slot,
}

/// An open socket of a guest.
#[derive(Default)]
pub(crate) struct Open {
    /// Shared with WASI 0.3 streams, which keep the socket open after its handle is dropped.
    permit: Option<Arc<Permit>>,
    /// The remote address as the guest specified it.
    remote: Option<SocketAddr>,
    /// The source port of its WASI 0.2 datagram streams.
    port: u16,
    /// The real address that `remote` last mapped to, if those streams are connected to a Service or an external host.
    /// The socket itself is then not connected, because wasmtime cannot reconnect it while it has streams.
    behind: Option<SocketAddr>,
    listening: Arc<OnceLock<Listening>>,
    _taking: Option<Receiving>,
    /// Serializes receives, since each pending one costs the host 64 KiB.
    turn: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl Open {
    fn new(permit: Permit) -> Self {
        Self { permit: Some(Arc::new(permit)), ..Self::default() }
    }
}

impl Grants {
    fn sockets(&self) -> &Sockets {
        self.sockets.get_or_init(|| Box::new(Sockets::new(self)))
    }

    /// The real destination of a datagram for `to` from a socket bound to `port`. `last` is the previous result, if the
    /// socket is connected.
    fn destination(
        &self,
        port: u16,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> Result<SocketAddr, ErrorCode> {
        let rules = &self.sockets().rules;
        // A client on this machine has an address that would otherwise mean the pod itself. Wasmtime reports invalid
        // addresses.
        if is_invalid_destination(to) || rules.peers().wrote(to) {
            return Ok(to);
        }
        let meant = rules.pod.meant(to);
        if rules.peers().wrote(meant) {
            return Ok(meant);
        }
        match self.outbound.datagram(&rules.pod, port, meant, last) {
            Ok(real) => {
                rules.peers().record_sent(real, to);
                Ok(real)
            }
            Err(error @ OutboundError::Denied { .. }) => {
                rules.dials.log.write(&format_args!("failed to send a datagram: {error}"));
                Err(ErrorCode::AccessDenied)
            }
            // The error that a network gives for a closed port.
            Err(_) => Err(ErrorCode::ConnectionRefused),
        }
    }
}

/// Whether `addr` is not a valid destination.
fn is_invalid_destination(addr: SocketAddr) -> bool {
    !addr.is_ipv4() || addr.port() == 0 || addr.ip().is_unspecified() || addr.ip().is_multicast()
}

impl Sockets {
    fn new(grants: &Grants) -> Self {
        let rules = Arc::new(Rules {
            pod: grants.pod.clone(),
            ports: grants.ports.clone(),
            datagram_ports: grants.datagram_ports.clone(),
            peers: Mutex::default(),
            dials: Arc::new(Dials::new(grants.logs.clone())),
        });
        let asked = rules.clone();
        let ended = CancellationToken::new();
        Self {
            ctx: context(move |addr, used| asked.check(addr, used)),
            rules,
            free: Arc::new(Semaphore::new(SOCKETS)),
            descriptors: grants.descriptors.clone(),
            accepted: Arc::default(),
            _end: ended.clone().drop_guard(),
            ended,
        }
    }
}

/// The result of wasmtime's address check.
type Allowed = Pin<Box<dyn Future<Output = bool> + Send + Sync>>;

/// A socket context that calls `check` before every operation.
fn context(check: impl Fn(SocketAddr, SocketAddrUse) -> Allowed + Send + Sync + 'static) -> WasiSocketsCtx {
    let mut wasi = WasiCtx::builder();
    wasi.allow_tcp(true).allow_udp(true).socket_addr_check(check);
    wasi.build().sockets().clone()
}

impl Rules {
    fn port(&self, port: u16) -> Option<&Port> {
        self.ports.iter().find(|declared| declared.addr().port() == port)
    }

    fn datagram_port(&self, port: u16) -> Option<&DatagramPort> {
        self.datagram_ports.iter().find(|declared| declared.addr().port() == port)
    }

    fn peers(&self) -> MutexGuard<'_, Peers> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The actual bind address for `wanted`, if it is allowed. The unspecified address and localhost mean the pod's
    /// address.
    fn bound(&self, kind: Kind, wanted: SocketAddr) -> Option<SocketAddr> {
        let meant = self.pod.meant(wanted);
        let is_own = meant.ip() == self.pod.addr || meant.ip() == IpAddr::from([0, 0, 0, 0]);
        let is_free = meant.port() == 0
            || match kind {
                Kind::Connections => self.port(meant.port()).is_some(),
                Kind::Datagrams => self.datagram_port(meant.port()).is_some(),
            };
        (is_own && is_free).then(|| SocketAddr::new(self.pod.addr, meant.port()))
    }

    /// Like [`Self::bound`], but logs a denial to the container's log.
    fn bind(&self, kind: Kind, wanted: SocketAddr) -> Result<SocketAddr, ErrorCode> {
        self.bound(kind, wanted).ok_or_else(|| {
            self.log_bind_denied(kind, wanted);
            ErrorCode::AccessDenied
        })
    }

    fn log_bind_denied(&self, kind: Kind, wanted: SocketAddr) {
        let (protocol, declared): (_, Vec<String>) = match kind {
            Kind::Connections => ("", self.ports.iter().map(|port| port.addr().port().to_string()).collect()),
            Kind::Datagrams => (
                " of protocol UDP",
                self.datagram_ports.iter().map(|port| port.addr().port().to_string()).collect(),
            ),
        };
        let declared = if declared.is_empty() { "none".to_owned() } else { declared.join(", ") };
        self.dials.log.write(&format_args!(
            "listening on {wanted} was denied: a container listens at its pod's address ({}), on the ports that its \
             spec declares as containerPort{protocol} ({declared})",
            self.pod.addr
        ));
    }

    fn may_listen(&self, addr: SocketAddr) -> bool {
        let is_declared =
            self.bound(Kind::Connections, addr) == Some(addr) && self.port(addr.port()).is_some();
        if !is_declared {
            self.log_bind_denied(Kind::Connections, addr);
        }
        is_declared
    }

    /// Called by wasmtime before every socket operation.
    fn check(&self, addr: SocketAddr, used: SocketAddrUse) -> Allowed {
        let allowed = match used {
            SocketAddrUse::TcpAccept => true,
            SocketAddrUse::TcpBind => self.bound(Kind::Connections, addr) == Some(addr),
            SocketAddrUse::TcpListen => self.may_listen(addr),
            SocketAddrUse::TcpConnect => return self.dials.may_connect(addr),
            SocketAddrUse::UdpBind => self.bound(Kind::Datagrams, addr) == Some(addr),
            SocketAddrUse::UdpSend => self.peers().may_send(addr),
            SocketAddrUse::UdpReceive => {
                self.peers().record_received(addr);
                true
            }
        };
        Box::pin(std::future::ready(allowed))
    }
}

fn view(guest: &mut Guest) -> WasiSocketsCtxView<'_> {
    guest.sockets()
}

/// Borrows a handle again, since wasmtime's functions consume it.
fn again<T: 'static>(handle: &Resource<T>) -> Resource<T> {
    Resource::new_borrow(handle.rep())
}

impl Guest {
    /// Refuses an IPv6 socket as a host without IPv6 does, which makes portable programs fall back to IPv4.
    fn check_family(&self, is_ipv6: bool) -> Result<(), ErrorCode> {
        if is_ipv6 {
            self.grants.sockets().rules.dials.log.write(
                &"an IPv6 socket was refused: pods have IPv4 addresses only; use 0.0.0.0 instead of [::]",
            );
            return Err(ErrorCode::NotSupported);
        }
        Ok(())
    }

    /// Takes a permit for one more socket, if available.
    fn permit(&mut self) -> Option<Permit> {
        self.files.sweep();
        let socket = self.grants.sockets().free.clone().try_acquire_owned().ok()?;
        Some(Permit { _socket: socket, _descriptor: self.grants.descriptors.take()? })
    }

    /// Records that a socket listens. Call it only after the kernel's `listen` succeeded, since another program may
    /// have the port.
    fn listens(&self, socket: u32, addr: SocketAddr) {
        if let Some((open, port)) = self.open.get(&socket).zip(self.grants.sockets().rules.port(addr.port()))
        {
            open.listening.get_or_init(|| port.listening());
        }
    }

    /// Records that a UDP socket is bound. The container's own sockets may send to it, and others too if the port is
    /// declared.
    fn takes_datagrams(&mut self, socket: u32, addr: SocketAddr) {
        let rules = &self.grants.sockets().rules;
        rules.peers().record_received(addr);
        let taking = rules.datagram_port(addr.port()).map(DatagramPort::taking_by_guest);
        if let Some(open) = self.open.get_mut(&socket) {
            open._taking = taking;
        }
    }
}

/// Replaces those of wasmtime's functions that differ, which must already be defined. The linker must allow shadowing.
pub(crate) fn add_preview_2(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    tcp::add_to_linker(linker)?;
    udp::add_to_linker(linker)
}

/// The same for WASI 0.3.
pub(crate) fn add_preview_3(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    preview3::add_to_linker(linker)
}

#[cfg(test)]
mod tests {
    use isopod_node_net::local::LocalPods;
    use isopod_node_pod::logs::{Logs, PodRef};
    use isopod_spec::core::pod::egress::Egress;

    use super::*;

    #[test]
    fn a_container_is_bound_to_its_pods_address_and_declared_ports() {
        let directory = tempfile::tempdir().unwrap();
        let logs = Logs::new(directory.path().into());
        let pod_ref = PodRef { namespace: "ns".into(), name: "pod".into(), uid: "uid".into() };
        let addr = IpAddr::from([127, 42, 0, 7]);
        let rules = Rules {
            pod: PodIdentity {
                namespace: "ns".into(),
                name: "pod".into(),
                uid: "uid".into(),
                addr,
                egress: Egress::default(),
                traffic: Arc::default(),
            },
            ports: LocalPods::default().port(SocketAddr::new(addr, 5432)).into_iter().collect(),
            datagram_ports: [LocalPods::default().datagram_port(SocketAddr::new(addr, 53))].into(),
            peers: Mutex::default(),
            dials: Arc::new(Dials::new(logs.open(&pod_ref, "c", 0))),
        };
        let cases = [
            ("127.42.0.7:5432", Some("127.42.0.7:5432")),
            ("0.0.0.0:5432", Some("127.42.0.7:5432")),
            ("127.0.0.1:5432", Some("127.42.0.7:5432")),
            ("0.0.0.0:0", Some("127.42.0.7:0")),
            ("127.42.0.7:5433", None),
            ("127.42.0.8:5432", None),
            ("127.43.0.1:5432", None),
            ("[::]:5432", None),
        ];
        for (wanted, expected) in cases {
            let bound = rules.bound(Kind::Connections, wanted.parse().unwrap());
            assert_eq!(bound, expected.map(|addr| addr.parse().unwrap()), "{wanted}");
        }
        let datagrams = |wanted: &str| rules.bound(Kind::Datagrams, wanted.parse().unwrap());
        assert_eq!(datagrams("0.0.0.0:53"), Some("127.42.0.7:53".parse().unwrap()));
        assert_eq!(datagrams("0.0.0.0:5432"), None);
    }
}
