//! `wasi:sockets/types@0.3`: the same grants as for the sockets of WASI 0.2.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, PoisonError};
use std::task::{Context, Poll};

use futures::FutureExt;
use isopod_node_net::local::Listening;
use isopod_spec::component::WASI3_VERSION;
use tokio::sync::oneshot;
use wasmtime::component::{
    Access, Accessor, FutureConsumer, FutureReader, Linker, LinkerInstance, Resource, ResourceType, Source,
    StreamReader,
};
use wasmtime::{AsContextMut as _, StoreContextMut};
use wasmtime_wasi::p3::bindings::sockets::types::{
    self, ErrorCode, HostTcpSocket, HostTcpSocketWithStore, HostUdpSocket, HostUdpSocketWithStore,
    IpAddressFamily, IpSocketAddress,
};
use wasmtime_wasi::p3::sockets::SocketResult;
use wasmtime_wasi::sockets::{
    self as common, SocketAddrUse, TcpSocket, UdpSocket, WasiSockets, WasiSocketsCtx, WasiSocketsCtxView,
    WasiSocketsView as _,
};

use super::{Kind, Open, Permit, SOCKETS, Sockets, again, context, is_invalid_destination, view};
use crate::wasi::guest::Guest;

impl Sockets {
    /// The context of a socket that may listen. The listener may outlive its handle and holds this context, with
    /// `listening`. So the port counts as open until both, and the sockets accepted there, are dropped.
    fn of_listener(&self, listening: Arc<OnceLock<Listening>>) -> WasiSocketsCtx {
        let (rules, free) = (self.rules.clone(), self.free.clone());
        let (descriptors, accepted) = (self.descriptors.clone(), self.accepted.clone());
        context(move |addr, used| match used {
            // A connection waits for a socket permit, which `drop_tcp3` releases. Without a free descriptor it is
            // closed.
            SocketAddrUse::TcpAccept => {
                let (free, descriptors, accepted) = (free.clone(), descriptors.clone(), accepted.clone());
                Box::pin(async move {
                    let Ok(socket) = free.acquire_owned().await else { return false };
                    let Some(slot) = descriptors.take() else { return false };
                    let permit = Permit { _socket: socket, _descriptor: slot };
                    accepted.lock().unwrap_or_else(PoisonError::into_inner).push(permit);
                    true
                })
            }
            _ => {
                let _kept = &listening;
                rules.check(addr, used)
            }
        })
    }
}

fn too_many() -> ErrorCode {
    ErrorCode::Other(Some(format!(
        "socket limit reached: the container has {SOCKETS} open, or no file descriptors are left"
    )))
}

/// Runs a wasmtime operation that never has to wait, because our checks resolve immediately.
fn at_once<T>(work: impl Future<Output = SocketResult<T>>) -> SocketResult<T> {
    work.now_or_never().unwrap_or_else(|| Err(ErrorCode::InvalidState.into()))
}

impl Guest {
    fn create_tcp3(&mut self, family: IpAddressFamily) -> SocketResult<Resource<TcpSocket>> {
        self.check_family(family == IpAddressFamily::Ipv6)?;
        let permit = self.permit().ok_or_else(too_many)?;
        let open = Open::new(permit);
        let mut ctx = self.grants.sockets().of_listener(open.listening.clone());
        let mut sockets = WasiSocketsCtxView { ctx: &mut ctx, table: &mut self.table };
        let socket = HostTcpSocket::create(&mut sockets, family)?;
        self.open.insert(socket.rep(), open);
        Ok(socket)
    }

    /// The state of a socket. One without an entry was accepted.
    fn open3(&mut self, rep: u32) -> &Open {
        let accepted = &self.grants.sockets().accepted;
        let permit = || accepted.lock().unwrap_or_else(PoisonError::into_inner).pop();
        self.open.entry(rep).or_insert_with(|| permit().map(Open::new).unwrap_or_default())
    }

    fn drop_tcp3(&mut self, rep: u32) -> wasmtime::Result<()> {
        self.open3(rep);
        self.open.remove(&rep);
        HostTcpSocket::drop(&mut view(self), Resource::new_own(rep))
    }

