//! The descriptors of this process that guests may use up: by files, folders, sockets and requests that they send.
//!
//! A process that cannot open a file cannot write its log of Raft or take a connection. So each is asked for before it is opened,
//! and a guest that may have no more is told so, as a program is by its own `ulimit -n`.

use std::sync::Arc;

use isopod_node_pod::logs::LogSink;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::commons::{Commons, Share, Taken};
use super::remarks::Remarks;

/// One in so many of the process' descriptors is for guests. Half are for clients of the API, or for the addresses of pods.
const FRACTION: usize = 4;
/// Those of one container at most, and never more than half of all.
const OF_CONTAINER: usize = 4096;
/// Those to which each container has a claim.
const OWN: usize = 32;

/// Those of all guests.
pub(super) struct Descriptors {
    commons: Arc<Commons>,
    of_container: usize,
}

/// Those of one container.
pub(super) struct Quota {
    share: Share,
    free: Arc<Semaphore>,
    most: usize,
    remarks: Remarks,
}

/// The right to keep one open, until it is dropped.
pub(super) struct Slot {
    _of_node: Taken,
    _of_container: OwnedSemaphorePermit,
}

impl Descriptors {
    /// In a process that may have so many files open.
    pub(super) fn new(open_files: usize) -> Self {
        let total = (open_files / FRACTION).min(Semaphore::MAX_PERMITS);
        Self { commons: Commons::new(total, OWN), of_container: OF_CONTAINER.min(total / 2) }
    }

    /// For another container, whose log is told when it is refused one.
    pub(super) fn quota(&self, logs: LogSink) -> Arc<Quota> {
        Arc::new(Quota {
            share: self.commons.share(1),
            free: Arc::new(Semaphore::new(self.of_container)),
            most: self.of_container,
            remarks: Remarks::new(logs),
        })
    }
}

impl Quota {
    /// `None`: the container may have no more now, and its log says why.
    pub(super) fn take(&self) -> Option<Slot> {
        let Ok(of_container) = self.free.clone().try_acquire_owned() else {
            self.remarks.say(&format_args!(
                "the container has {} files, sockets and requests open, and may have no more: close some",
                self.most
            ));
            return None;
        };
        let Some(of_node) = self.share.try_take() else {
            self.remarks.say(
                &"the containers of this node have as many files, sockets and requests open as they may together: raise the \
                  node's limit of open files (ulimit -Hn, LimitNOFILE)",
            );
            return None;
        };
        Some(Slot { _of_node: of_node, _of_container: of_container })
    }
}
