//! Guest scheduling: decides when guest code runs, and on which thread. `docs/guest-scheduling.md` describes the design.
//!
//! - [`epoch`] ends a guest's time slice.
//! - [`account`] measures a container's CPU time and holds its quota and shares.
//! - [`task`] moves long-running guests from Tokio's worker threads to the [`background`] threads.
//! - [`fair_queue`] orders the background threads' work, and [`contention`] that of the worker threads.

mod account;
mod background;
mod clock;
mod contention;
mod epoch;
mod fair_queue;
mod task;
mod token_bucket;

use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock};
use std::task::ready;

use futures::FutureExt as _;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::time::Sleep;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::account::{CpuAccount, NonPreemptible};
use self::background::{Background, is_background_thread};
#[cfg(test)]
pub(crate) use self::clock::thread_cpu_time;
use self::contention::Contention;
use self::epoch::Ticker;
pub(crate) use self::task::{GuestKind, GuestTask, RequestCounter};

/// How guests share the node's threads. Preemption and CPU limits apply in both modes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scheduling {
    /// Long-running guests move to background threads, and busy containers yield to quiet ones.
    #[default]
    Fair,
    /// Every guest runs on the worker threads, in arrival order. CPU requests have no effect.
    Off,
}

/// The scheduler of one runtime.
pub(crate) struct Scheduler {
    mode: Scheduling,
    ticker: Ticker,
    workers: Handle,
    background: Background,
    contention: Contention,
    background_moves: Counter,
    throttled_seconds: Counter<f64, AtomicU64>,
}

impl Scheduler {
    /// Starts the epoch thread, which calls `increment_epoch`. The current Tokio runtime provides the worker threads.
    pub(crate) fn start(
        mode: Scheduling,
        increment_epoch: impl FnMut() + Send + 'static,
    ) -> std::io::Result<Self> {
        Ok(Self {
            mode,
            ticker: Ticker::start(increment_epoch)?,
            workers: Handle::current(),
            background: Background::new(Handle::current()),
            contention: Contention::new(),
            background_moves: Counter::default(),
            throttled_seconds: Counter::default(),
        })
    }

    /// Stops preempting guests, as if the epoch thread were never scheduled.
    #[cfg(test)]
    pub(crate) fn stop_epochs(&self) {
        self.ticker.stop_and_wait();
    }

    /// Waits until a request to this container may start. Cancel-safe.
    pub(crate) async fn admit(&self, account: &CpuAccount) {
        // A request made from a background thread has already been through that fair queue.
        if self.mode == Scheduling::Fair && !is_background_thread() {
            self.contention.admit(&account.load).await;
        }
    }

    /// Runs guest code, pausing it while its container is over its CPU quota. Must be part of a [`GuestTask`], which does the
    /// accounting. Whatever cancels the guest belongs outside of this future, so that throttling does not delay it.
    pub(crate) async fn throttled<F: Future>(&self, account: &CpuAccount, guest: F) -> F::Output {
        let mut guest = pin!(guest);
        let mut pause: Option<Pin<Box<Sleep>>> = None;
        let poll = std::future::poll_fn(|cx| {
            loop {
                if let Some(pause) = &mut pause {
                    ready!(pause.as_mut().poll(cx));
                }
                let Some(delay) = account.throttle() else { break };
                self.throttled_seconds.inc_by(delay.as_secs_f64());
                pause = Some(Box::pin(tokio::time::sleep(delay)));
            }
            pause = None;
            self.ticker.guest_runs();
            guest.as_mut().poll(cx)
        });
        poll.await
    }

    /// Spawns host work for the guest that is running, such as an outgoing request, on the kind of thread that the guest is on.
    /// Dropping the returned future cancels it. Gives `None` if it panicked or the node is shutting down.
    pub(crate) fn spawn<T: Send + 'static, W: Future<Output = T> + Send + 'static>(
        &self,
        account: &Arc<CpuAccount>,
        work: W,
    ) -> impl Future<Output = Option<T>> + Send + use<T, W> {
        if is_background_thread() {
            let task = self.background.spawn(account.clone(), None, work);
            AssertUnwindSafe(task).catch_unwind().map(Result::ok).left_future()
        } else {
            AbortOnDropHandle::new(self.workers.spawn(work)).map(Result::ok).right_future()
        }
    }

    /// Drops `value` on a background thread: freeing a large instance can take milliseconds.
    pub(crate) fn drop_in_background(&self, account: &Arc<CpuAccount>, value: impl Send + 'static) {
        self.background.spawn(account.clone(), None, async move { drop(value) }).detach();
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        let help = "Times a guest moved to a background thread or started on one";
        registry.register("isopod_runtime_background_moves", help, self.background_moves.clone());
        let help = "Guests and outgoing requests waiting for a background thread";
        registry.register("isopod_runtime_background_queue_length", help, self.background.queue_length());
        let help = "Time that guests were paused by their container's CPU limit";
        registry.register("isopod_runtime_throttled_seconds", help, self.throttled_seconds.clone());
        let help = "Times a busy container yielded a worker thread to other containers";
        registry.register("isopod_runtime_contention_yields", help, self.contention.yields.clone());
    }
}

/// The number of worker threads, and of threads in each background pool.
fn cores() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    *CORES
}
