//! The rule that places a guest on a worker thread or a background thread.
//!
//! A request is long once it has used [`LONG_REQUEST`] of CPU time. A guest runs in the background while its request is long, or
//! while its container spends most of its CPU time on long requests. Otherwise it runs in the task that awaits it, which costs no
//! thread switch.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_task::Task;
use futures::future::BoxFuture;
use isopod_retry::nanos;

use super::account::CpuAccount;
use super::background::is_background_thread;
use super::clock::measure;
use super::epoch::TIME_SLICE;
use super::{Scheduler, Scheduling};

/// Long enough that the thread switches add little to such a request, and short enough for others to wait behind one.
const LONG_REQUEST: Duration = Duration::from_micros(500);
/// A container is compute-bound when its recent long requests outweigh its short ones by this much.
const COMPUTE_BOUND: Duration = TIME_SLICE.saturating_mul(2);

/// The CPU time of a container's recent long requests minus that of its short ones, from 0 to twice [`COMPUTE_BOUND`].
#[derive(Default)]
pub(super) struct History(AtomicU64);

impl History {
    /// One request counts for at most a time slice, so that an outlier changes nothing.
    fn record(&self, used: Duration) {
        let weight = nanos(used.min(TIME_SLICE));
        // Fails if there is nothing to change.
        let _ = self.0.fetch_update(Relaxed, Relaxed, |balance| match used >= LONG_REQUEST {
            true => Some((balance + weight).min(2 * nanos(COMPUTE_BOUND))),
            false => (balance > 0).then(|| balance.saturating_sub(weight)),
        });
    }

    fn is_compute_bound(&self) -> bool {
        self.0.load(Relaxed) >= nanos(COMPUTE_BOUND)
    }
}

/// What counts as one request of a guest.
pub(crate) enum GuestKind {
    /// An instance that handles one request, from this caller.
    Request(IpAddr),
    /// An instance that handles many requests, and reports the start of each.
    Reused(RequestCounter),
    /// A command. Each time slice counts as a request.
    Command,
}

/// Counts the requests that a reused instance has started in its current time slice.
#[derive(Clone, Default)]
pub(crate) struct RequestCounter(Arc<AtomicU32>);

impl RequestCounter {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// The state of the rule for one guest.
struct Usage {
    account: Arc<CpuAccount>,
    kind: GuestKind,
    /// The CPU time of the current request.
    used: Duration,
}

impl Usage {
    fn record(&mut self, slice: Duration) {
        let started = match &self.kind {
            GuestKind::Request(_) => 0,
            GuestKind::Reused(counter) => counter.0.swap(0, Relaxed),
            GuestKind::Command => 1,
        };
        if started > 0 {
            self.end_request();
        }
        let was_long = self.is_long();
        self.used += slice / started.max(1);
        // Recorded now because the request may never end, and hundreds like it may be about to start.
        if self.is_long() && !was_long {
            self.account.history.record(self.used);
        }
    }

    fn end_request(&mut self) {
        if !self.is_long() {
            self.account.history.record(self.used);
        }
        self.used = Duration::ZERO;
    }

    fn is_long(&self) -> bool {
        self.used >= LONG_REQUEST
    }

    fn belongs_in_background(&self) -> bool {
        self.is_long() || self.account.history.is_compute_bound() || self.account.is_non_preemptible()
    }
}

/// The guest's state, which moves between threads.
struct Work<T> {
    future: BoxFuture<'static, T>,
    usage: Usage,
}

impl<T> Work<T> {
    fn run_slice(&mut self, cx: &mut Context<'_>) -> Poll<T> {
        let (polled, slice) = measure(|| self.future.as_mut().poll(cx));
        self.usage.account.charge(slice);
        if !is_background_thread() {
            self.usage.account.load.charge(slice);
        }
        self.usage.record(slice);
        if polled.is_ready() {
            self.usage.end_request();
        }
        polled
    }

    /// Runs until the guest finishes, or returns it once it does not belong in the background.
    async fn run_in_background(mut self) -> Result<T, Self> {
        let output = std::future::poll_fn(|cx| match self.run_slice(cx) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if self.usage.belongs_in_background() => Poll::Pending,
            Poll::Pending => Poll::Ready(None),
        });
        output.await.ok_or(self)
    }
}

/// A guest under the scheduler's control. Dropping it cancels the guest.
pub(crate) struct GuestTask<T> {
    state: State<T>,
    has_moved: bool,
}

enum State<T> {
    Inline(Work<T>),
    Background(Task<Result<T, Work<T>>>),
    Done,
}

