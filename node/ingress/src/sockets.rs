//! The sockets of one listen address.
//!
//! A socket on `0.0.0.0:80` would prevent the node from listening on port 80 of any pod or Service, and would accept
//! their connections. So an unspecified address expands to the addresses of the machine's interfaces, each with its own
//! socket.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use isopod_node_net::listener::{Sharing, bind};
use tokio::net::TcpListener;

/// A listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({flag}){remedy}")]
pub struct ListenError {
    flag: &'static str,
    address: SocketAddr,
    remedy: &'static str,
    source: io::Error,
}

pub(crate) struct Sockets {
    /// As configured, with the port that the kernel chose.
    pub(crate) address: SocketAddr,
    pub(crate) open: Vec<(IpAddr, TcpListener)>,
}

impl Sockets {
    pub(crate) fn open(flag: &'static str, mut address: SocketAddr) -> Result<Sockets, ListenError> {
        let failed = |address, source: io::Error| {
            let remedy = match source.kind() {
                io::ErrorKind::PermissionDenied => "; use a port above 1023, or grant CAP_NET_BIND_SERVICE",
                io::ErrorKind::AddrInUse => "; choose another port, or stop the program that uses it",
                _ => "",
            };
            ListenError { flag, address, remedy, source }
        };
        let mut open = Vec::new();
        for ip in expand(address.ip()).map_err(|source| failed(address, source))? {
            let mut single = address;
            single.set_ip(ip);
            match bind(single, Sharing::Alone)
                .and_then(|listener| Ok((listener.local_addr()?.port(), listener)))
            {
                Ok((port, listener)) => {
                    address.set_port(port);
                    open.push((ip, listener));
                }
                // An interface's address may not be usable yet.
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && single != address => {}
                Err(source) => return Err(failed(single, source)),
            }
        }
        Ok(Sockets { address, open })
    }
}

/// The addresses that `ip` currently expands to. `::` includes the IPv4 addresses.
pub(crate) fn expand(ip: IpAddr) -> io::Result<BTreeSet<IpAddr>> {
    if !ip.is_unspecified() {
        return Ok([ip].into());
    }
    let assigned = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let v6 = address.as_sockaddr_in6().map(|address| address.ip());
        v4.or(v6.filter(|v6| ip.is_ipv6() && !v6.is_unicast_link_local()).map(IpAddr::V6))
    });
    Ok(assigned.chain([Ipv4Addr::LOCALHOST.into()]).collect())
}
