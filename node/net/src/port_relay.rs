//! Opens a pod's port on the host, and relays its connections or datagrams to the container.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::listener::{Sharing, bind};
use crate::local::{DatagramPort, LocalPods, Receiving};
use crate::netns::{HostRoutes, LOCALHOST, NetNs};
use crate::traffic::{Stream, Traffic};
use crate::{tcp_relay, udp_relay};

/// Maximum concurrent connections per port; more wait in the accept queue.
const CONNECTIONS: usize = 512;
/// The retry interval for a port that is in use.
const RETRY: Duration = Duration::from_millis(250);
/// Retries are limited: a load balancer soon yields the port to a pod, and a program that owns the port should find it
/// free when it restarts.
const RETRIES: usize = 240;

/// A port that is open. Dropping it closes the port and its connections.
pub struct PortRelay {
    _task: AbortOnDropHandle<()>,
    _taking: Option<Receiving>,
}

/// Decides whether to admit the client with this address.
pub type Admit = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// How a pod is reached.
#[derive(Clone)]
pub enum PodNetwork {
    /// In its own network namespace.
    Into(Arc<NetNs>),
    /// On the host's network, where its container has its own sockets. Nothing is sent to a port without such a socket,
    /// because a host program bound to the wildcard address could receive it.
    Here(LocalPods),
}

