//! Requests that are all quick, and so many that they fill the threads which serve.
//!
//! No turn of their guests is long, yet a request to a neighbour would wait behind all that are in line. A container that has so many
//! is *busy*. Once one that is not has been asked beside it, its requests wait at a gate of their own, where they let their
//! thread look for other work again and again. The background would keep neighbours from waiting, too, but the way there and back
//! takes longer than such a request (`docs/decisions/0012-a-gate-for-floods.md`).

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::background::cores;
use super::cpu::{Allowance, QUICK, Stopwatch, ns};

/// Thousandths of each core beyond which a container is busy.
const BUSY_MILLIS: u64 = 250;
/// It may have at once what that grants in so long. Neighbours wait for it at the beginning of a flood.
const BURST: Duration = Duration::from_millis(4);
/// What a request takes beside its guest, about: most of it, where instances are reused.
const REQUEST: Duration = Duration::from_micros(15);
/// After so much work of a container that is in the way, a thread looks for other work. That takes about as long as a [`REQUEST`].
const LOOK_AFTER: Duration = Duration::from_micros(60);
/// For so long after a request to a container that is not busy, another one is expected.
const EXPECTED: Duration = Duration::from_secs(1);

/// What one container has taken of the threads that serve lately.
pub(super) struct Load {
    allowance: Allowance,
    gate: Semaphore,
    /// Its work since a request last gave way at the gate.
    unbroken_ns: AtomicU64,
}

impl Default for Load {
    fn default() -> Self {
        let allowance = Allowance::new(BUSY_MILLIS * cores() as u64).saved_for(BURST);
        Self { allowance, gate: Semaphore::new(cores()), unbroken_ns: AtomicU64::new(0) }
    }
}

impl Load {
    /// Counts a turn of a guest there. One that seems long may be the machine's fault, and one that is has its own rules.
    pub(super) fn add(&self, turn: Duration) {
        let turn = turn.min(QUICK);
        self.allowance.owe(turn);
        self.unbroken_ns.fetch_add(ns(turn), Ordering::Relaxed);
    }

    /// Tells it from those of other containers.
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

/// The last container that was asked while it was not busy, and until when it is expected back. These are not written at once: at
/// worst a few requests take the wrong way.
pub(super) struct Contention {
    opened: Instant,
    quiet: AtomicUsize,
    until_ns: AtomicU64,
    /// The same of the one before it: every container is quiet when it begins a flood.
    other_until_ns: AtomicU64,
}

impl Contention {
    pub(super) fn new() -> Self {
        let [until_ns, other_until_ns] = [0; 2].map(AtomicU64::new);
        Self { opened: Instant::now(), quiet: AtomicUsize::new(0), until_ns, other_until_ns }
    }

    /// Counts a request to the container of `load`, and waits until it may begin. Cancel-safe.
    pub(super) async fn pass(&self, load: &Load) {
        // What is asked in the background is in no line here, and might keep the gate for as long as it waits for its turn.
        if Stopwatch::does_this_thread_yield() {
            return;
        }
        if self.is_in_the_way(load, self.opened.elapsed()) {
            // It is never closed.
            let _passing = load.gate.acquire().await;
            if load.unbroken_ns.load(Ordering::Relaxed) >= ns(LOOK_AFTER) {
                // Tokio goes on with it when this thread has nothing else to do, and has looked at the sockets.
                tokio::task::yield_now().await;
                load.unbroken_ns.store(0, Ordering::Relaxed);
            }
        }
        load.add(REQUEST);
    }

    fn is_in_the_way(&self, load: &Load, now: Duration) -> bool {
        let is_last = self.quiet.load(Ordering::Relaxed) == load.id();
        if load.allowance.is_spent() {
            let until_ns = if is_last { &self.other_until_ns } else { &self.until_ns };
            return ns(now) < until_ns.load(Ordering::Relaxed);
        }
        let before_ns = self.until_ns.swap(ns(now + EXPECTED), Ordering::Relaxed);
        if !is_last {
            self.quiet.store(load.id(), Ordering::Relaxed);
            self.other_until_ns.store(before_ns, Ordering::Relaxed);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use tokio::io::AsyncReadExt as _;
    use tokio::task::JoinSet;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_busy_container_is_in_the_way_while_a_quiet_one_is_expected() {
        let (contention, now) = (Contention::new(), Duration::from_secs(10));
        let [one, other] = [(); 2].map(|()| Load::default());
        assert!(!contention.is_in_the_way(&one, now));
        one.allowance.take(HOUR);
        assert!(!contention.is_in_the_way(&one, now), "it has the node to itself");
        assert!(!contention.is_in_the_way(&other, now));
        assert!(contention.is_in_the_way(&one, now + EXPECTED / 2));
        other.allowance.take(HOUR);
        assert!(contention.is_in_the_way(&other, now + EXPECTED / 2), "the one was quiet just before it");
        assert!([&one, &other].iter().all(|busy| !contention.is_in_the_way(busy, now + EXPECTED)));
    }

    /// How many of a flood's requests are answered from when a neighbour's comes over a socket until it is read.
    async fn answered_before_the_neighbour(contention: Contention) -> usize {
        let load = Arc::new(Load { gate: Semaphore::new(1), ..Load::default() });
        load.allowance.take(HOUR);
        let (mut client, server) = std::os::unix::net::UnixStream::pair().unwrap();
        server.set_nonblocking(true).unwrap();
        let mut server = tokio::net::UnixStream::from_std(server).unwrap();
        let (contention, answered) = (Arc::new(contention), Arc::new(AtomicUsize::new(0)));
        let seen = answered.clone();
        let read = async move { server.read_u8().await.map(|_| seen.load(Ordering::Relaxed)) };
        let neighbour = tokio::spawn(read);
        let mut flood = JoinSet::new();
        for _ in 0..200 {
            let (contention, load, answered) = (contention.clone(), load.clone(), answered.clone());
            flood.spawn(async move {
                contention.pass(&load).await;
                load.add(LOOK_AFTER);
                answered.fetch_add(1, Ordering::Relaxed);
            });
        }
        client.write_all(b"?").unwrap();
        flood.join_all().await;
        neighbour.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_neighbour_does_not_wait_behind_a_flood_of_quick_requests() {
        assert!(answered_before_the_neighbour(Contention::new()).await > 20, "nobody expects it");
        let (contention, quiet) = (Contention::new(), Load::default());
        assert!(!contention.is_in_the_way(&quiet, HOUR));
        let answered = answered_before_the_neighbour(contention).await;
        assert!(answered <= 3, "{answered}");
    }
}
