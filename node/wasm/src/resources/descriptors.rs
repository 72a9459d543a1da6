//! Limits the file descriptors that guests use for files, directories, sockets and outgoing requests.
//!
//! The process needs descriptors for its Raft log and its connections, so a guest must acquire a slot before it opens anything.

use std::sync::Arc;

use isopod_node_pod::logs::LogSink;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::resources::pool::{Lease, ResourcePool, Share};
use crate::runtime_log::RuntimeLog;

/// Guests get the process's descriptors divided by this. Half are for API clients or pod addresses.
const FRACTION: usize = 4;
/// The limit for one container, capped at half of the guests' total.
const OF_CONTAINER: usize = 4096;
/// Descriptors that each container may take from the pool's reserve.
const OWN: usize = 32;

/// The descriptor budget of all guests.
pub(crate) struct Descriptors {
    pool: Arc<ResourcePool>,
    of_container: usize,
}

/// The descriptor budget of one container.
pub(crate) struct Quota {
    share: Share,
    free: Arc<Semaphore>,
    most: usize,
    log: RuntimeLog,
}

/// A permit for one open descriptor, released on drop.
pub(crate) struct Slot {
    _of_node: Lease,
    _of_container: OwnedSemaphorePermit,
}

impl Descriptors {
    /// `open_files` is the process's open file limit.
    pub(crate) fn new(open_files: usize) -> Self {
        let total = (open_files / FRACTION).min(Semaphore::MAX_PERMITS);
        Self { pool: ResourcePool::new(total, OWN), of_container: OF_CONTAINER.min(total / 2) }
    }

    /// Creates a container's quota. Denials are written to `logs`.
    pub(crate) fn quota(&self, logs: LogSink) -> Arc<Quota> {
        Arc::new(Quota {
            share: self.pool.share(1),
            free: Arc::new(Semaphore::new(self.of_container)),
            most: self.of_container,
            log: RuntimeLog::new(logs),
        })
    }
}

impl Quota {
    /// Takes a slot. `None` if a limit is reached, which is reported in the container's log.
    pub(crate) fn take(&self) -> Option<Slot> {
        let Ok(of_container) = self.free.clone().try_acquire_owned() else {
            self.log.write(&format_args!(
                "the container reached its limit of {} open files, sockets and requests",
                self.most
            ));
            return None;
        };
        let Some(of_node) = self.share.try_take() else {
            self.log.write(
                &"the node reached its limit of open files, sockets and requests for all containers: raise its \
                  open file limit (ulimit -Hn, LimitNOFILE)",
            );
            return None;
        };
        Some(Slot { _of_node: of_node, _of_container: of_container })
    }
}