impl PodNetwork {
    async fn connect(&self, to: SocketAddr, client: IpAddr, node: IpAddr) -> io::Result<TcpStream> {
        match self {
            Self::Into(network) => network.connect(to, Some(client)).await,
            Self::Here(local) if local.listens(to) => connect(to, guest_source(to, client, node)).await,
            Self::Here(_) => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    async fn datagrams(&self, to: SocketAddr, client: IpAddr, node: IpAddr) -> io::Result<UdpSocket> {
        match self {
            Self::Into(network) => network.datagrams_to(to, Some(client)).await,
            Self::Here(local) if local.takes_datagrams(to) => {
                let socket = UdpSocket::bind(SocketAddr::new(guest_source(to, client, node), 0)).await?;
                socket.connect(to).await?;
                Ok(socket)
            }
            Self::Here(_) => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

async fn connect(to: SocketAddr, source: IpAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

/// The source address that a guest sees. Its socket is on the host's network, so the address must be one of the host: the
/// client's if that is local, else the node's, else the pod's own. Never 127.0.0.1.
fn guest_source(to: SocketAddr, client: IpAddr, node: IpAddr) -> IpAddr {
    let local = Some(client).filter(|client| client.is_loopback() || HostRoutes::cover(*client));
    let is_usable = |source: &IpAddr| *source != LOCALHOST && source.is_ipv4() == to.is_ipv4();
    local.into_iter().chain([node]).find(is_usable).unwrap_or(to.ip())
}

impl PortRelay {
    /// Opens a host port that is relayed to the pod's address `to`. The traffic is counted for the pod.
    pub fn open(
        at: SocketAddr,
        to: SocketAddr,
        pod_network: PodNetwork,
        traffic: Arc<Traffic>,
    ) -> io::Result<Self> {
        Self::open_for(Arc::new(|_| true), at, to, pod_network, traffic)
    }

    /// [`PortRelay::open`] for the clients that `admit` allows. Others are reset.
    pub fn open_for(
        admit: Admit,
        at: SocketAddr,
        to: SocketAddr,
        pod_network: PodNetwork,
        traffic: Arc<Traffic>,
    ) -> io::Result<Self> {
        let listener = bind(at, Sharing::Alone)?;
        let task = AbortOnDropHandle::new(tokio::spawn(accept(listener, admit, to, pod_network, traffic)));
        Ok(Self { _task: task, _taking: None })
    }

    /// As [`PortRelay::open`], for datagrams. The port is one that the pod declares, or a host port that maps to it.
    pub fn take(at: &DatagramPort, to: SocketAddr, pod_network: PodNetwork) -> io::Result<Self> {
        Self::take_for(Arc::new(|_| true), at, to, pod_network)
    }

    /// [`PortRelay::take`] for the clients that `admit` allows when their session begins.
    pub fn take_for(
        admit: Admit,
        at: &DatagramPort,
        to: SocketAddr,
        pod_network: PodNetwork,
    ) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind(at.addr())?;
        socket.set_nonblocking(true)?;
        let node = at.addr().ip();
        let carry = udp_relay::carry(UdpSocket::from_std(socket)?, move |client| {
            let (pod_network, is_allowed) = (pod_network.clone(), admit(client.ip()));
            Box::pin(async move {
                if !is_allowed {
                    return Err(io::ErrorKind::PermissionDenied.into());
                }
                pod_network.datagrams(to, client.ip(), node).await
            })
        });
        Ok(Self { _task: AbortOnDropHandle::new(tokio::spawn(carry)), _taking: Some(at.taking()) })
    }

    /// Calls `open`, and retries for a minute while the port is in use. The first failure is passed to `on_error`.
    pub fn when_free(
        open: impl Fn() -> io::Result<Self> + Send + 'static,
        on_error: impl FnOnce(&io::Error),
    ) -> Option<Self> {
        match open().inspect_err(on_error) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            opened => return opened.ok(),
        }
        let retry = async move {
            for _ in 0..RETRIES {
                tokio::time::sleep(RETRY).await;
                if let Ok(_open) = open() {
                    std::future::pending::<()>().await;
                }
            }
        };
        Some(Self { _task: AbortOnDropHandle::new(tokio::spawn(retry)), _taking: None })
    }
}

async fn accept(
    listener: TcpListener,
    admit: Admit,
    to: SocketAddr,
    pod_network: PodNetwork,
    traffic: Arc<Traffic>,
) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS {
            connections.join_next().await;
            continue;
        }
        let (stream, peer) = isopod_http::accept(&listener).await;
        if admit(peer.ip()) {
            connections.spawn(carry(stream, peer.ip(), to, pod_network.clone(), traffic.clone()));
        } else {
            Stream::from(stream).reset();
        }
    }
}

async fn carry(
    client: TcpStream,
    from: IpAddr,
    to: SocketAddr,
    pod_network: PodNetwork,
    traffic: Arc<Traffic>,
) {
    let relayed = async {
        let pod = Stream::new(pod_network.connect(to, from, client.local_addr()?.ip()).await?, Some(traffic));
        crate::limits::configure(&client)?;
        tcp_relay::pass(client.into(), pod).await
    };
    if let Err(error) = relayed.await {
        tracing::debug!(%from, %to, %error, "connection to pod failed");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::local::LocalPods;

    #[test]
    fn a_guest_never_sees_localhost() {
        for (client, node, seen) in [
            ("192.0.2.9", "192.0.2.1", "192.0.2.1"),
            ("127.64.0.8", "192.0.2.1", "127.64.0.8"),
            ("127.0.0.1", "127.0.0.1", "127.64.0.7"),
            ("2001:db8::9", "2001:db8::1", "127.64.0.7"),
        ] {
            let source = guest_source(
                "127.64.0.7:80".parse().unwrap(),
                client.parse().unwrap(),
                node.parse().unwrap(),
            );
            assert_eq!(source.to_string(), seen);
        }
    }

    #[tokio::test]
    async fn a_port_of_the_machine_leads_to_the_pod_only_while_its_container_listens() {
        let pod = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (to, local) = (pod.local_addr().unwrap(), LocalPods::default());
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let _open = PortRelay::open(free, to, PodNetwork::Here(local.clone()), Arc::default()).unwrap();
        let read_all = async || {
            let (mut client, mut answer) = (TcpStream::connect(free).await.unwrap(), String::new());
            client.read_to_string(&mut answer).await.map(|_| answer)
        };
        assert!(
            read_all().await.is_ok_and(|answer| answer.is_empty()),
            "whoever listens there is not the pod's"
        );
        let port = local.port(to).unwrap();
        let _listening = port.listening();
        let answer = async {
            let (mut connection, _) = pod.accept().await.unwrap();
            connection.write_all(b"here").await.unwrap();
        };
        let (answer, ()) = tokio::join!(read_all(), answer);
        assert_eq!(answer.unwrap(), "here");
    }

    #[tokio::test]
    async fn a_port_that_another_has_is_opened_when_it_is_let_go() {
        // A dedicated address, so that no other test takes the port in the meantime.
        let other = std::net::TcpListener::bind("127.5.0.77:0").unwrap();
        let (at, mut reported) = (other.local_addr().unwrap(), None);
        let open = move || PortRelay::open(at, at, PodNetwork::Here(LocalPods::default()), Arc::default());
        let _open = PortRelay::when_free(open, |error| reported = Some(error.kind()));
        assert_eq!(reported, Some(io::ErrorKind::AddrInUse));
        drop(other);
        let opened = async {
            let mut tries = tokio::time::interval(Duration::from_millis(50));
            while TcpStream::connect(at).await.is_err() {
                tries.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), opened).await.expect("the port is opened");
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn datagrams_are_carried_into_the_network_of_the_pod_and_back() {
        NetNs::may_enter().await.expect("needs root");
        // This process's network namespace stands in for the pod's.
        let network = Arc::new(NetNs::of_process(std::process::id()).unwrap());
        let inside = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let to = inside.local_addr().unwrap();
        let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (local, client) = (LocalPods::default(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let open = PortRelay::take(&local.datagram_port(free), to, PodNetwork::Into(network)).unwrap();
        assert!(local.takes_datagrams(free));
        client.connect(free).await.unwrap();
        client.send(b"there").await.unwrap();
        let mut datagram = [0; 16];
        let (length, from) = inside.recv_from(&mut datagram).await.unwrap();
        assert_eq!(datagram[..length], *b"there");
        inside.send_to(b"back", from).await.unwrap();
        let length = client.recv(&mut datagram).await.unwrap();
        assert_eq!(datagram[..length], *b"back");
        drop(open);
        assert!(!local.takes_datagrams(free));
    }
}
