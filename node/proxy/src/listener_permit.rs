//! Limits the number of listeners in this process. Each takes a descriptor, and running out would also stop the API
//! from accepting the request that deletes the excess.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Resource, getrlimit};

/// Permits taken by all nodes of this process, which share one limit.
static TAKEN: AtomicU64 = AtomicU64::new(0);

/// How many Services at zero keep a listener on their cluster address, which only programs on the host need.
pub(crate) fn limit_at_zero() -> usize {
    const MOST: u64 = if cfg!(test) { 2 } else { 256 };
    getrlimit(Resource::Nofile).current.map_or(MOST, |files| (files / 16).min(MOST)) as usize
}

/// A permit for the socket of one address, released on drop.
pub(crate) struct ListenerPermit(());

impl ListenerPermit {
    /// Fails with [`io::ErrorKind::QuotaExceeded`] at two thirds of the current limit on open files. Guests may use a
    /// quarter.
    pub(crate) fn take() -> io::Result<ListenerPermit> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let (before, fd_permit) = (TAKEN.fetch_add(1, Ordering::Relaxed), ListenerPermit(()));
        if before < files / 3 * 2 {
            return Ok(fd_permit);
        }
        let why = format!(
            "listeners for pods and Services have reached their limit, two thirds of the {files} \
             files that this process may open; raise that limit (ulimit -Hn, LimitNOFILE)"
        );
        Err(io::Error::new(io::ErrorKind::QuotaExceeded, why))
    }
}

impl Drop for ListenerPermit {
    fn drop(&mut self) {
        TAKEN.fetch_sub(1, Ordering::Relaxed);
    }
}
