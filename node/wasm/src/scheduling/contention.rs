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
    use std::io::Write as _;
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use tokio::io::AsyncReadExt as _;
    use tokio::task::{JoinSet, yield_now};

    use super::super::{CpuAccount, GuestKind, GuestTask, Scheduler, Scheduling, thread_cpu_time};
    use super::*;

    /// Sends requests that use one [`QUANTUM`] each. The cost of a real guest's request depends on the build and the machine.
    async fn flood(scheduler: Arc<Scheduler>, account: Arc<CpuAccount>, served: Arc<AtomicU64>) {
        loop {
            scheduler.admit(&account).await;
            let guest = async {
                let start = thread_cpu_time();
                while thread_cpu_time() < start + QUANTUM {}
            };
            let kind = GuestKind::Request(Ipv4Addr::LOCALHOST.into());
            GuestTask::new(account.clone(), kind, guest).run(&scheduler).await;
            served.fetch_add(1, Relaxed);
            // As a connection does, which waits for its next request.
            yield_now().await;
        }
    }

    /// The median number of a flood's requests that are served between a quiet request's arrival on a socket and its admission.
    async fn served_before_a_quiet_request(mode: Scheduling) -> u64 {
        let scheduler = Arc::new(Scheduler::start(mode, || ()).unwrap());
        let (busy, quiet, served) = (Arc::default(), CpuAccount::default(), Arc::default());
        let _clients: JoinSet<()> =
            (0..256).map(|_| flood(scheduler.clone(), Arc::clone(&busy), Arc::clone(&served))).collect();
        // The clock is paused, so the flood becomes busy and stays busy whatever share of a core this thread gets.
        while served.load(Relaxed) < 100 * cores() as u64 {
            yield_now().await;
        }
        tokio::time::advance(WINDOW / 10).await;
        let (mut client, server) = std::os::unix::net::UnixStream::pair().unwrap();
        server.set_nonblocking(true).unwrap();
        let mut server = tokio::net::UnixStream::from_std(server).unwrap();
        let mut overtaken = Vec::new();
        for _ in 0..21 {
            let before = served.load(Relaxed);
            client.write_all(b"?").unwrap();
            // A short read, so that the next one waits for the event loop again.
            assert_eq!(server.read(&mut [0; 2]).await.unwrap(), 1);
            scheduler.admit(&quiet).await;
            overtaken.push(served.load(Relaxed) - before);
        }
        overtaken.sort_unstable();
        overtaken[10]
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_container_does_not_wait_behind_a_flood_of_short_requests() {
        // In a task, because the runtime polls the test's own future ahead of the queued tasks.
        let overtaken = async |mode| tokio::spawn(served_before_a_quiet_request(mode)).await.unwrap();
        let (fair, off) = (overtaken(Scheduling::Fair).await, overtaken(Scheduling::Off).await);
        assert!(fair <= 4 * cores() as u64 && off > 50, "{fair} with fair queuing, {off} without");
    }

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
