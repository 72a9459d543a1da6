//! `wasi:sockets/udp@0.2`.

use std::net::SocketAddr;

use isopod_spec::component::WASI_VERSION;
use wasmtime::component::{Linker, Resource, ResourceType};
use wasmtime_wasi::p2::bindings::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress};
use wasmtime_wasi::p2::bindings::sockets::udp::{
    HostIncomingDatagramStream, HostOutgoingDatagramStream, HostUdpSocket, IncomingDatagram,
    IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream,
};
use wasmtime_wasi::p2::bindings::sockets::udp_create_socket;
use wasmtime_wasi::p2::{Network, SocketResult, UdpSocket};
use wasmtime_wasi::sockets::WasiSocketsCtxView;

use super::tcp::to_guest;
use super::{Kind, Open, again, view};
use crate::wasi::guest::{Grants, Guest};

type Streams = (Resource<IncomingDatagramStream>, Resource<OutgoingDatagramStream>);

impl Open {
    /// The current real destination of a datagram for `to`, or for the socket's connected peer.
    fn destination(&mut self, grants: &Grants, to: Option<SocketAddr>) -> SocketResult<Option<SocketAddr>> {
        let Some(to) = to.or(self.remote) else { return Ok(None) };
        if self.remote.is_some_and(|remote| grants.pod.meant(remote) != grants.pod.meant(to)) {
            return Err(ErrorCode::InvalidArgument.into());
        }
        let real = grants.destination(self.port, to, self.behind)?;
        if let Some(behind) = &mut self.behind {
            *behind = real;
        }
        Ok(Some(real))
    }
}

impl Guest {
    async fn create_udp(&mut self, family: IpAddressFamily) -> SocketResult<Resource<UdpSocket>> {
        self.check_family(family == IpAddressFamily::Ipv6)?;
        let permit = self.permit().ok_or(ErrorCode::NewSocketLimit)?;
        let mut ctx = self.grants.sockets().ctx.clone();
        let mut sockets = WasiSocketsCtxView { ctx: &mut ctx, table: &mut self.table };
        let socket = udp_create_socket::Host::create_udp_socket(&mut sockets, family).await?;
        self.open.insert(socket.rep(), Open::new(permit));
        Ok(socket)
    }

    async fn bind_udp(
        &mut self,
        socket: Resource<UdpSocket>,
        network: Resource<Network>,
        wanted: SocketAddr,
    ) -> SocketResult<()> {
        let addr = self.grants.sockets().rules.bind(Kind::Datagrams, wanted)?;
        view(self).start_bind(again(&socket), network, addr.into()).await?;
        let own = view(self).local_address(again(&socket))?;
        self.takes_datagrams(socket.rep(), own.into());
        Ok(())
    }

    /// The two streams of a socket, which are connected if there is a remote address.
    async fn stream(
        &mut self,
        socket: Resource<UdpSocket>,
        remote: Option<SocketAddr>,
    ) -> SocketResult<Streams> {
        let port = SocketAddr::from(view(self).local_address(again(&socket))?).port();
        let destination = remote.map(|remote| self.grants.destination(port, remote, None)).transpose()?;
        let meant = remote.map(|remote| self.grants.pod.meant(remote));
        let (direct, behind) = if destination == remote || destination == meant {
            (destination, None)
        } else {
            (None, destination)
        };
        let streams = view(self).stream(again(&socket), direct.map(IpSocketAddress::from)).await?;
        if let Some(open) = self.open.get_mut(&socket.rep()) {
            (open.remote, open.port, open.behind) = (remote, port, behind);
        }
        // Handles are few and reused, so this map stays small.
        self.streams.extend([(streams.0.rep(), socket.rep()), (streams.1.rep(), socket.rep())]);
        Ok(streams)
    }

