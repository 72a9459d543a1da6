//! Forwards the 1xx responses of an HTTP/1 backend to the client (RFC 9110 §15.2).
//!
//! The backend's connection is read in the client connection's task, so the queue is a task-local value and costs
//! nothing for a request without interim responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};

/// Beyond this many unwritten bytes, further interim responses are dropped.
const QUEUE_BYTES: usize = 64 * 1024;

tokio::task_local! {
    static CLIENT: Option<Arc<Interim>>;
}

/// The interim responses queued for one client.
#[derive(Default)]
pub(crate) struct Interim {
    is_understood: AtomicBool,
    is_pending: AtomicBool,
    queue: Mutex<Vec<u8>>,
}

/// Runs `future` with `client` as the receiver of interim responses.
pub(crate) fn scope<F: Future>(client: Option<Arc<Interim>>, future: F) -> impl Future<Output = F::Output> {
    CLIENT.scope(client, future)
}

/// Queues an interim response for the client of the current task, if there is one.
pub(crate) fn relay(status: StatusCode, headers: &HeaderMap) {
    let Ok(Some(client)) = CLIENT.try_with(Clone::clone) else { return };
    let mut queue = client.queue();
    if client.is_understood.load(Ordering::Relaxed) && queue.len() < QUEUE_BYTES {
        let reason = status.canonical_reason().unwrap_or_default();
        queue.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
        for (name, value) in headers {
            queue.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        queue.extend(b"\r\n");
        client.is_pending.store(true, Ordering::Relaxed);
    }
}

impl Interim {
    fn queue(&self) -> MutexGuard<'_, Vec<u8>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets whether the client of the current request supports interim responses.
    pub(crate) fn set_understood(&self, is_understood: bool) {
        self.is_understood.store(is_understood, Ordering::Relaxed);
    }

    /// Takes the queued bytes.
    pub(crate) fn take(&self) -> Option<Bytes> {
        self.is_pending.load(Ordering::Relaxed).then(|| {
            self.is_pending.store(false, Ordering::Relaxed);
            std::mem::take(&mut *self.queue()).into()
        })
    }

    /// Lets the connection write the queued responses, and drops the rest: nothing may follow the final response.
    pub(crate) async fn finish(&self) {
        if self.is_pending.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
            self.take();
        }
    }
}
