//! Low-priority threads for long-running guests, started on demand.
//!
//! There are two pools of one thread per core. The second takes the non-preemptible containers, whose time slices may last
//! seconds, so that they cannot block the first.

use std::cell::Cell;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

use async_task::{Builder, Runnable, ScheduleInfo, Task, WithInfo};
use isopod_retry::nanos;
use prometheus_client::metrics::gauge::Gauge;
use tokio::runtime::Handle;

use super::account::CpuAccount;
use super::clock::measure;
use super::cores;
use super::fair_queue::{self, FairQueue, Flow};

/// Added to the process's nice value. A background thread gets about a quarter of a core that another thread also wants.
const NICE: i32 = 5;
/// Since Linux 6.12, a waking thread preempts one that asked the kernel for a longer slice than its own.
const KERNEL_SLICE: Duration = Duration::from_millis(20);

thread_local! {
    /// The pool that this thread belongs to.
    static POOL: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(super) fn is_background_thread() -> bool {
    POOL.get().is_some()
}

/// The threads exit after this is dropped.
pub(super) struct Background([Arc<Pool>; 2]);

struct Pool {
    index: usize,
    state: Mutex<State>,
    has_work: Condvar,
    queue_length: Gauge,
    /// Drives the timers and sockets of background tasks.
    runtime: Handle,
}

struct State {
    queue: FairQueue<Runnable>,
    threads: usize,
    is_stopped: bool,
}

impl Background {
    pub(super) fn new(runtime: Handle) -> Self {
        let queue_length = Gauge::default();
        Self([0, 1].map(|index| {
            let state = Mutex::new(State { queue: FairQueue::new(index), threads: 0, is_stopped: false });
            let (queue_length, runtime) = (queue_length.clone(), runtime.clone());
            Arc::new(Pool { index, state, has_work: Condvar::new(), queue_length, runtime })
        }))
    }

    pub(super) fn queue_length(&self) -> Gauge {
        self.0[0].queue_length.clone()
    }

    /// Runs `future` within the shares of `account`. Dropping the task cancels it; a panic propagates to the awaiting
    /// task.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        account: Arc<CpuAccount>,
        caller: Option<IpAddr>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (pools, is_new, payer) = (self.0.clone(), AtomicBool::new(true), account.clone());
        let schedule = move |runnable, info: ScheduleInfo| {
            let pool = &pools[usize::from(account.is_non_preemptible())];
            pool.push(&account, Flow { caller, is_new: is_new.swap(false, Relaxed) }, runnable);
            // A task that yields is queued by the thread that ran it, which looks for work next.
            if !(info.woken_while_running && POOL.get() == Some(pool.index)) {
                pool.has_work.notify_one();
            }
        };
        let charged = async move {
            let mut future = pin!(future);
            let poll = std::future::poll_fn(|cx| {
                let (polled, slice) = measure(|| future.as_mut().poll(cx));
                fair_queue::charge(&payer, POOL.get().unwrap_or(0), slice);
                polled
            });
            poll.await
        };
        let (runnable, task) = Builder::new().propagate_panic(true).spawn(|()| charged, WithInfo(schedule));
        runnable.schedule();
        task
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        for pool in &self.0 {
            pool.state().is_stopped = true;
            pool.has_work.notify_all();
        }
    }
}

impl Pool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(self: &Arc<Self>, account: &Arc<CpuAccount>, flow: Flow, runnable: Runnable) {
        let mut state = self.state();
        state.queue.push(account, flow, runnable);
        self.queue_length.inc();
        if state.threads < cores() {
            let pool = self.clone();
            match thread::Builder::new().name("isopod-guests".into()).spawn(move || pool.run()) {
                Ok(_) => state.threads += 1,
                Err(error) => tracing::error!(%error, "failed to start a background thread for guests"),
            }
        }
    }

    fn run(&self) {
        let _runtime = self.runtime.enter();
        POOL.set(Some(self.index));
        if let Err(error) = lower_priority() {
            tracing::debug!(%error, "failed to lower the priority of a background thread");
        }
        while let Some(runnable) = self.next() {
            self.queue_length.dec();
            runnable.run();
        }
    }

    fn next(&self) -> Option<Runnable> {
        let mut state = self.state();
        loop {
            let next = state.queue.pop();
            if next.is_some() || state.is_stopped {
                return next;
            }
            state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// With `SCHED_BATCH`, this thread does not preempt the worker thread that wakes it.
#[expect(unsafe_code, reason = "no library wraps sched_setattr")]
fn lower_priority() -> io::Result<()> {
    // Use the main thread's nice value, since the thread that started this one may be a background thread.
    let nice = rustix::process::getpriority_process(Some(rustix::process::getpid()))?;
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: libc::SCHED_BATCH as u32,
        sched_flags: 0,
        sched_nice: nice + NICE,
        sched_priority: 0,
        sched_runtime: nanos(KERNEL_SLICE),
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `size` bytes of the structure and keeps no pointer to it. Thread 0 is the caller.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NonPreemptible, Scheduler, Scheduling};
    use super::*;

    #[tokio::test]
    async fn non_preemptible_containers_do_not_block_others() {
        let (background, copying) = (Background::new(Handle::current()), Arc::<CpuAccount>::default());
        let _marked = NonPreemptible::new(copying.clone());
        // Each blocks its thread until its sender is dropped.
        let copy = |_| {
            let (sender, receiver) = std::sync::mpsc::channel::<()>();
            (sender, background.spawn(copying.clone(), None, async move { receiver.recv() }))
        };
        let (senders, copies): (Vec<_>, Vec<_>) = (0..cores() + 3).map(copy).unzip();
        let nice = || rustix::process::getpriority_process(None).unwrap();
        assert_eq!(
            background.spawn(Arc::default(), None, async move { nice() }).await,
            (nice() + NICE).min(19)
        );
        assert!(background.queue_length().get() >= 3);
        drop(senders);
        futures::future::join_all(copies).await;
        assert_eq!(background.queue_length().get(), 0);
    }

    #[tokio::test]
    async fn work_for_a_guest_runs_on_the_same_kind_of_thread() {
        let scheduler = Arc::new(Scheduler::start(Scheduling::Fair, || ()).unwrap());
        let own = scheduler.clone();
        let guest = move || async move {
            assert_eq!(own.spawn(&Arc::default(), async { panic!("a bug in the host") }).await, None::<()>);
            own.spawn(&Arc::default(), async { is_background_thread() }).await
        };
        assert_eq!(guest.clone()().await, Some(false));
        assert_eq!(scheduler.background.spawn(Arc::default(), None, guest()).await, Some(true));
    }
}
