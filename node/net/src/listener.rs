//! Opens TCP listeners on single addresses, optionally shared between the nodes of one host.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use crate::handover;

/// The accept backlog of each address.
const BACKLOG: i32 = 1024;

/// Whether other nodes on this host listen on the same Service addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sharing {
    /// No: binding an address that is in use is an error.
    #[default]
    Alone,
    /// Yes: with `SO_REUSEPORT`, the kernel gives each connection to one of them.
    WithOtherNodes,
}

/// Opens a listener on exactly this address, or takes the one that the previous process [handed over](handover).
pub fn bind(addr: SocketAddr, sharing: Sharing) -> io::Result<TcpListener> {
    let socket = match handover::claim(addr) {
        Some(inherited) => Socket::from(inherited),
        None => open(addr, sharing)?,
    };
    socket.set_nonblocking(true)?;
    handover::register(&socket, addr)?;
    TcpListener::from_std(socket.into())
}

fn open(addr: SocketAddr, sharing: Sharing) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // Allows binding while connections of an earlier listener on this address linger.
    socket.set_reuse_address(true)?;
    if sharing == Sharing::WithOtherNodes {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}
