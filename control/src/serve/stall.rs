//! Detects stalled HTTP/2 responses, whose client reads the connection but grants the stream no flow-control window.
//!
//! Each response chunk records when its bytes are sent, even after the body has ended. The connection periodically
//! looks for a response with pending bytes and no progress, so idle watches and slow readers are unaffected. A chunk
//! costs a few atomic operations.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};

/// Looks within the time that an answer may stand still: it is found at most a quarter of that time late.
const LOOKS: u32 = 4;

/// The answers of one connection.
#[derive(Default)]
pub(super) struct Responses {
    /// Never held while anything waits.
    all: Mutex<Vec<Weak<Progress>>>,
}

/// How one answer gets on. Lives as long as its body or a chunk of it.
#[derive(Default)]
pub(super) struct Progress {
    /// Bytes that were handed on and have not left.
    waiting: AtomicUsize,
    /// Looks that found bytes waiting since it last moved.
    looks: AtomicU32,
}

/// A part of an answer on its way out.
pub(super) struct Chunk {
    bytes: Bytes,
    of: Arc<Progress>,
}

impl Responses {
    /// One more answer.
    pub(super) fn begin(&self) -> Arc<Progress> {
        let progress = Arc::default();
        let mut all = self.lock();
        // Those that have ended go before the list grows, and leave room for as many as stay.
        if all.len() == all.capacity() {
            all.retain(|answer| answer.strong_count() > 0);
            let open = all.len();
            all.reserve(open);
        }
        all.push(Arc::downgrade(&progress));
        progress
    }

    /// Returns when an answer has stood still for `limit`.
    pub(super) async fn stalled(&self, limit: Duration) {
        while !self.look() {
            tokio::time::sleep(limit / LOOKS).await;
        }
    }

    /// Whether an answer has not moved since [`LOOKS`] looks ago.
    fn look(&self) -> bool {
        self.lock().iter().filter_map(Weak::upgrade).any(|answer| {
            answer.waiting.load(Ordering::Relaxed) > 0
                && answer.looks.fetch_add(1, Ordering::Relaxed) >= LOOKS
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Progress>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Chunk {
    /// These bytes of that answer wait from now on.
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
        self.of.looks.store(0, Ordering::Relaxed);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.of.waiting.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
