//! Tracks the UDP ports on which this node's containers receive datagrams.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};

use super::{LocalPods, Shared};

/// A port on which a container of this process may receive datagrams.
#[derive(Clone)]
pub struct DatagramPort {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

/// Marks a port as receiving datagrams, until dropped.
#[must_use = "dropping it says that nothing takes datagrams"]
pub struct Receiving(DatagramPort);

impl LocalPods {
    /// A pod's port, for a container that may receive datagrams on it.
    pub fn datagram_port(&self, addr: SocketAddr) -> DatagramPort {
        DatagramPort { addr, shared: Arc::clone(&self.shared) }
    }

    /// Whether a container of this node receives datagrams at the address. If not, none may be sent there: a host
    /// program that has bound the port on the wildcard address could receive them.
    pub fn takes_datagrams(&self, addr: SocketAddr) -> bool {
        self.shared.datagrams.read().unwrap_or_else(PoisonError::into_inner).contains_key(&addr)
    }

    /// The addresses at which this pod's WebAssembly guests receive datagrams.
    pub fn guests_taking_at(&self, addr: IpAddr) -> Vec<SocketAddr> {
        let taken = self.shared.datagrams.read().unwrap_or_else(PoisonError::into_inner);
        taken.iter().filter(|(at, by_guest)| **by_guest && at.ip() == addr).map(|(at, _)| *at).collect()
    }
}

impl DatagramPort {
    /// The address.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Marks the port as receiving datagrams. The kernel has ensured that only one socket is bound to it.
    pub fn taking(&self) -> Receiving {
        self.take(false)
    }

    /// As [`Self::taking`], for the socket of a WebAssembly guest, which is outside any network namespace of its pod.
    pub fn taking_by_guest(&self) -> Receiving {
        let taking = self.take(true);
        self.shared.notify_netns_changed(self.addr.ip());
        taking
    }

    fn take(&self, by_guest: bool) -> Receiving {
        self.shared.datagrams.write().unwrap_or_else(PoisonError::into_inner).insert(self.addr, by_guest);
        Receiving(self.clone())
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        let mut taken = self.0.shared.datagrams.write().unwrap_or_else(PoisonError::into_inner);
        taken.remove(&self.0.addr);
        drop(taken);
        self.0.shared.notify_netns_changed(self.0.addr.ip());
    }
}

impl fmt::Debug for DatagramPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DatagramPort").field(&self.addr).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_takes_datagrams_while_somebody_says_so() {
        let local = LocalPods::default();
        let addr = "127.42.0.5:53".parse().unwrap();
        let port = local.datagram_port(addr);
        assert!(!local.takes_datagrams(addr));
        let taking = port.taking();
        assert!(local.takes_datagrams(addr));
        drop(taking);
        assert!(!local.takes_datagrams(addr));
    }
}
