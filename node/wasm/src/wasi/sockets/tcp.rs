//! `wasi:sockets/tcp@0.2`.

use std::net::SocketAddr;

use isopod_spec::component::WASI_VERSION;
use wasmtime::component::{Linker, Resource, ResourceType};
use wasmtime_wasi::p2::bindings::sockets::network::{self, ErrorCode, IpAddressFamily, IpSocketAddress};
use wasmtime_wasi::p2::bindings::sockets::tcp::HostTcpSocket;
use wasmtime_wasi::p2::bindings::sockets::tcp_create_socket;
use wasmtime_wasi::p2::{Network, SocketError, SocketResult, TcpSocket};
use wasmtime_wasi::sockets::WasiSocketsCtxView;

use super::{Kind, Open, again, is_invalid_destination, view};
use crate::wasi::guest::Guest;

impl Guest {
    fn create(&mut self, family: IpAddressFamily) -> SocketResult<Resource<TcpSocket>> {
        self.check_family(family == IpAddressFamily::Ipv6)?;
        let permit = self.permit().ok_or(ErrorCode::NewSocketLimit)?;
        let mut ctx = self.grants.sockets().ctx.clone();
        let mut sockets = WasiSocketsCtxView { ctx: &mut ctx, table: &mut self.table };
        let socket = tcp_create_socket::Host::create_tcp_socket(&mut sockets, family)?;
        self.open.insert(socket.rep(), Open::new(permit));
        Ok(socket)
    }

    async fn bind(
        &mut self,
        socket: Resource<TcpSocket>,
        network: Resource<Network>,
        wanted: SocketAddr,
    ) -> SocketResult<()> {
        let addr = self.grants.sockets().rules.bind(Kind::Connections, wanted)?;
        view(self).start_bind(socket, network, addr.into()).await
    }

    async fn connect(
        &mut self,
        socket: Resource<TcpSocket>,
        network: Resource<Network>,
        remote: SocketAddr,
    ) -> SocketResult<()> {
        if is_invalid_destination(remote) {
            // Wasmtime reports this error itself.
            return view(self).start_connect(socket, network, remote.into());
        }
        if view(self).local_address(again(&socket)).is_err() {
            let own = SocketAddr::new(self.grants.pod.addr, 0);
            view(self).start_bind(again(&socket), again(&network), own.into()).await?;
            view(self).finish_bind(again(&socket))?;
        }
        let near = view(self).local_address(again(&socket))?.into();
        let relay = self.grants.sockets().dial(&*self.grants.outbound, near, remote)?;
        let started = view(self).start_connect(again(&socket), network, relay.into());
        if started.is_err() {
            self.grants.sockets().rules.dials.forget(relay);
        } else if let Some(open) = self.open.get_mut(&socket.rep()) {
            open.remote = Some(remote);
        }
        started
    }

    fn listen(&mut self, socket: Resource<TcpSocket>) -> SocketResult<()> {
        view(self).finish_listen(again(&socket))?;
        let addr = SocketAddr::from(view(self).local_address(again(&socket))?);
        self.listens(socket.rep(), addr);
        Ok(())
    }
}

/// Converts a result for the guest.
pub(super) fn to_guest<T>(
    guest: &mut Guest,
    result: SocketResult<T>,
) -> wasmtime::Result<(Result<T, ErrorCode>,)> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(convert(guest, error)?),
    },))
}

fn convert(guest: &mut Guest, error: SocketError) -> wasmtime::Result<ErrorCode> {
    network::Host::convert_error_code(&mut view(guest), error)
}

pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut create = linker.instance(&format!("wasi:sockets/tcp-create-socket@{WASI_VERSION}"))?;
    create.func_wrap("create-tcp-socket", |mut store, (family,): (IpAddressFamily,)| {
        let guest = store.data_mut();
        let created = guest.create(family);
        to_guest(guest, created)
    })?;
    let mut tcp = linker.instance(&format!("wasi:sockets/tcp@{WASI_VERSION}"))?;
    tcp.resource("tcp-socket", ResourceType::host::<TcpSocket>(), |mut store, rep| {
        let guest = store.data_mut();
        guest.open.remove(&rep);
        HostTcpSocket::drop(&mut view(guest), Resource::new_own(rep))
    })?;
    type Addressed = (Resource<TcpSocket>, Resource<Network>, IpSocketAddress);
    tcp.func_wrap_async("[method]tcp-socket.start-bind", |mut store, (socket, network, addr): Addressed| {
        Box::new(async move {
            let guest = store.data_mut();
            let bound = guest.bind(socket, network, addr.into()).await;
            to_guest(guest, bound)
        })
    })?;
    tcp.func_wrap_async(
        "[method]tcp-socket.start-connect",
        |mut store, (socket, network, addr): Addressed| {
            Box::new(async move {
                let guest = store.data_mut();
                let started = guest.connect(socket, network, addr.into()).await;
                to_guest(guest, started)
            })
        },
    )?;
    tcp.func_wrap("[method]tcp-socket.finish-listen", |mut store, (socket,): (Resource<TcpSocket>,)| {
        let guest = store.data_mut();
        let listening = guest.listen(socket);
        to_guest(guest, listening)
    })?;
    tcp.func_wrap("[method]tcp-socket.accept", |mut store, (socket,): (Resource<TcpSocket>,)| {
        let guest = store.data_mut();
        let permit = guest.permit().ok_or(SocketError::from(ErrorCode::NewSocketLimit));
        let accepted = permit.and_then(|permit| {
            let accepted = view(guest).accept(socket)?;
            guest.open.insert(accepted.0.rep(), Open::new(permit));
            Ok(accepted)
        });
        to_guest(guest, accepted)
    })?;
    tcp.func_wrap("[method]tcp-socket.remote-address", |mut store, (socket,): (Resource<TcpSocket>,)| {
        let guest = store.data_mut();
        let asked = guest.open.get(&socket.rep()).and_then(|open| open.remote);
        // It fails unless there is a connection.
        let remote = view(guest).remote_address(socket);
        to_guest(guest, remote.map(|relay| asked.map_or(relay, IpSocketAddress::from)))
    })
}
