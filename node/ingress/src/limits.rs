//! Limits the number of public connections, in total and for each client.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, getrlimit};

const CONNECTIONS_MAX: u64 = 50_000;

pub(crate) struct Limits {
    total: u64,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    total: u64,
    by_client: HashMap<IpAddr, u64>,
}

/// Counts one connection until it is dropped.
pub(crate) struct Permit {
    limits: Arc<Limits>,
    client: IpAddr,
}

impl Limits {
    /// A quarter of the limit on open files: each connection may need another to its pod.
    pub(crate) fn of_process() -> Arc<Limits> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Arc::new(Limits { total: (files / 4).min(CONNECTIONS_MAX), open: Mutex::default() })
    }

    /// `None` at a limit. A client may use half of the total, and a trusted proxy all of it.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr, is_trusted: bool) -> Option<Permit> {
        let client = match address {
            IpAddr::V4(_) => address,
            // One machine usually has a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        };
        let mut open = self.lock();
        let own = open.by_client.get(&client).copied().unwrap_or(0);
        if open.total >= self.total || (!is_trusted && own >= self.total / 2) {
            return None;
        }
        open.total += 1;
        open.by_client.insert(client, own + 1);
        Some(Permit { limits: Arc::clone(self), client })
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.limits.lock();
        open.total -= 1;
        if let Some(own) = open.by_client.remove(&self.client).filter(|own| *own > 1) {
            open.by_client.insert(self.client, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_connections() {
        let limits = Arc::new(Limits { total: 4, open: Mutex::default() });
        let admit = |address: &str, is_trusted| limits.admit(address.parse().unwrap(), is_trusted);
        let first = [admit("2001:db8::1", false).unwrap(), admit("2001:db8::2", false).unwrap()];
        assert!(admit("2001:db8::3", false).is_none(), "the same /64");
        let others = [admit("2001:db8::3", true).unwrap(), admit("192.0.2.1", false).unwrap()];
        assert!(admit("192.0.2.2", true).is_none(), "the total");
        drop((first, others));
        assert!(limits.lock().by_client.is_empty());
        assert!(admit("2001:db8::3", false).is_some());
    }
}
