//! Tracks the TCP ports on which WebAssembly commands listen in the host's network namespace.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{LocalPods, Slot};

/// A port reserved for a container of this process to listen on. While it exists, connections to it are relayed as raw
/// bytes.
#[must_use = "dropping a port takes it out of service"]
pub struct Port {
    slot: Arc<Slot>,
}

/// Marks a port as listening, until dropped.
#[must_use = "dropping it says that nothing listens"]
pub struct Listening {
    slot: Arc<Slot>,
}

impl LocalPods {
    /// Reserves a pod's port for a container that may listen on it with its own socket. `None` if the port is taken.
    pub fn port(&self, addr: SocketAddr) -> Option<Port> {
        let slot = self.slot(addr);
        let is_free = !slot.is_registered() && !slot.is_claimed.swap(true, Ordering::AcqRel);
        is_free.then(|| Port { slot })
    }

    /// Whether the address has a handler or is reserved by a container.
    pub fn is_taken(&self, addr: SocketAddr) -> bool {
        self.shared.existing(addr).is_some_and(|slot| slot.is_registered() || slot.is_claimed())
    }
}

impl Slot {
    fn set_listening(&self, is_listening: bool) {
        self.is_listening.store(is_listening, Ordering::Release);
        if let Some(shared) = self.shared.upgrade() {
            shared.notify_netns_changed(self.addr.ip());
        }
    }
}

impl Port {
    /// The address.
    pub fn addr(&self) -> SocketAddr {
        self.slot.addr
    }

    /// Marks the port as listening. Clients may be sent to it only while it is marked; otherwise a host program that
    /// listens on the wildcard address could accept them.
    pub fn listening(&self) -> Listening {
        self.slot.set_listening(true);
        Listening { slot: self.slot.clone() }
    }

    /// Whether the container listens there.
    pub fn is_listening(&self) -> bool {
        self.slot.is_listening()
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.slot.is_claimed.store(false, Ordering::Release);
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.slot.set_listening(false);
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Port").field(&self.addr()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_has_one_owner_and_is_open_while_it_listens() {
        let local = LocalPods::default();
        let addr = "127.42.0.5:5432".parse().unwrap();
        let slot = local.slot(addr);
        let port = local.port(addr).unwrap();
        assert!(local.port(addr).is_none());
        assert!(slot.is_claimed() && !slot.is_listening());
        let listening = port.listening();
        assert!(port.is_listening() && slot.is_listening());
        drop(listening);
        assert!(!slot.is_listening());
        drop(port);
        assert!(!slot.is_claimed());
        assert!(local.port(addr).is_some());
    }
}
