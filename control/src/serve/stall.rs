//! Detects stalled HTTP/2 responses, whose client reads the connection but grants the stream no flow-control window.
//!
//! Each response chunk records when its bytes are sent, even after the body has ended. The connection periodically
//! looks for a response with pending bytes and no progress, so idle watches and slow readers are unaffected. A chunk
//! costs a few atomic operations.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};

/// Checks per stall timeout: a stall is detected at most a quarter of the timeout late.
const CHECKS: u32 = 4;

/// The responses of one connection.
#[derive(Default)]
pub(super) struct Responses {
    /// Never held across an await.
    all: Mutex<Vec<Weak<Progress>>>,
}

/// The progress of one response. Lives as long as its body or any of its chunks.
#[derive(Default)]
pub(super) struct Progress {
    /// Bytes passed to the connection and not yet sent.
    waiting: AtomicUsize,
    /// Checks that found pending bytes since the last progress.
    checks: AtomicU32,
}

/// A response chunk that is being sent.
pub(super) struct Chunk {
    bytes: Bytes,
    of: Arc<Progress>,
}

impl Responses {
    /// Registers a response.
    pub(super) fn begin(&self) -> Arc<Progress> {
        let progress = Arc::default();
        let mut all = self.lock();
        // Before the list grows, drop finished responses and reserve room for as many as remain.
        if all.len() == all.capacity() {
            all.retain(|answer| answer.strong_count() > 0);
            let open = all.len();
            all.reserve(open);
        }
        all.push(Arc::downgrade(&progress));
        progress
    }

    /// Returns when a response has made no progress for `limit`.
    pub(super) async fn stalled(&self, limit: Duration) {
        while !self.check() {
            tokio::time::sleep(limit / CHECKS).await;
        }
    }

    /// Whether a response has made no progress in the last [`CHECKS`] checks.
    fn check(&self) -> bool {
        self.lock().iter().filter_map(Weak::upgrade).any(|answer| {
            answer.waiting.load(Ordering::Relaxed) > 0
                && answer.checks.fetch_add(1, Ordering::Relaxed) >= CHECKS
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Progress>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Chunk {
    /// Counts these bytes as pending for the response.
    pub(super) fn new(bytes: Bytes, of: &Arc<Progress>) -> Chunk {
        of.waiting.fetch_add(bytes.len(), Ordering::Relaxed);
        Chunk { bytes, of: Arc::clone(of) }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.of.waiting.fetch_sub(count, Ordering::Relaxed);
        self.of.checks.store(0, Ordering::Relaxed);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.of.waiting.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
