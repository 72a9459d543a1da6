//! Tracks the TCP ports on which WebAssembly commands listen in the host's network namespace.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{LocalPods, Slot};

/// A port that a container of this process may listen on. While it lives, connections to it are passed on as bytes.
#[must_use = "dropping a port takes it out of service"]
pub struct Port {
    slot: Arc<Slot>,
}

/// A port that is listened on; dropping it says that it no longer is.
#[must_use = "dropping it says that nothing listens"]
pub struct Listening {
    slot: Arc<Slot>,
}

impl LocalPods {
    /// Keeps a pod's port for a container that may listen there by itself. `None` if another has it.
    pub fn port(&self, addr: SocketAddr) -> Option<Port> {
        let slot = self.slot(addr);
        let is_free = !slot.is_registered() && !slot.is_claimed.swap(true, Ordering::AcqRel);
        is_free.then(|| Port { slot })
    }

    /// Whether something answers at the address, or will once it listens.
    pub fn is_taken(&self, addr: SocketAddr) -> bool {
        self.shared.existing(addr).is_some_and(|slot| slot.is_registered() || slot.is_claimed())
    }
}

impl Slot {
    fn set_listening(&self, is_listening: bool) {
        self.is_listening.store(is_listening, Ordering::Release);
        if let Some(shared) = self.shared.upgrade() {
            shared.refurnish(self.addr.ip());
        }
    }
}

impl Port {
    /// The address.
    pub fn addr(&self) -> SocketAddr {
        self.slot.addr
    }

    /// Says that the container listens there now. Only while it does may anybody be sent there: otherwise another
    /// program of this machine, one that listens on all addresses, could be the one who answers.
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