    /// Starts a connection and returns the address that the socket must connect to.
    fn dial3(&mut self, socket: &Resource<TcpSocket>, remote: SocketAddr) -> SocketResult<SocketAddr> {
        if is_invalid_destination(remote) {
            // Wasmtime reports this error itself.
            return Ok(remote);
        }
        if HostTcpSocket::get_local_address(&mut view(self), again(socket)).is_err() {
            let own = SocketAddr::new(self.grants.pod.addr, 0);
            at_once(HostTcpSocket::bind(&mut view(self), again(socket), own.into()))?;
        }
        let near = HostTcpSocket::get_local_address(&mut view(self), again(socket))?.into();
        let dialled = self.grants.sockets().dial(&*self.grants.outbound, near, remote);
        let relay = dialled.map_err(common::ErrorCode::from)?;
        if let Some(open) = self.open.get_mut(&socket.rep()) {
            open.remote = Some(remote);
        }
        Ok(relay)
    }

    async fn create_udp3(&mut self, family: IpAddressFamily) -> SocketResult<Resource<UdpSocket>> {
        self.check_family(family == IpAddressFamily::Ipv6)?;
        let permit = self.permit().ok_or_else(too_many)?;
        let mut ctx = self.grants.sockets().ctx.clone();
        let mut sockets = WasiSocketsCtxView { ctx: &mut ctx, table: &mut self.table };
        let socket = HostUdpSocket::create(&mut sockets, family).await?;
        self.open.insert(socket.rep(), Open { turn: Some(Arc::default()), ..Open::new(permit) });
        Ok(socket)
    }

    async fn bind_udp3(&mut self, socket: Resource<UdpSocket>, wanted: SocketAddr) -> SocketResult<()> {
        let addr = self.grants.sockets().rules.bind(Kind::Datagrams, wanted)?;
        HostUdpSocket::bind(&mut view(self), again(&socket), addr.into()).await?;
        let own = HostUdpSocket::get_local_address(&mut view(self), again(&socket))?;
        self.takes_datagrams(socket.rep(), own.into());
        Ok(())
    }

    async fn connect_udp3(&mut self, socket: Resource<UdpSocket>, remote: SocketAddr) -> SocketResult<()> {
        let destination = self.destination3(&socket, remote, None)?;
        HostUdpSocket::connect(&mut view(self), again(&socket), destination.into()).await?;
        if let Some(open) = self.open.get_mut(&socket.rep()) {
            open.remote = Some(remote);
        }
        Ok(())
    }

    /// The destination of a datagram. A connected socket needs none; it is reconnected if its remote address maps to a
    /// new endpoint.
    fn send_address3(
        &mut self,
        socket: &Resource<UdpSocket>,
        to: Option<SocketAddr>,
    ) -> SocketResult<Option<SocketAddr>> {
        if let Some(remote) = self.open.get(&socket.rep()).and_then(|open| open.remote)
            && to.is_none_or(|to| to == remote)
            && let Ok(before) = HostUdpSocket::get_remote_address(&mut view(self), again(socket))
        {
            let before = SocketAddr::from(before);
            let destination = self.destination3(socket, remote, Some(before))?;
            if destination != before {
                at_once(HostUdpSocket::connect(&mut view(self), again(socket), destination.into()))?;
            }
            return Ok(None);
        }
        to.map(|to| self.destination3(socket, to, None)).transpose()
    }

    /// The real destination for `to`. Binds the socket first if necessary, as sending would.
    fn destination3(
        &mut self,
        socket: &Resource<UdpSocket>,
        to: SocketAddr,
        last: Option<SocketAddr>,
    ) -> SocketResult<SocketAddr> {
        if HostUdpSocket::get_local_address(&mut view(self), again(socket)).is_err() {
            let own = SocketAddr::new(self.grants.pod.addr, 0);
            at_once(HostUdpSocket::bind(&mut view(self), again(socket), own.into()))?;
        }
        let own = SocketAddr::from(HostUdpSocket::get_local_address(&mut view(self), again(socket))?);
        Ok(self.grants.destination(own.port(), to, last)?)
    }
}

async fn connect(
    store: &Accessor<Guest>,
    socket: Resource<TcpSocket>,
    remote: SocketAddr,
) -> SocketResult<()> {
    let relay = store.with(|mut guest| guest.get().dial3(&socket, remote))?;
    let sockets = store.with_getter::<WasiSockets>(Guest::sockets);
    let connected =
        <WasiSockets as HostTcpSocketWithStore<Guest>>::connect(&sockets, socket, relay.into()).await;
    if connected.is_err() {
        store.with(|mut guest| guest.get().grants.sockets().rules.dials.forget(relay));
    }
    connected
}

