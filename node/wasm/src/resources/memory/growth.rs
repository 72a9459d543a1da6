//! Accounts for the memory growth of all instances of a container.
//!
//! Initial memory is mostly shared or untouched, while added memory is usually written. So instances share the container's limit by
//! their growth and their [`super::dirty_pages`].

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::Notify;

use super::dirty_pages::DirtyPages;
use crate::resources::pool::ACQUIRE_TIMEOUT;

/// The account of one container, in bytes.
#[derive(Default)]
pub(crate) struct Growth {
    all: AtomicUsize,
    /// The part of instances that wait for more: it does not come back by itself.
    stuck: AtomicUsize,
    /// Of the memory that they began with.
    written: AtomicUsize,
    /// The part of that of instances that wait.
    pub(super) stuck_written: AtomicUsize,
    /// Whether what they began with is large enough to be looked at.
    pub(super) begins_large: AtomicBool,
    freed: Notify,
}

impl Growth {
    /// Adds `bytes` for an instance that began with `first`, if the container is then within `limit`. All that one instance
    /// begins with counts, or what all have written if that is more.
    pub(super) fn try_add(&self, bytes: usize, limit: usize, first: usize) -> bool {
        let room = limit.saturating_sub(first.max(self.written()));
        let added = |all: usize| all.checked_add(bytes).filter(|all| *all <= room);
        self.all.fetch_update(Ordering::SeqCst, Ordering::SeqCst, added).is_ok()
    }

    /// The same for an instance that has `own` and what it has `written`, which waits for others to end. False after [`ACQUIRE_TIMEOUT`], and at
    /// once if it would wait for those that wait themselves. Cancel-safe.
    pub(super) async fn add(
        &self,
        bytes: usize,
        limit: usize,
        first: usize,
        own: usize,
        written: Option<&DirtyPages>,
    ) -> bool {
        let stuck = self.stuck.fetch_add(own, Ordering::SeqCst) + own;
        let _stuck = Stuck(&self.stuck, own);
        let _waiting = written.map(DirtyPages::waiting);
        let room = limit.saturating_sub(first.max(self.stuck_written.load(Ordering::SeqCst)));
        let added = async {
            loop {
                let freed = self.freed.notified();
                if self.try_add(bytes, limit, first) {
                    return;
                }
                freed.await;
            }
        };
        stuck.saturating_add(bytes) <= room && tokio::time::timeout(ACQUIRE_TIMEOUT, added).await.is_ok()
    }

    /// Adds what has been written already. False if the container is beyond `limit` with it.
    pub(super) fn write(&self, bytes: usize, limit: usize) -> bool {
        let written = self.written.fetch_add(bytes, Ordering::SeqCst) + bytes;
        written.saturating_add(self.all.load(Ordering::SeqCst)) <= limit
    }

    pub(super) fn written(&self) -> usize {
        self.written.load(Ordering::SeqCst)
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.free(&self.all, bytes);
    }

    pub(super) fn forget_written(&self, bytes: usize) {
        self.free(&self.written, bytes);
    }

    fn free(&self, count: &AtomicUsize, bytes: usize) {
        if bytes > 0 {
            count.fetch_sub(bytes, Ordering::SeqCst);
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
