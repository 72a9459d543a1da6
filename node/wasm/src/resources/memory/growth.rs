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
    /// The growth of instances that are waiting for more, which is not released while they wait.
    stuck: AtomicUsize,
    /// The written part of the instances' initial memory.
    written: AtomicUsize,
    /// The part of `written` that belongs to waiting instances.
    pub(super) stuck_written: AtomicUsize,
    /// Whether the initial memory is large enough to track writes to it.
    pub(super) begins_large: AtomicBool,
    freed: Notify,
}

impl Growth {
    /// Adds `bytes` for an instance with initial size `first`, if the container stays within `limit`. Initial memory
    /// counts as `first`, or as the writes of all instances if that is more.
    pub(super) fn try_add(&self, bytes: usize, limit: usize, first: usize) -> bool {
        let room = limit.saturating_sub(first.max(self.written()));
        let added = |all: usize| all.checked_add(bytes).filter(|all| *all <= room);
        self.all.fetch_update(Ordering::SeqCst, Ordering::SeqCst, added).is_ok()
    }

    /// Like [`Self::try_add`], but waits for other instances to end. `own` and `written` are this instance's usage.
    /// Returns false after [`ACQUIRE_TIMEOUT`], or at once if it needs memory that waiting instances hold. Cancel-safe.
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

    /// Adds bytes that are already written. Returns false if the container then exceeds `limit`.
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

/// Subtracts a waiting instance's part on drop, including on cancellation.
struct Stuck<'a>(&'a AtomicUsize, usize);

impl Drop for Stuck<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::SeqCst);
    }
}