impl<T: Send + 'static> GuestTask<T> {
    /// All CPU time of `future` is charged to `account`.
    pub(crate) fn new(
        account: Arc<CpuAccount>,
        kind: GuestKind,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let usage = Usage { account, kind, used: Duration::ZERO };
        Self { state: State::Inline(Work { future: Box::pin(future), usage }), has_moved: false }
    }

    /// Stays pending after it has returned the output.
    pub(crate) fn poll(&mut self, scheduler: &Scheduler, cx: &mut Context<'_>) -> Poll<T> {
        let must_move =
            |work: &Work<T>| scheduler.mode == Scheduling::Fair && work.usage.belongs_in_background();
        loop {
            let output = match &mut self.state {
                State::Done => return Poll::Pending,
                State::Inline(work) if must_move(work) => {
                    self.move_to_background(scheduler);
                    continue;
                }
                State::Inline(work) => match work.run_slice(cx) {
                    Poll::Ready(output) => output,
                    Poll::Pending if must_move(work) => {
                        self.move_to_background(scheduler);
                        continue;
                    }
                    Poll::Pending => return Poll::Pending,
                },
                State::Background(task) => match ready!(Pin::new(task).poll(cx)) {
                    Ok(output) => output,
                    Err(work) => {
                        self.state = State::Inline(work);
                        continue;
                    }
                },
            };
            self.state = State::Done;
            return Poll::Ready(output);
        }
    }

    fn move_to_background(&mut self, scheduler: &Scheduler) {
        let State::Inline(work) = std::mem::replace(&mut self.state, State::Done) else { return };
        let caller = if let GuestKind::Request(caller) = work.usage.kind { Some(caller) } else { None };
        let account = work.usage.account.clone();
        self.state = State::Background(scheduler.background.spawn(account, caller, work.run_in_background()));
        self.has_moved = true;
        scheduler.background_moves.inc();
    }

    /// Whether it has ever run in the background.
    pub(crate) fn has_moved(&self) -> bool {
        self.has_moved
    }

    pub(crate) async fn run(mut self, scheduler: &Scheduler) -> T {
        std::future::poll_fn(|cx| self.poll(scheduler, cx)).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::thread_cpu_time;
    use super::*;

    const US: Duration = Duration::from_micros(1);
    const CALLER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn guest(account: &Arc<CpuAccount>, kind: GuestKind) -> Usage {
        Usage { account: account.clone(), kind, used: Duration::ZERO }
    }

    /// Runs a request of these time slices. Returns whether it started in the background, and whether it ended there.
    fn request(account: &Arc<CpuAccount>, slices: &[u32]) -> (bool, bool) {
        let mut usage = guest(account, GuestKind::Request(CALLER));
        let started = usage.belongs_in_background();
        slices.iter().for_each(|slice| usage.record(*slice * US));
        let ended = usage.belongs_in_background();
        usage.end_request();
        (started, ended)
    }

    #[test]
    fn a_request_moves_by_its_total_cpu_time_however_often_it_yields() {
        for (slices, moves) in [(&[499][..], false), (&[500], true), (&[20; 24], false), (&[20; 25], true)] {
            assert_eq!(request(&Arc::default(), slices), (false, moves), "{slices:?}");
        }
    }

    #[test]
    fn requests_start_in_the_background_while_most_cpu_time_goes_to_long_ones() {
        let account = Arc::default();
        for _ in 0..10 {
            assert!(!request(&account, &[1_000_000]).0, "an outlier");
            assert!((0..50).all(|_| request(&account, &[50]) == (false, false)));
        }
        let starts_inline = |slice| (0..200).filter(|_| !request(&account, &[slice]).0).count();
        assert_eq!(starts_inline(2000), 2);
        assert_eq!(starts_inline(100), 200 - 41);
    }

    #[test]
    fn a_reused_instance_is_judged_per_request() {
        let counter = RequestCounter::default();
        let mut usage = guest(&Arc::default(), GuestKind::Reused(counter.clone()));
        for (started, slice, moves) in [(1, 400, false), (10, 2000, false), (0, 400, true), (1, 50, false)] {
            (0..started).for_each(|_| counter.increment());
            usage.record(slice * US);
            assert_eq!(usage.belongs_in_background(), moves, "{started} in {slice} µs");
        }
    }

    #[test]
    fn a_command_is_judged_per_time_slice() {
        let mut usage = guest(&Arc::default(), GuestKind::Command);
        let mut ends_in_background = |slices: &[u32]| {
            slices.repeat(100).iter().for_each(|slice| usage.record(*slice * US));
            usage.belongs_in_background()
        };
        assert!(!ends_in_background(&[100]));
        assert!(ends_in_background(&[1500, 1, 1, 1]), "yielding in between does not help");
        assert!(!ends_in_background(&[100]));
    }

    #[tokio::test]
    async fn a_guest_moves_to_the_background_and_back_unless_scheduling_is_off() {
        for (mode, expected) in [(Scheduling::Fair, [false, true, false]), (Scheduling::Off, [false; 3])] {
            let scheduler = Scheduler::start(mode, || ()).unwrap();
            let guest = async {
                let (first, start) = (is_background_thread(), thread_cpu_time());
                while thread_cpu_time() < start + 2 * LONG_REQUEST {}
                tokio::task::yield_now().await;
                let second = is_background_thread();
                while is_background_thread() {
                    tokio::task::yield_now().await;
                }
                [first, second, is_background_thread()]
            };
            let places = GuestTask::new(Arc::default(), GuestKind::Command, guest).run(&scheduler).await;
            assert_eq!(places, expected);
            assert_eq!(scheduler.background_moves.get() > 0, mode == Scheduling::Fair);
        }
    }
}
