//! Chooses and validates a node's address. The sockets here only query the kernel; they send nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{Context as _, ensure};

use crate::output;

/// Checks that the address belongs to this machine.
pub(super) fn check_local(address: IpAddr) -> anyhow::Result<()> {
    ensure!(
        !address.is_unspecified() && !address.is_multicast() && address != Ipv4Addr::BROADCAST,
        "other nodes cannot connect to {address}: set --address to an address of this machine"
    );
    UdpSocket::bind((address, 0)).map(drop).with_context(|| {
        format!("{address} is not an address of this machine: set --address to one that `ip address` lists")
    })
}

/// The address of a node that joins through `server` (`host:port`): `wanted`, or the one that routes there.
pub(super) async fn for_joining(wanted: Option<IpAddr>, server: &str) -> anyhow::Result<IpAddr> {
    let resolved = tokio::net::lookup_host(server).await;
    let resolved = resolved
        .with_context(|| format!("cannot resolve {server}: expected the host:port of a member's API"))?;
    let mut members: Vec<SocketAddr> = resolved.collect();
    members.sort_by_key(SocketAddr::is_ipv6);
    let route = members.into_iter().find_map(|member| Some((member, source_towards(member)?)));
    let (member, source) =
        route.with_context(|| format!("cannot connect to {server}: this machine has no route to it"))?;
    if let Some(address) = wanted.filter(|address| address.is_loopback() && is_remote(member)) {
        warn_loopback(address);
    }
    Ok(wanted.unwrap_or(source))
}

/// The warning for a node with a loopback address whose member is on another machine.
pub(super) fn warn_loopback(address: IpAddr) {
    output::note(format_args!(
        "warning: other machines cannot reach this node's pods and ports at {address}: set --address to an address that they can reach"
    ));
}

/// Whether the address routes to another machine.
pub(super) fn is_remote(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_err()
}

fn source_towards(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
