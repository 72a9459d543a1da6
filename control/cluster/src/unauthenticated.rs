//! Limits unauthenticated connections by evicting the oldest.
//!
//! Legitimate clients authenticate within milliseconds, so a flood of silent connections mostly evicts itself.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

/// The unauthenticated connections of one listener. Cloning is cheap.
#[derive(Clone)]
pub struct UnauthenticatedLimit {
    max: usize,
    /// In order of arrival. The lock is never held while anything waits or can panic.
    all: Arc<Mutex<Slots>>,
}

#[derive(Default)]
struct Slots {
    next: u64,
    by_age: BTreeMap<u64, CancellationToken>,
}

/// Counts a connection as unauthenticated until it is dropped.
pub struct UnauthenticatedSlot {
    unauthenticated: UnauthenticatedLimit,
    age: u64,
    /// Cancelled when the connection is evicted.
    pub evicted: CancellationToken,
}

impl UnauthenticatedLimit {
    /// Allows at most `max` unauthenticated connections.
    pub fn new(max: usize) -> UnauthenticatedLimit {
        UnauthenticatedLimit { max, all: Arc::default() }
    }

    /// Adds a connection, evicting the oldest if the limit is reached.
    pub fn enter(&self) -> UnauthenticatedSlot {
        let evicted = CancellationToken::new();
        let mut all = self.lock();
        let age = all.next;
        all.next += 1;
        let oldest = (all.by_age.len() >= self.max).then(|| all.by_age.pop_first()).flatten();
        all.by_age.insert(age, evicted.clone());
        drop(all);
        if let Some((_, oldest)) = oldest {
            oldest.cancel();
        }
        UnauthenticatedSlot { unauthenticated: self.clone(), age, evicted }
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UnauthenticatedSlot {
    fn drop(&mut self) {
        self.unauthenticated.lock().by_age.remove(&self.age);
    }
}

/// Whether an accept error leaves the listener usable: out of file descriptors, or the client has already disconnected.
pub fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(code) if code == rustix::io::Errno::MFILE.raw_os_error() || code == rustix::io::Errno::NFILE.raw_os_error())
        || matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unauthenticated_connection_is_evicted() {
        let unauthenticated = UnauthenticatedLimit::new(2);
        let (known, first, second) =
            (unauthenticated.enter(), unauthenticated.enter(), unauthenticated.enter());
        assert!(known.evicted.is_cancelled(), "it was the oldest of three");
        let known = (known, first.evicted.clone());
        drop(first);
        let third = unauthenticated.enter();
        assert!(!second.evicted.is_cancelled() && !known.1.is_cancelled());
        let fourth = unauthenticated.enter();
        assert!(second.evicted.is_cancelled() && !third.evicted.is_cancelled());
        drop((known.0, second, third, fourth));
        assert!(unauthenticated.lock().by_age.is_empty());
    }
}
