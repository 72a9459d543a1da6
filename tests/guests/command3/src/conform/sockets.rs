//! `wasi:sockets`: what a socket allows in which state. That bytes pass is tested elsewhere, with another pod.
use wasip3::sockets::types::{
    ErrorCode, IpAddressFamily, IpSocketAddress, Ipv6SocketAddress, TcpSocket, UdpSocket,
};

use super::{Checks, stream_of};
use crate::network::{is_from, local};

pub async fn check(checks: &mut Checks) {
    let outcome = tcp(checks).await;
    checks.ended("sockets", outcome);
    let outcome = udp(checks).await;
    checks.ended("datagrams", outcome);
}

fn is_early(result: Result<(), ErrorCode>) -> bool {
    matches!(result, Err(ErrorCode::InvalidState))
}

fn is_invalid(result: Result<(), ErrorCode>) -> bool {
    matches!(result, Err(ErrorCode::InvalidArgument))
}

fn is_same(one: IpSocketAddress, other: IpSocketAddress) -> bool {
    matches!(one, IpSocketAddress::Ipv4(one) if is_from(one, other))
}

async fn tcp(checks: &mut Checks) -> Result<(), ErrorCode> {
    let socket = TcpSocket::create(IpAddressFamily::Ipv4)?;
    let is_new = socket.get_address_family() == IpAddressFamily::Ipv4 && !socket.get_is_listening();
    checks.check("sockets: a new one has its family, and does not listen", is_new);
    let early = [
        socket.get_local_address().map(drop),
        socket.get_remote_address().map(drop),
        socket.send(stream_of(b"early")).await,
        socket.receive().1.await,
    ];
    checks
        .check("sockets: it has no address, and neither sends nor receives", early.into_iter().all(is_early));
    socket.set_keep_alive_enabled(true)?;
    socket.set_keep_alive_count(3)?;
    socket.set_hop_limit(42)?;
    let kept = socket.get_keep_alive_enabled()?
        && socket.get_keep_alive_count()? == 3
        && socket.get_hop_limit()? == 42;
    checks.check("sockets: options are kept", kept);
    let none = [socket.set_hop_limit(0), socket.set_keep_alive_count(0), socket.set_receive_buffer_size(0)];
    checks.check("sockets: zero is no value of them", none.into_iter().all(is_invalid));
    let v6 = Ipv6SocketAddress { port: 1, flow_info: 0, address: (0, 0, 0, 0, 0, 0, 0, 1), scope_id: 0 };
    let mut refused = true;
    for to in [local("0.0.0.0:1"), local("127.0.0.1:0"), local("224.0.0.1:1"), IpSocketAddress::Ipv6(v6)] {
        refused &= is_invalid(TcpSocket::create(IpAddressFamily::Ipv4)?.connect(to).await);
    }
    checks.check("sockets: no connection to what is no address of one", refused);
    socket.bind(local("0.0.0.0:0"))?;
    let own = socket.get_local_address()?;
    let is_own = matches!(own, IpSocketAddress::Ipv4(at) if at.port > 0 && at.address != (0, 0, 0, 0));
    checks.check("sockets: bound, it has its pod's address and a port", is_own);
    checks.check("sockets: bound once", is_early(socket.bind(local("0.0.0.0:0"))));
    Ok(())
}

async fn udp(checks: &mut Checks) -> Result<(), ErrorCode> {
    let (one, other) = (UdpSocket::create(IpAddressFamily::Ipv4)?, UdpSocket::create(IpAddressFamily::Ipv4)?);
    let early = [
        one.get_local_address().map(drop),
        one.get_remote_address().map(drop),
        one.receive().await.map(drop),
        one.disconnect(),
    ];
    checks
        .check("datagrams: a new socket has no address, and receives none", early.into_iter().all(is_early));
    one.bind(local("0.0.0.0:0"))?;
    other.bind(local("0.0.0.0:0"))?;
    let (from, to) = (one.get_local_address()?, other.get_local_address()?);
    other.connect(from)?;
    checks.check("datagrams: a connected socket knows its peer", is_same(other.get_remote_address()?, from));
    let mut whole = true;
    for data in [&b"one"[..], b""] {
        one.send(data.to_vec(), Some(to)).await?;
        let (received, sender) = other.receive().await?;
        whole &= received == data && is_same(sender, from);
    }
    checks.check("datagrams: each is whole, also one of no bytes, and says who sent it", whole);
    other.send(b"back".to_vec(), None).await?;
    checks.check("datagrams: a connected socket needs no address", one.receive().await?.0 == b"back");
    checks.check("datagrams: and takes no other", is_invalid(other.send(Vec::new(), Some(to)).await));
    other.disconnect()?;
    checks.check("datagrams: disconnected, it has no peer", is_early(other.get_remote_address().map(drop)));
    let too_large = one.send(vec![0; 65_520], Some(to)).await;
    checks.check("datagrams: one too long is refused", matches!(too_large, Err(ErrorCode::DatagramTooLarge)));
    let nowhere = [one.send(Vec::new(), None).await, one.send(Vec::new(), Some(local("127.0.0.1:0"))).await];
    checks.check("datagrams: none to what is no address", nowhere.into_iter().all(is_invalid));
    Ok(())
}
