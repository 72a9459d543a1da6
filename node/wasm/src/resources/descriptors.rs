//! Limits the file descriptors that guests use for files, directories, sockets and outgoing requests.
//!
//! The process needs descriptors for its Raft log and its connections, so a guest must acquire a slot before it opens anything.

use std::sync::Arc;

use isopod_node_pod::logs::LogSink;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::resources::pool::{Lease, ResourcePool, Share};
use crate::runtime_log::RuntimeLog;

/// One in so many of the process' descriptors is for guests. Half are for clients of the API, or for the addresses of pods.
const FRACTION: usize = 4;
/// Those of one container at most, and never more than half of all.
const OF_CONTAINER: usize = 4096;
/// Those to which each container has a claim.
const OWN: usize = 32;

/// Those of all guests.
pub(crate) struct Descriptors {
    pool: Arc<ResourcePool>,
    of_container: usize,
}

/// Those of one container.
pub(crate) struct Quota {
    share: Share,
    free: Arc<Semaphore>,
    most: usize,
    log: RuntimeLog,
}

/// The right to keep one open, until it is dropped.
pub(crate) struct Slot {
    _of_node: Lease,
    _of_container: OwnedSemaphorePermit,
}

impl Descriptors {
    /// In a process that may have so many files open.
    pub(crate) fn new(open_files: usize) -> Self {
        let total = (open_files / FRACTION).min(Semaphore::MAX_PERMITS);
        Self { pool: ResourcePool::new(total, OWN), of_container: OF_CONTAINER.min(total / 2) }
    }

    /// For another container, whose log is told when it is refused one.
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
    /// `None`: the container may have no more now, and its log says why.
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
