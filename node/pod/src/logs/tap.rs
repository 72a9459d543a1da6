//! Delivers a container's live output to attached clients, before it is split into lines.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::Notify;

use super::{ContainerLog, Stream, lock};

/// Capacity of a listener's queue. A container that writes more has to wait, as it does for the disk.
const WAITING_BYTES: usize = 256 * 1024;

/// One listener. Dropping it unsubscribes.
pub struct Tap {
    log: Arc<ContainerLog>,
    output: Arc<TapQueue>,
}

/// The output that one listener has not read yet.
#[derive(Default)]
pub(super) struct TapQueue {
    waiting: Mutex<Waiting>,
    more: Notify,
}

#[derive(Default)]
struct Waiting {
    pieces: VecDeque<(Stream, Bytes)>,
    bytes: usize,
    ended: bool,
}

impl TapQueue {
    pub(super) fn room(&self) -> usize {
        WAITING_BYTES.saturating_sub(lock(&self.waiting).bytes)
    }

    pub(super) fn enqueue(&self, stream: Stream, bytes: &Bytes) {
        let mut waiting = lock(&self.waiting);
        waiting.bytes += bytes.len();
        waiting.pieces.push_back((stream, bytes.clone()));
        drop(waiting);
        self.more.notify_one();
    }

    pub(super) fn end(&self) {
        lock(&self.waiting).ended = true;
        self.more.notify_one();
    }
}

impl Tap {
    pub(super) fn new(log: Arc<ContainerLog>) -> Self {
        let output = Arc::new(TapQueue::default());
        let mut queue = lock(&log.queue);
        if queue.closed {
            output.end();
        } else {
            queue.listeners.push(output.clone());
        }
        drop(queue);
        Self { log, output }
    }

    /// The next chunk of output; `None` once the container has ended.
    pub async fn next(&mut self) -> Option<(Stream, Bytes)> {
        loop {
            let (piece, ended) = {
                let mut waiting = lock(&self.output.waiting);
                let piece = waiting.pieces.pop_front();
                waiting.bytes -= piece.as_ref().map_or(0, |(_, bytes)| bytes.len());
                (piece, waiting.ended)
            };
            if piece.is_some() {
                // Wake the writers that wait for capacity.
                self.log.changed.notify_waiters();
                return piece;
            }
            if ended {
                return None;
            }
            self.output.more.notified().await;
        }
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        lock(&self.log.queue).listeners.retain(|other| !Arc::ptr_eq(other, &self.output));
        self.log.changed.notify_waiters();
    }
}
