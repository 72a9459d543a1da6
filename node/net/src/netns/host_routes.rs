//! Makes private pod and Service ranges behave like 127.0.0.0/8 on a node's host: local, and closed to other hosts.
//!
//! A local route alone would make the host answer ARP and accept packets for the range from its LAN. But before the
//! kernel accepts either, it looks up the reverse path, and drops the packet if it finds a route that is not unicast
//! (`fib_validate_source`, whatever `rp_filter` says). A rule sends those lookups to such a route. That protects every
//! socket, also those of guests and of host programs, and keeps cluster addresses off the wire.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use ipnet::Ipv4Net;
use nix::sys::socket::SockaddrStorage;
use sha2::{Digest as _, Sha256};

use super::routes::Entry;
use crate::range::Range;

/// The routes and rules of one node. Dropping it removes them.
#[derive(Debug)]
pub struct HostRoutes(Vec<Entry>);

impl HostRoutes {
    /// Makes `ranges` local to this host. Loopback ranges need neither routes nor privileges, and are skipped. The
    /// text of an error names its cause and remedy.
    pub fn install(ranges: &[Range]) -> io::Result<Self> {
        // Nodes of one host share the Service range, so each has its own metric and table. The number is stable, so
        // that a node adopts what it left behind when it was killed.
        let hash = Sha256::digest(ranges.iter().map(Range::to_string).collect::<String>());
        let owner = u32::from_be_bytes([1, hash[0], hash[1], hash[2]]);
        let mut installed = Self(Vec::new());
        for range in ranges.iter().filter(|range| !range.first().is_loopback()) {
            let IpAddr::V4(first) = range.first() else {
                return Err(io::Error::other(format!("the cluster range {range} is not an IPv4 range")));
            };
            let range = Ipv4Net::new(first, range.bits()).map_err(io::Error::other)?;
            check_overlap(range)?;
            let table = installed.0.is_empty().then(|| Entry::broadcast_route(owner));
            // The range is closed before it becomes local.
            let entries =
                [Entry::source_rule(range, owner), Entry::local_route(range, Ipv4Addr::LOCALHOST, owner)];
            for entry in table.into_iter().chain(entries) {
                entry.add().map_err(|error| explain(range, &error))?;
                installed.0.push(entry);
            }
        }
        Ok(installed)
    }

    /// Whether any node on this host has installed a range with this address: only those routes have a loopback source
    /// for a destination that is not loopback. Sends no packet. True if the kernel cannot be queried.
    pub fn cover(address: IpAddr) -> bool {
        let address = address.to_canonical();
        if address.is_ipv6() || address.is_loopback() || address.is_unspecified() {
            return false;
        }
        let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)) else { return true };
        socket
            .connect((address, 1))
            .and_then(|()| socket.local_addr())
            .is_ok_and(|source| source.ip().is_loopback())
    }
}

impl Drop for HostRoutes {
    fn drop(&mut self) {
        for error in self.0.iter().rev().filter_map(|entry| entry.delete().err()) {
            tracing::warn!(%error, "failed to remove a route or rule for a cluster range");
        }
    }
}

/// A range that overlaps a network of the host would cut the host off from that network.
fn check_overlap(range: Ipv4Net) -> io::Result<()> {
    let ipv4 = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
    for interface in nix::ifaddrs::getifaddrs()? {
        let Some((address, mask)) = ipv4(interface.address).zip(ipv4(interface.netmask)) else { continue };
        let network = Ipv4Net::with_netmask(address, mask).map_err(io::Error::other)?;
        if network.contains(&range) || range.contains(&network) {
            return Err(io::Error::other(format!(
                "the cluster range {range} overlaps {network} on this host's interface {}: create the cluster with a \
                 --pod-cidr and a --service-cidr that its hosts do not use",
                interface.interface_name
            )));
        }
    }
    Ok(())
}

fn explain(range: Ipv4Net, error: &io::Error) -> io::Error {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => "run the node as root or with CAP_NET_ADMIN",
        _ => "use a kernel with policy routing (CONFIG_IP_MULTIPLE_TABLES)",
    };
    let message = format!(
        "cannot add a route for the private range {range}: {error}; {remedy}, or create the cluster with ranges inside \
         127.0.0.0/8"
    );
    io::Error::new(error.kind(), message)
}
