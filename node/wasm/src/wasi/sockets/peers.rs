//! Tracks the UDP peers of a container, like the kernel's `nf_conntrack`.

use std::collections::HashMap;
use std::net::SocketAddr;

/// Maximum number of tracked addresses. When it is reached, the older half is evicted.
const PEERS_MAX: usize = 4096;

/// Maps the real addresses of peers to the addresses that the container sees.
#[derive(Default)]
pub(super) struct Peers {
    known: HashMap<SocketAddr, Peer>,
    /// A logical clock that counts updates.
    now: u64,
}

struct Peer {
    /// The address that the container sent to, which differs from the real one behind a Service.
    shown: SocketAddr,
    /// Whether the peer sent first, so that the container may reply.
    wrote: bool,
    noted: u64,
}

impl Peers {
    /// Records that the container sends to `shown`, which maps to `real`.
    pub(super) fn record_sent(&mut self, real: SocketAddr, shown: SocketAddr) {
        self.note(real, |_| Peer { shown, wrote: false, noted: 0 });
    }

    /// Records a datagram from `real`.
    pub(super) fn record_received(&mut self, real: SocketAddr) {
        self.note(real, |before| before.unwrap_or(Peer { shown: real, wrote: true, noted: 0 }));
    }

    /// Whether the container may send to `real`: the proxy chose that address, or this is a reply.
    pub(super) fn may_send(&self, real: SocketAddr) -> bool {
        self.known.contains_key(&real)
    }

    /// Whether the peer at `real` sent first.
    pub(super) fn wrote(&self, real: SocketAddr) -> bool {
        self.known.get(&real).is_some_and(|peer| peer.wrote)
    }

    /// The address as the container sees it.
    pub(super) fn shown(&self, real: SocketAddr) -> SocketAddr {
        self.known.get(&real).map_or(real, |peer| peer.shown)
    }

    fn note(&mut self, real: SocketAddr, peer: impl FnOnce(Option<Peer>) -> Peer) {
        self.now += 1;
        let before = self.known.remove(&real);
        if self.known.len() >= PEERS_MAX {
            let since = self.now - PEERS_MAX as u64 / 2;
            self.known.retain(|_, peer| peer.noted >= since);
        }
        self.known.insert(real, Peer { noted: self.now, ..peer(before) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(last: u16) -> SocketAddr {
        SocketAddr::from(([127, 42, 0, 9], last))
    }

    #[test]
    fn who_wrote_may_be_answered_and_who_was_asked_keeps_its_name() {
        let mut peers = Peers::default();
        assert!(!peers.may_send(addr(1)));
        peers.record_received(addr(1));
        assert!(peers.may_send(addr(1)) && peers.wrote(addr(1)));
        assert_eq!(peers.shown(addr(1)), addr(1));
        peers.record_sent(addr(2), addr(53));
        peers.record_received(addr(2));
        assert!(peers.may_send(addr(2)) && !peers.wrote(addr(2)));
        assert_eq!(peers.shown(addr(2)), addr(53));
    }

    #[test]
    fn the_older_half_is_forgotten_when_there_are_too_many() {
        let mut peers = Peers::default();
        peers.record_received(addr(1));
        for port in 2..=u16::try_from(PEERS_MAX).unwrap() {
            peers.record_received(addr(port));
        }
        // Another datagram refreshes the entry.
        peers.record_received(addr(1));
        peers.record_received(addr(60_000));
        assert!(peers.wrote(addr(1)) && peers.wrote(addr(60_000)) && !peers.wrote(addr(2)));
        assert!(peers.known.len() <= PEERS_MAX / 2 + 1, "{}", peers.known.len());
    }
}