async fn send(
    store: &Accessor<Guest>,
    socket: Resource<UdpSocket>,
    data: Vec<u8>,
    to: Option<SocketAddr>,
) -> SocketResult<()> {
    let to = store.with(|mut guest| guest.get().send_address3(&socket, to))?.map(IpSocketAddress::from);
    let sockets = store.with_getter::<WasiSockets>(Guest::sockets);
    <WasiSockets as HostUdpSocketWithStore<Guest>>::send(&sockets, socket, data, to).await
}

async fn receive(
    store: &Accessor<Guest>,
    socket: Resource<UdpSocket>,
) -> SocketResult<(Vec<u8>, IpSocketAddress)> {
    let turn = store.with(|mut guest| guest.get().open.get(&socket.rep())?.turn.clone());
    let _turn = match turn {
        Some(turn) => Some(turn.lock_owned().await),
        None => None,
    };
    let sockets = store.with_getter::<WasiSockets>(Guest::sockets);
    let (data, from) = <WasiSockets as HostUdpSocketWithStore<Guest>>::receive(&sockets, socket).await?;
    let from = store.with(|mut guest| guest.get().grants.sockets().rules.peers().shown(from.into()));
    Ok((data, from.into()))
}

/// The final result of a socket's stream.
type Ended = Result<(), ErrorCode>;

/// Forwards that result, and holds the socket's permit until then.
struct WithPermit {
    _permit: Option<Arc<Permit>>,
    guest: Option<oneshot::Sender<Ended>>,
}

impl FutureConsumer<Guest> for WithPermit {
    type Item = Ended;

    fn poll_consume(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        store: StoreContextMut<'_, Guest>,
        mut source: Source<'_, Ended>,
        _: bool,
    ) -> Poll<wasmtime::Result<()>> {
        let mut ended = None;
        source.read(store, &mut ended)?;
        self._permit = None;
        if let Some((guest, ended)) = self.guest.take().zip(ended) {
            // The guest may have dropped the future.
            let _ = guest.send(ended);
        }
        Poll::Ready(Ok(()))
    }
}

/// Wraps the future so that the socket counts as open until it resolves.
fn keeping(
    mut store: StoreContextMut<'_, Guest>,
    socket: u32,
    ended: FutureReader<Ended>,
) -> wasmtime::Result<FutureReader<Ended>> {
    let (guest, receiver) = oneshot::channel();
    let permit = store.data_mut().open3(socket).permit.clone();
    ended.pipe(&mut store, WithPermit { _permit: permit, guest: Some(guest) })?;
    FutureReader::new(store, receiver)
}

fn add_streams(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.func_wrap_async("[method]tcp-socket.listen", |mut store, (socket,): (Resource<TcpSocket>,)| {
        Box::new(async move {
            let access = Access::<_, WasiSockets>::new(store.as_context_mut(), Guest::sockets);
            let clients =
                <WasiSockets as HostTcpSocketWithStore<Guest>>::listen(access, again(&socket)).await;
            let guest = store.data_mut();
            let clients = clients.and_then(|clients| {
                let addr = HostTcpSocket::get_local_address(&mut view(guest), again(&socket))?;
                guest.listens(socket.rep(), addr.into());
                Ok(clients)
            });
            to_guest(guest, clients)
        })
    })?;
    type Sent = (Resource<TcpSocket>, StreamReader<u8>);
    types.func_wrap("[method]tcp-socket.send", |mut store, (socket, data): Sent| {
        let (rep, access) =
            (socket.rep(), Access::<_, WasiSockets>::new(store.as_context_mut(), Guest::sockets));
        let ended = <WasiSockets as HostTcpSocketWithStore<Guest>>::send(access, socket, data)?;
        Ok((keeping(store, rep, ended)?,))
    })?;
    types.func_wrap("[method]tcp-socket.receive", |mut store, (socket,): (Resource<TcpSocket>,)| {
        let (rep, access) =
            (socket.rep(), Access::<_, WasiSockets>::new(store.as_context_mut(), Guest::sockets));
        let (data, ended) = <WasiSockets as HostTcpSocketWithStore<Guest>>::receive(access, socket)?;
        Ok(((data, keeping(store, rep, ended)?),))
    })
}

/// Converts a result for the guest.
fn to_guest<T>(guest: &mut Guest, result: SocketResult<T>) -> wasmtime::Result<(Result<T, ErrorCode>,)> {
    Ok((match result {
        Ok(value) => Ok(value),
        Err(error) => Err(types::Host::convert_error_code(&mut view(guest), error)?),
    },))
}

pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut types = linker.instance(&format!("wasi:sockets/types@{WASI3_VERSION}"))?;
    add_tcp(&mut types)?;
    add_streams(&mut types)?;
    add_udp(&mut types)
}

fn add_tcp(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.resource("tcp-socket", ResourceType::host::<TcpSocket>(), |mut store, rep| {
        store.data_mut().drop_tcp3(rep)
    })?;
    types.func_wrap("[static]tcp-socket.create", |mut store, (family,): (IpAddressFamily,)| {
        let guest = store.data_mut();
        let created = guest.create_tcp3(family);
        to_guest(guest, created)
    })?;
    type Addressed = (Resource<TcpSocket>, IpSocketAddress);
    types.func_wrap_async("[method]tcp-socket.bind", |mut store, (socket, addr): Addressed| {
        Box::new(async move {
            let guest = store.data_mut();
            let bound = match guest.grants.sockets().rules.bind(Kind::Connections, addr.into()) {
                Ok(addr) => HostTcpSocket::bind(&mut view(guest), socket, addr.into()).await,
                Err(code) => Err(code.into()),
            };
            to_guest(guest, bound)
        })
    })?;
    types.func_wrap_concurrent("[method]tcp-socket.connect", |store, (socket, remote): Addressed| {
        Box::pin(async move {
            let connected = connect(store, socket, remote.into()).await;
            store.with(|mut guest| to_guest(guest.get(), connected))
        })
    })?;
    types.func_wrap(
        "[method]tcp-socket.get-remote-address",
        |mut store, (socket,): (Resource<TcpSocket>,)| {
            let guest = store.data_mut();
            let asked = guest.open.get(&socket.rep()).and_then(|open| open.remote);
            let remote = HostTcpSocket::get_remote_address(&mut view(guest), socket);
            to_guest(guest, remote.map(|relay| asked.map_or(relay, IpSocketAddress::from)))
        },
    )
}

fn add_udp(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.resource("udp-socket", ResourceType::host::<UdpSocket>(), |mut store, rep| {
        let guest = store.data_mut();
        guest.open.remove(&rep);
        HostUdpSocket::drop(&mut view(guest), Resource::new_own(rep))
    })?;
    types.func_wrap_async("[static]udp-socket.create", |mut store, (family,): (IpAddressFamily,)| {
        Box::new(async move {
            let guest = store.data_mut();
            let created = guest.create_udp3(family).await;
            to_guest(guest, created)
        })
    })?;
    type Addressed = (Resource<UdpSocket>, IpSocketAddress);
    types.func_wrap_async("[method]udp-socket.bind", |mut store, (socket, addr): Addressed| {
        Box::new(async move {
            let guest = store.data_mut();
            let bound = guest.bind_udp3(socket, addr.into()).await;
            to_guest(guest, bound)
        })
    })?;
    types.func_wrap_async("[method]udp-socket.connect", |mut store, (socket, remote): Addressed| {
        Box::new(async move {
            let guest = store.data_mut();
            let connected = guest.connect_udp3(socket, remote.into()).await;
            to_guest(guest, connected)
        })
    })?;
    type Sent = (Resource<UdpSocket>, Vec<u8>, Option<IpSocketAddress>);
    types.func_wrap_concurrent("[method]udp-socket.send", |store, (socket, data, to): Sent| {
        Box::pin(async move {
            let sent = send(store, socket, data, to.map(SocketAddr::from)).await;
            store.with(|mut guest| to_guest(guest.get(), sent))
        })
    })?;
    types.func_wrap_concurrent(
        "[method]udp-socket.receive",
        |store, (socket,): (Resource<UdpSocket>,)| {
            Box::pin(async move {
                let received = receive(store, socket).await;
                store.with(|mut guest| to_guest(guest.get(), received))
            })
        },
    )?;
    types.func_wrap(
        "[method]udp-socket.get-remote-address",
        |mut store, (socket,): (Resource<UdpSocket>,)| {
            let guest = store.data_mut();
            let asked = guest.open.get(&socket.rep()).and_then(|open| open.remote);
            let remote = HostUdpSocket::get_remote_address(&mut view(guest), socket);
            to_guest(guest, remote.map(|real| asked.map_or(real, IpSocketAddress::from)))
        },
    )
}
