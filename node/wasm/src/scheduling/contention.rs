//! Fair queuing on the worker threads, for floods of short requests.
//!
//! Tokio runs ready tasks in order, so a request would wait behind every request of a flooded container. While a quiet container is
//! in use, the requests of a busy one therefore wait in its own queue, and yield to the event loop after each [`QUANTUM`].

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use isopod_retry::nanos;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::cores;
use super::token_bucket::TokenBucket;

/// A container is busy while it uses more of each worker thread than this, in millicores. Otherwise it is quiet.
const BUSY_MILLICORES: u64 = 100;
/// The time over which that is averaged.
const WINDOW: Duration = Duration::from_millis(20);
/// The CPU time that a busy container may use between two yields.
const QUANTUM: Duration = Duration::from_micros(100);
/// How long a quiet container counts as in use after a request.
const IN_USE: Duration = Duration::from_secs(1);

/// One container's load on the worker threads.
pub(super) struct Load {
    created: Instant,
    usage: TokenBucket,
    queue: Semaphore,
    since_yield_ns: AtomicU64,
    /// The value that this container last wrote to [`Contention::in_use_until_ns`].
    in_use_until_ns: AtomicU64,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            created: Instant::now(),
            usage: TokenBucket::new(BUSY_MILLICORES * cores() as u64, WINDOW),
            queue: Semaphore::new(cores()),
            since_yield_ns: AtomicU64::new(0),
            in_use_until_ns: AtomicU64::new(0),
        }
    }
}

impl Load {
    /// Records a time slice on a worker thread.
    pub(super) fn charge(&self, slice: Duration) {
        let now = self.created.elapsed();
        self.usage.charge(now, slice);
        self.usage.forgive_after(now + WINDOW);
        self.since_yield_ns.fetch_add(nanos(slice), Relaxed);
    }
}

/// Tracks whether a quiet container is in use. Updates may race; at worst a few requests skip or join a queue.
pub(super) struct Contention {
    created: Instant,
    in_use_until_ns: AtomicU64,
    pub(super) yields: Counter,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self { created: Instant::now(), in_use_until_ns: AtomicU64::new(0), yields: Counter::default() }
    }

    /// Waits until a request to the container of `load` may start. Cancel-safe.
    pub(super) async fn admit(&self, load: &Load) {
        if self.must_queue(load) {
            // The semaphore is never closed.
            let _permit = load.queue.acquire().await;
            if load.since_yield_ns.load(Relaxed) >= nanos(QUANTUM) {
                self.yields.inc();
                // Tokio resumes this task after the thread has run all others and polled the sockets.
                tokio::task::yield_now().await;
                load.since_yield_ns.store(0, Relaxed);
            }
        }
    }

    fn must_queue(&self, load: &Load) -> bool {
        let now = self.created.elapsed();
        if load.usage.debt(load.created.elapsed()).is_none() {
            load.in_use_until_ns.store(nanos(now + IN_USE), Relaxed);
            self.in_use_until_ns.store(nanos(now + IN_USE), Relaxed);
            return false;
        }
        // Every flood starts as a quiet container, and must not yield to itself.
        self.in_use_until_ns.load(Relaxed) > nanos(now).max(load.in_use_until_ns.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_container_queues_only_while_a_quiet_one_is_in_use() {
        let (contention, busy, quiet) = (Contention::new(), Load::default(), Load::default());
        let queues_after = async |time, used| {
            tokio::time::advance(time).await;
            busy.charge(used);
            contention.must_queue(&busy)
        };
        assert!(!queues_after(WINDOW, QUANTUM).await);
        assert!(!queues_after(WINDOW, 100 * IN_USE).await, "it is alone");
        assert!(!contention.must_queue(&quiet));
        assert!(queues_after(IN_USE / 2, 100 * IN_USE).await);
        assert!(!queues_after(IN_USE / 2, 100 * IN_USE).await, "the quiet one has gone");
        assert!(!contention.must_queue(&quiet));
        assert!(!queues_after(2 * WINDOW, QUANTUM).await, "it is no longer busy");
    }
}
