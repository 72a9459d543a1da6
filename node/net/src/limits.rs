//! Limits on the connections of clients, for the public listeners and those of Services.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

const CONNECTIONS_MAX: usize = 50_000;
/// The kernel closes a connection whose client accepts no data for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// A quarter of the limit on open files: each connection may need another to its pod.
pub fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    files.map_or(CONNECTIONS_MAX, |files| (files / 4).min(CONNECTIONS_MAX))
}

/// The address under which a client's connections are counted. One machine usually has a whole IPv6 /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

/// Sets the options of a client's socket, so that it is closed if the client stops reading or vanishes.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    // Keepalive probes detect a client that has vanished from an idle WebSocket.
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(SEND_TIMEOUT))?;
    socket.set_tcp_user_timeout(Some(SEND_TIMEOUT))
}

/// Counts connections in total and by key.
pub struct Limits<K> {
    total: usize,
    open: Mutex<Open<K>>,
}

struct Open<K> {
    total: usize,
    by_key: HashMap<K, usize>,
}

/// How many of the connections one key may have.
#[derive(Clone, Copy, Debug)]
pub enum Share {
    /// The total divided by this number, and at least one.
    Fraction(usize),
    /// As many as are left for the others. One key gets half, and each of `n` equally busy keys gets `1 / (n + 1)`.
    Fair,
}

/// Counts one connection until it is dropped.
pub struct Permit<K: Eq + Hash> {
    limits: Arc<Limits<K>>,
    key: K,
}

impl<K: Eq + Hash> Limits<K> {
    /// Allows `total` connections.
    pub fn new(total: usize) -> Arc<Limits<K>> {
        Arc::new(Limits { total, open: Mutex::new(Open { total: 0, by_key: HashMap::new() }) })
    }

    /// `None` if the total or the key's share is used up.
    pub fn admit(self: &Arc<Self>, key: K, share: Share) -> Option<Permit<K>>
    where
        K: Clone,
    {
        let mut open = self.lock();
        let (own, free) = (open.by_key.get(&key).copied().unwrap_or(0), self.total - open.total);
        let own_max = match share {
            Share::Fraction(divisor) => (self.total / divisor).max(1),
            Share::Fair => free,
        };
        if free == 0 || own >= own_max {
            return None;
        }
        open.total += 1;
        open.by_key.insert(key.clone(), own + 1);
        Some(Permit { limits: Arc::clone(self), key })
    }

    fn lock(&self) -> MutexGuard<'_, Open<K>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut open = self.limits.lock();
        open.total -= 1;
        if let Some((key, own)) = open.by_key.remove_entry(&self.key).filter(|(_, own)| *own > 1) {
            open.by_key.insert(key, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_connections() {
        let limits = Limits::new(4);
        let admit = |address: &str, divisor| {
            limits.admit(client_key(address.parse().unwrap()), Share::Fraction(divisor))
        };
        let first = [admit("2001:db8::1", 2).unwrap(), admit("2001:db8::2", 2).unwrap()];
        assert!(admit("2001:db8::3", 2).is_none(), "the same /64");
        let others = [admit("2001:db8::3", 1).unwrap(), admit("192.0.2.1", 2).unwrap()];
        assert!(admit("192.0.2.2", 1).is_none(), "the total");
        drop((first, others));
        assert!(limits.lock().by_key.is_empty());
        assert!(admit("2001:db8::3", 2).is_some());
    }

    #[test]
    fn a_fair_share_leaves_room_for_the_next_key() {
        let limits = Limits::new(64);
        let take_all = |key| std::iter::from_fn(|| limits.admit(key, Share::Fair)).collect::<Vec<_>>();
        let taken = ["a", "b", "c"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [32, 16, 8]);
    }
}
