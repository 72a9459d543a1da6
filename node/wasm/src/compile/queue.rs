//! Limits how many artifacts compile at once, and lets small ones pass large ones.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An artifact up to this size compiles in a second or two. Interpreters, which take much longer, are larger.
pub(crate) const SMALL_BYTES: usize = 1 << 20;

/// Each lane is first come, first served.
pub(crate) struct CompileQueue {
    any: Arc<Semaphore>,
    small_only: Arc<Semaphore>,
}

impl CompileQueue {
    /// With `slots` in each lane.
    pub(crate) fn new(slots: usize) -> Self {
        Self { any: Arc::new(Semaphore::new(slots)), small_only: Arc::new(Semaphore::new(slots)) }
    }

    /// Waits for a slot for an artifact of this size. Cancel-safe.
    pub(crate) async fn enter(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permit = tokio::select! {
            biased;
            permit = self.small_only.clone().acquire_owned(), if bytes <= SMALL_BYTES => permit,
            permit = self.any.clone().acquire_owned() => permit,
        };
        permit.expect("the semaphores are never closed")
    }
}
