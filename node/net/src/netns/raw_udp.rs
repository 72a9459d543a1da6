//! Sends UDP datagrams into a pod's network from any address and port, without binding that port.
//!
//! A reply must come from the request's destination. A socket bound there would prevent the pod's own programs from
//! binding the same port on the wildcard address.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};

const IP_HEADER: u16 = 20;
const UDP_HEADER: usize = 8;

/// A raw socket that only sends.
#[derive(Debug)]
pub struct RawUdp(Socket);

impl RawUdp {
    /// Opens it in the calling thread's namespace. Needs `CAP_NET_RAW`.
    pub fn open() -> io::Result<Self> {
        Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW))).map(Self)
    }

    /// Never waits: the loopback device delivers or drops a packet at once.
    pub fn send(&self, payload: &[u8], from: SocketAddr, to: SocketAddr) -> io::Result<()> {
        let (SocketAddr::V4(from), SocketAddr::V4(to)) = (from, to) else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let total =
            u16::try_from(usize::from(IP_HEADER) + UDP_HEADER + payload.len()).map_err(io::Error::other)?;
        let packet = [
            // RFC 791: version and header length, TTL, protocol. The kernel fills in length, id and checksum (raw(7)).
            &[0x45, 0, 0, 0, 0, 0, 0, 0, 64, libc::IPPROTO_UDP as u8, 0, 0][..],
            &from.ip().octets(),
            &to.ip().octets(),
            // RFC 768: ports, length, and no checksum.
            &from.port().to_be_bytes(),
            &to.port().to_be_bytes(),
            &(total - IP_HEADER).to_be_bytes(),
            &[0, 0],
            payload,
        ];
        self.0.send_to(&packet.concat(), &to.into()).map(drop)
    }
}
