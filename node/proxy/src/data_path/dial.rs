//! Opens connections and UDP sockets to an endpoint: on this node, through the link, or outside the cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use isopod_node_net::netns::LOCALHOST;
use isopod_node_net::traffic::Stream;
use isopod_node_net::udp_relay::Upstream;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::endpoint::Endpoint;
use super::link::{Envelope, Peer};
use super::remote::ConnectError;
use super::{DataPath, Source};
use crate::facts::Locality;

/// After this connect timeout, another endpoint is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// For other machines, allows for one lost SYN.
const EXTERNAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A pod's own keepalives end at the proxy, so connections that leave the machine send their own.
const KEEPALIVE: Duration = Duration::from_secs(30);

impl DataPath {
    /// The node through whose link an address is reached; None if it is dialled directly.
    pub(crate) fn peer_for(
        &self,
        addr: SocketAddr,
        place: Locality,
    ) -> Result<Option<Arc<Peer>>, ConnectError> {
        if place == Locality::Here || self.peers.dialer.get().is_none() {
            return Ok(None);
        }
        match self.peers.owner(addr.ip()) {
            Some(peer) => Ok(Some(peer).filter(|peer| !peer.is_dialled_directly())),
            // Dialling it would reach some program of this machine instead.
            None if place.pod().is_some() && !self.peers.is_node_address(addr.ip()) => {
                Err(ConnectError::Link(format!("no node has the pod address {}", addr.ip()).into()))
            }
            None => Ok(None),
        }
    }

    /// Whether the address belongs to a node whose link is down.
    pub(crate) fn is_node_down(&self, addr: SocketAddr, place: Locality) -> bool {
        place != Locality::Here && self.peers.owner(addr.ip()).is_some_and(|peer| peer.is_down())
    }

    pub(crate) fn envelope(&self, destination: SocketAddr, place: Locality, caller: Source) -> Envelope {
        // Where nodes share a machine, a caller may have the address of a pod that this node cannot vouch for.
        let source = if self.peers.owner(caller.addr).is_some() { self.node_addr } else { caller.addr };
        Envelope { source, destination, pod: place.pod(), is_ingress: caller.is_ingress }
    }

    /// Opens a TCP connection on a caller's behalf.
    pub(crate) async fn open(&self, endpoint: &Endpoint, caller: Source) -> Result<Stream, ConnectError> {
        let addr = endpoint.addr;
        if let Some(peer) = self.peer_for(addr, endpoint.place)? {
            let tunnel = Box::pin(peer.connect(self.envelope(addr, endpoint.place, caller))).await;
            if matches!(tunnel, Err(ConnectError::HttpOnly)) {
                endpoint.set_remote_handler(true);
            }
            return Ok(tunnel?.into());
        }
        let is_external = !addr.ip().is_loopback() && !self.is_pod_address(addr.ip());
        let limit = if is_external { EXTERNAL_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let connected = match self.local.network(addr.ip()) {
            Some(network) => timeout(limit, network.connect(addr, Some(caller.addr))).await,
            None => timeout(limit, connect(addr, self.source_for(addr.ip(), caller))).await,
        };
        let stream = connected.map_err(|_| ConnectError::Timeout)??;
        if is_external {
            SockRef::from(&stream)
                .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        }
        Ok(Stream::new(stream, self.local.traffic_of(addr.ip())))
    }

    /// Opens a UDP session on a caller's behalf.
    pub(crate) async fn open_datagrams(
        &self,
        to: SocketAddr,
        place: Locality,
        caller: Source,
    ) -> io::Result<Upstream> {
        match self.peer_for(to, place).map_err(io::Error::other)? {
            Some(peer) => Ok(peer.datagrams(self.envelope(to, place, caller))),
            None if place == Locality::Here => Ok(self.local_datagrams(to, caller).await?.into()),
            None => Ok(connected(self.source_for(to.ip(), caller), to).await?.into()),
        }
    }

    /// Whether datagrams for this address reach a pod of this node and nothing else.
    pub(crate) fn takes_datagrams(&self, addr: SocketAddr) -> bool {
        self.local.takes_datagrams(addr) || self.local.network(addr.ip()).is_some()
    }

    /// A UDP socket that is connected to a pod of this node.
    pub(crate) async fn local_datagrams(&self, to: SocketAddr, caller: Source) -> io::Result<UdpSocket> {
        match self.local.network(to.ip()) {
            Some(network) => network.datagrams_to(to, Some(caller.addr)).await,
            None if self.local.takes_datagrams(to) => connected(self.source_for(to.ip(), caller), to).await,
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    /// The source address to bind in the host's network. Pod addresses never leave the machine, and a pod never sees
    /// 127.0.0.1: if the caller's address cannot be bound, it sees the node's.
    fn source_for(&self, to: IpAddr, Source { addr: caller, .. }: Source) -> Option<IpAddr> {
        let fits = |source: &IpAddr| *source != LOCALHOST && source.is_ipv4() == to.is_ipv4();
        if !self.is_pod_address(to) {
            return (to.is_loopback() && self.is_pod_address(caller)).then_some(caller).filter(fits);
        }
        let own = (caller.is_loopback() || self.is_pod_address(caller)).then_some(caller);
        own.into_iter().chain([self.node_addr, to]).find(fits)
    }
}

async fn connect(to: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A socket connected to `to`, and bound to `source` if given.
pub(crate) async fn connected(source: Option<IpAddr>, to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((source.unwrap_or(any), 0)).await?;
    socket.connect(to).await?;
    Ok(socket)
}
