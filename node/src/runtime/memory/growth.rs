//! What the instances of one container have grown by, together.
//!
//! What an instance begins with is mostly the same pages as those of all others, or pages that it never touches. What it asks for
//! later it wants to fill, so that is what they share the container's limit by.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::runtime::commons::WAIT;

/// The account of one container, in bytes.
#[derive(Default)]
pub(in crate::runtime) struct Growth {
    all: AtomicUsize,
    /// The part of instances that wait for more: it does not come back by itself.
    stuck: AtomicUsize,
    freed: Notify,
}

impl Growth {
    /// Adds `bytes` if all are then no more than `room`.
    pub(super) fn try_add(&self, bytes: usize, room: usize) -> bool {
        let added = |all: usize| all.checked_add(bytes).filter(|all| *all <= room);
        self.all.fetch_update(Ordering::SeqCst, Ordering::SeqCst, added).is_ok()
    }

    /// The same for an instance that has `own`, which waits for others to end. False after [`WAIT`], and at once if it would wait for
    /// those that wait themselves. Cancel-safe.
    pub(super) async fn add(&self, bytes: usize, room: usize, own: usize) -> bool {
        let stuck = self.stuck.fetch_add(own, Ordering::SeqCst) + own;
        let _stuck = Stuck(&self.stuck, own);
        let added = async {
            loop {
                let freed = self.freed.notified();
                if self.try_add(bytes, room) {
                    return;
                }
                freed.await;
            }
        };
        stuck.saturating_add(bytes) <= room && tokio::time::timeout(WAIT, added).await.is_ok()
    }

    pub(super) fn give_back(&self, bytes: usize) {
        if bytes > 0 {
            self.all.fetch_sub(bytes, Ordering::SeqCst);
            self.freed.notify_waiters();
        }
    }
}

/// The part of one that waits, also if it gives up by being dropped.
struct Stuck<'a>(&'a AtomicUsize, usize);

impl Drop for Stuck<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::SeqCst);
    }
}