    fn send(
        &mut self,
        stream: Resource<OutgoingDatagramStream>,
        mut datagrams: Vec<OutgoingDatagram>,
    ) -> SocketResult<u64> {
        let open = self.streams.get(&stream.rep()).and_then(|socket| self.open.get_mut(socket));
        let open = open.ok_or(ErrorCode::InvalidState)?;
        for index in 0..datagrams.len() {
            match open.destination(&self.grants, datagrams[index].remote_address.map(SocketAddr::from)) {
                Ok(addr) => datagrams[index].remote_address = addr.map(IpSocketAddress::from),
                Err(error) if index == 0 => return Err(error),
                // The earlier datagrams are sent; the guest gets this error when it retries.
                Err(_) => {
                    datagrams.truncate(index);
                    break;
                }
            }
        }
        view(self).send(stream, datagrams)
    }

    fn receive(
        &mut self,
        stream: Resource<IncomingDatagramStream>,
        most: u64,
    ) -> SocketResult<Vec<IncomingDatagram>> {
        let open = self.streams.get(&stream.rep()).and_then(|socket| self.open.get(socket));
        let (remote, behind) = open.map_or((None, None), |open| (open.remote, open.behind));
        let mut datagrams = view(self).receive(stream, most)?;
        if let Some(behind) = behind {
            // The kernel filters like this for a connected socket.
            datagrams.retain(|datagram| SocketAddr::from(datagram.remote_address) == behind);
        }
        let peers = self.grants.sockets().rules.peers();
        for datagram in &mut datagrams {
            let shown = remote.unwrap_or_else(|| peers.shown(datagram.remote_address.into()));
            datagram.remote_address = shown.into();
        }
        Ok(datagrams)
    }
}

pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut create = linker.instance(&format!("wasi:sockets/udp-create-socket@{WASI_VERSION}"))?;
    create.func_wrap_async("create-udp-socket", |mut store, (family,): (IpAddressFamily,)| {
        Box::new(async move {
            let guest = store.data_mut();
            let created = guest.create_udp(family).await;
            to_guest(guest, created)
        })
    })?;
    let mut udp = linker.instance(&format!("wasi:sockets/udp@{WASI_VERSION}"))?;
    udp.resource("udp-socket", ResourceType::host::<UdpSocket>(), |mut store, rep| {
        let guest = store.data_mut();
        guest.open.remove(&rep);
        HostUdpSocket::drop(&mut view(guest), Resource::new_own(rep))
    })?;
    type Addressed = (Resource<UdpSocket>, Resource<Network>, IpSocketAddress);
    udp.func_wrap_async("[method]udp-socket.start-bind", |mut store, (socket, network, addr): Addressed| {
        Box::new(async move {
            let guest = store.data_mut();
            let bound = guest.bind_udp(socket, network, addr.into()).await;
            to_guest(guest, bound)
        })
    })?;
    type Connected = (Resource<UdpSocket>, Option<IpSocketAddress>);
    udp.func_wrap_async("[method]udp-socket.stream", |mut store, (socket, remote): Connected| {
        Box::new(async move {
            let guest = store.data_mut();
            let streams = guest.stream(socket, remote.map(SocketAddr::from)).await;
            to_guest(guest, streams)
        })
    })?;
    udp.func_wrap("[method]udp-socket.remote-address", |mut store, (socket,): (Resource<UdpSocket>,)| {
        let guest = store.data_mut();
        let remote = match guest.open.get(&socket.rep()).and_then(|open| open.remote) {
            Some(asked) => Ok(IpSocketAddress::from(asked)),
            None => view(guest).remote_address(socket),
        };
        to_guest(guest, remote)
    })?;
    type Received = (Resource<IncomingDatagramStream>, u64);
    udp.func_wrap("[method]incoming-datagram-stream.receive", |mut store, (stream, most): Received| {
        let guest = store.data_mut();
        let received = guest.receive(stream, most);
        to_guest(guest, received)
    })?;
    type Sent = (Resource<OutgoingDatagramStream>, Vec<OutgoingDatagram>);
    udp.func_wrap("[method]outgoing-datagram-stream.send", |mut store, (stream, datagrams): Sent| {
        let guest = store.data_mut();
        let sent = guest.send(stream, datagrams);
        to_guest(guest, sent)
    })
}
