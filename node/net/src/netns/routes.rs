//! Sets addresses, routes and routing rules in the calling thread's network namespace, through rtnetlink(7).

use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use socket2::{Domain, Protocol, Socket, Type};

/// The index of the loopback device, in every namespace.
const LOOPBACK: [u8; 4] = 1_u32.to_ne_bytes();
const FAMILY: u8 = libc::AF_INET as u8;
/// The size of `struct nlmsghdr`.
const HEADER: usize = 16;

// From `linux/fib_rules.h`.
const FRA_SRC: u16 = 2;
const FRA_PRIORITY: u16 = 6;
const FRA_TABLE: u16 = 15;
const FR_ACT_TO_TBL: u8 = 1;

/// An address, a route or a rule.
#[derive(Debug)]
pub(super) struct Entry {
    /// The message types that add and delete it.
    types: (u16, u16),
    body: Vec<u8>,
}

impl Entry {
    /// `ip address add ADDRESS/32 dev lo`
    pub(super) fn address(address: Ipv4Addr) -> Self {
        // `struct ifaddrmsg`: family, prefix length, flags, scope, device.
        let body = [[FAMILY, 32, 0, libc::RT_SCOPE_UNIVERSE], LOOPBACK].concat();
        Self { types: (libc::RTM_NEWADDR, libc::RTM_DELADDR), body }.with(libc::IFA_LOCAL, address.octets())
    }

    /// `ip route add local RANGE dev lo src SOURCE metric METRIC`
    pub(super) fn local_route(range: Ipv4Net, source: Ipv4Addr, metric: u32) -> Self {
        Self::route(range, libc::RT_TABLE_LOCAL.into(), libc::RT_SCOPE_HOST, libc::RTN_LOCAL)
            .with(libc::RTA_PREFSRC, source.octets())
            .with(libc::RTA_PRIORITY, metric.to_ne_bytes())
    }

    /// `ip route add broadcast default dev lo table TABLE`
    pub(super) fn broadcast_route(table: u32) -> Self {
        Self::route(Ipv4Net::default(), table, libc::RT_SCOPE_LINK, libc::RTN_BROADCAST)
    }

    /// `ip rule add priority 1 from RANGE lookup TABLE`
    pub(super) fn source_rule(range: Ipv4Net, table: u32) -> Self {
        // `struct fib_rule_hdr`: family, destination and source prefix lengths, TOS, table, padding, action, flags.
        let body = vec![FAMILY, 0, range.prefix_len(), 0, 0, 0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0];
        Self { types: (libc::RTM_NEWRULE, libc::RTM_DELRULE), body }
            .with(FRA_SRC, range.network().octets())
            .with(FRA_PRIORITY, 1_u32.to_ne_bytes())
            .with(FRA_TABLE, table.to_ne_bytes())
    }

    fn route(range: Ipv4Net, table: u32, scope: u8, kind: u8) -> Self {
        // `struct rtmsg`: family, destination and source prefix lengths, TOS, table, origin, scope, type, flags.
        let body = vec![FAMILY, range.prefix_len(), 0, 0, 0, libc::RTPROT_STATIC, scope, kind, 0, 0, 0, 0];
        Self { types: (libc::RTM_NEWROUTE, libc::RTM_DELROUTE), body }
            .with(libc::RTA_DST, range.network().octets())
            .with(libc::RTA_OIF, LOOPBACK)
            .with(libc::RTA_TABLE, table.to_ne_bytes())
    }

    fn with(mut self, attribute: u16, value: [u8; 4]) -> Self {
        self.body.extend([&8_u16.to_ne_bytes()[..], &attribute.to_ne_bytes(), &value].concat());
        self
    }

    /// Adds the entry, unless it exists.
    pub(super) fn add(&self) -> io::Result<()> {
        // The kernel cannot replace a rule; it would add a duplicate.
        let existing = if self.types.0 == libc::RTM_NEWRULE { libc::NLM_F_EXCL } else { libc::NLM_F_REPLACE };
        match self.request(self.types.0, libc::NLM_F_CREATE | existing) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        self.request(self.types.1, 0)
    }

    fn request(&self, kind: u16, flags: i32) -> io::Result<()> {
        // `struct nlmsghdr`: length, type, flags, sequence number, port.
        let length = u32::try_from(HEADER + self.body.len()).expect("it is short");
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags) as u16;
        let message =
            [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &self.body]
                .concat();
        let protocol = Protocol::from(libc::NETLINK_ROUTE);
        let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(protocol))?;
        socket.write_all(&message)?;
        let mut response = [0; 512];
        let length = socket.read(&mut response)?;
        // The response is an error code, which is 0 on success.
        match response[..length].get(HEADER..).and_then(|rest| rest.first_chunk()) {
            Some(code) if *code == [0; 4] => Ok(()),
            Some(code) => Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(*code))),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
