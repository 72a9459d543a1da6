//! Guests that compute for long, on threads of their own.
//!
//! Whoever receives a request runs its guest: nothing is quicker while guests take microseconds. One that goes on for
//! milliseconds would keep everybody else waiting, so after a few such turns it goes on here, and comes back when its
//! container takes them no more; the guests of a container that always takes long begin here. These threads have a lower
//! priority, so that whoever answers quickly is not slowed. Among each other, containers share them by what they request,
//! as the kernel's control groups do it (`cpu.shares`). What guests start while they are here, as a request to another pod,
//! has a runtime of its own: one guest may start thousands of tasks at a time, and whoever answers quickly would wait behind
//! them.
//!
//! A turn of an unwieldy container may take seconds. While all threads are held up in their turns, a *stand-in* gives those of the other
//! containers.

mod guided;
mod lookout;
mod pace;
mod priority;
mod turns;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use async_task::{Builder, Task};
use futures::FutureExt as _;
use tokio::runtime::{self, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::guided::Guided;
use self::guided::{Away, Stay, Work};
use self::lookout::Lookout;
use self::pace::Pace;
pub(super) use self::pace::Tally;
use self::priority::{Waking, delay, yield_to_others};
use self::turns::{Payer, Turn, Turns};
use super::cpu::{Allowance, Stopwatch};
use super::meter::{Counted, Meter};

/// Calls of one container that are looked after by the threads that serve; more are a storm, and wait here.
const CALLS: usize = 64;
/// The same of calls that are sent from here, where a guest does not keep those threads from beginning with them at once.
const CALLS_FROM_HERE: usize = 4;
/// The same if its guests send from here more often than this, beyond a first hundred. Those threads go first, so they may answer
/// as fast as it sends: then there are never many at a time, and yet they do nothing else.
const CALL_EVERY: Duration = Duration::from_millis(1);
/// Thousandths of each core that the threads which serve spend on lone requests to containers that compute.
const LONE_MILLIS: u64 = 250;
/// What the threads' priority is lower by, as `nice` has it: a tenth of the time if somebody else wants all of it.
const NICE: i32 = 10;
/// What the kernel is asked to let these threads do in one go. Threads with less, as all others have it, need not wait for
/// the end of that when they wake up.
const SLICE: Duration = Duration::from_millis(20);
/// The same for the thread of their tasks, just above what others have: nobody relieves it while the machine is pressed, and
/// then it waits the longer the more it asks for. Also for the stand-in, which has to interrupt threads that are held up.
const SHORT_SLICE: Duration = Duration::from_millis(4);
/// A turn that lasts so long, of which less than a quarter was work: others want the whole machine. Then threads of an
/// ordinary priority do the work for a while, or it would hardly be done.
const KEPT_WAITING: Duration = Duration::from_millis(8);

/// The threads, and the turns that wait for them.
pub(super) struct Background {
    shared: Arc<Shared>,
    /// Where the tasks run that serve.
    serving: Handle,
    /// What is left there for lone requests, of all containers together.
    lone: Allowance,
    /// Made with the threads: where the tasks run that guests start here, and their timers and sockets are looked after.
    tasks: OnceLock<Option<Runtime>>,
}

#[derive(Default)]
struct Shared {
    turns: Mutex<Turns>,
    /// Told of a turn: the threads of lower priority, and those that work while the machine is pressed.
    came: [Condvar; 2],
    /// The same for the stand-in.
    held_up: Condvar,
    /// Threads that are in the middle of a turn.
    working: AtomicUsize,
    /// Whether the thread of the guests' tasks is awake.
    are_tasks_running: AtomicBool,
}

/// The two sets of threads, of which one works at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Crew {
    /// Of a lower priority.
    Modest,
    /// Of an ordinary one, while others want the whole machine.
    Pressed,
}

impl Background {
    /// No thread runs before the first guest comes.
    pub(super) fn new(serving: Handle) -> Self {
        let lone = Allowance::new(LONE_MILLIS * cores() as u64);
        Self { shared: Arc::default(), serving, lone, tasks: OnceLock::new() }
    }

    /// What is to be told of each tick of the epoch.
    pub(super) fn lookout(&self) -> Lookout {
        Lookout::new(self.shared.clone(), cores())
    }

    /// The runtime of what is done here. The first call starts the threads.
    fn tasks(&self) -> &Handle {
        let tasks = self.tasks.get_or_init(|| {
            let tell = |are_running| {
                let shared = self.shared.clone();
                move || shared.are_tasks_running.store(are_running, Ordering::Relaxed)
            };
            let tasks = runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name("isopod-guests-io")
                .on_thread_start(|| yield_to_others(NICE, SHORT_SLICE, Waking::Interrupts))
                .on_thread_park(tell(false))
                .on_thread_unpark(tell(true))
                .enable_all()
                .build()
                .inspect_err(|error| tracing::error!(%error, "tasks of guests that compute for long run among all others"))
                .ok();
            self.start(tasks.as_ref().map_or(&self.serving, Runtime::handle));
            tasks
        });
        tasks.as_ref().map_or(&self.serving, Runtime::handle)
    }

    fn take<T: Send + 'static>(&self, work: Work<T>, payer: Payer) -> Task<Stay<T>, Payer> {
        self.spawn(Away::new(work, Pace::new(payer.meter.clone(), None)), payer)
    }

    fn spawn<T: Send + 'static>(
        &self,
        guest: impl Future<Output = T> + Send + 'static,
        payer: Payer,
    ) -> Task<T, Payer> {
        self.tasks();
        let shared = self.shared.clone();
        let (turn, task) = Builder::new()
            .propagate_panic(true)
            .metadata(payer)
            .spawn(move |_| guest, move |turn| shared.push(turn));
        turn.schedule();
        task
    }

    /// Drops what a guest left, which may take as long as its work did. Calls it has not been answered end with it.
    pub(super) fn clear_away(&self, left: impl Send + 'static, meter: Arc<Meter>) {
        self.take(Box::pin(async move { drop(left) }), Payer::new(meter, true)).detach();
    }

    /// Does a call of a container's guest in a task, or if there are many of them, here. It goes on by itself until what is returned is
    /// dropped. `None`: it has panicked, or the node ends.
    pub(super) fn call<T: Send + 'static, W: Future<Output = T> + Send + 'static>(
        &self,
        meter: &Arc<Meter>,
        work: W,
    ) -> impl Future<Output = Option<T>> + Send + use<T, W> {
        let (call, before) = Counted::begin(meter, |meter| &meter.calls);
        let work = async move {
            let done = work.await;
            drop(call);
            done
        };
        let is_served = if Stopwatch::does_this_thread_yield() {
            before < CALLS_FROM_HERE && meter.sending.take(CALL_EVERY)
        } else {
            before < CALLS
        };
        if is_served {
            return AbortOnDropHandle::new(self.serving.spawn(work)).map(Result::ok).left_future();
        }
        // A task only for one that goes on for long: each wakes the thread of the tasks, which the kernel may put before one that serves.
        let away = Away::new(Box::pin(work), Pace::new(meter.clone(), None));
        let stay = async move {
            match away.await {
                Stay::Done(done, _) => Some(done),
                Stay::Back(work, _) => AbortOnDropHandle::new(tokio::spawn(work)).await.ok(),
            }
        };
        let stay = AssertUnwindSafe(self.spawn(stay, Payer::new(meter.clone(), false)));
        stay.catch_unwind().map(Result::unwrap_or_default).right_future()
    }

    fn start(&self, tasks: &Handle) {
        for crew in [Crew::Modest, Crew::Pressed].into_iter().cycle().take(2 * cores()) {
            self.start_thread(tasks, move |shared| {
                match crew {
                    Crew::Modest => yield_to_others(NICE, SLICE, Waking::Waits),
                    Crew::Pressed => yield_to_others(0, SLICE, Waking::Interrupts),
                }
                let mut doubt = false;
                while let Some(next) = shared.next(crew) {
                    doubt = shared.give(crew, next, doubt);
                }
            });
        }
        self.start_thread(tasks, |shared| {
            yield_to_others(NICE, SHORT_SLICE, Waking::Interrupts);
            while let Some(next) = shared.next_for_stand_in() {
                // It is kept waiting by our own threads, which is no pressure.
                shared.give(Crew::Modest, next, false);
            }
        });
    }

    fn start_thread(&self, tasks: &Handle, work: impl FnOnce(&Shared) + Send + 'static) {
        let (shared, tasks) = (self.shared.clone(), tasks.clone());
        let started = thread::Builder::new().name("isopod-guests".into()).spawn(move || {
            let _runtime = tasks.enter();
            Stopwatch::this_thread_yields();
            work(&shared);
        });
        if let Err(error) = started {
            tracing::error!(%error, "a thread for guests that compute for long does not start");
        }
    }
}

/// As many as there are threads that serve.
pub(super) fn cores() -> usize {
    static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));
    *CORES
}

impl Drop for Background {
    fn drop(&mut self) {
        // Guests hold what holds this, so none is left, and the threads end by themselves.
        self.shared.turns().stopped = true;
        self.shared.came.iter().for_each(Condvar::notify_all);
        self.shared.held_up.notify_one();
        if let Some(Some(tasks)) = self.tasks.take() {
            tasks.shutdown_background();
        }
    }
}

impl Shared {
    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, turn: Turn) {
        let mut turns = self.turns();
        turns.push(turn);
        let (pressed, are_held_up) = (turns.is_pressed(Instant::now()), turns.are_held_up);
        drop(turns);
        self.came[usize::from(pressed)].notify_one();
        if are_held_up {
            self.held_up.notify_one();
        }
    }

    /// Waits for the next turn for a thread of this crew. `None`: there will be no more.
    fn next(&self, crew: Crew) -> Option<(u64, Turn)> {
        let pressed = crew == Crew::Pressed;
        let mut turns = self.turns();
        turns.are_held_up = false;
        while !turns.stopped {
            if !turns.is_empty() {
                if turns.is_pressed(Instant::now()) == pressed {
                    return turns.pop();
                }
                self.came[usize::from(!pressed)].notify_all();
            }
            turns = self.came[usize::from(pressed)].wait(turns).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    /// The same for the stand-in, which takes no turn that could hold it up as well.
    fn next_for_stand_in(&self) -> Option<(u64, Turn)> {
        let mut turns = self.turns();
        while !turns.stopped {
            if turns.are_held_up
                && let Some(next) = turns.pop_of(|container| !container.is_unwieldy())
            {
                return Some(next);
            }
            turns = self.held_up.wait(turns).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    /// Lets a guest run until it waits, or is interrupted, and charges its container for the time. Returns whether it was kept
    /// waiting: for a processor, or for memory that the kernel had to find. Only after such a turn, for which `doubt` stands, is
    /// the kernel asked which of them it was.
    fn give(&self, crew: Crew, (at, turn): (u64, Turn), doubt: bool) -> bool {
        let delayed = if doubt { delay() } else { None };
        turn.metadata().has_begun.store(true, Ordering::Relaxed);
        let (meter, begin, watch) = (turn.metadata().meter.clone(), Instant::now(), Stopwatch::start());
        self.working.fetch_add(1, Ordering::Relaxed);
        turn.run();
        self.working.fetch_sub(1, Ordering::Relaxed);
        let (worked, took) = (watch.worked(), begin.elapsed());
        meter.cpu.share.charge(at, worked);
        let was_kept = took >= KEPT_WAITING && worked < took / 4;
        if was_kept && doubt {
            let for_processors = delayed.zip(delay()).map(|(before, after)| after.saturating_sub(before));
            if for_processors.is_none_or(|waited| waited > took / 2) {
                self.press(self.turns());
            }
        }
        if crew == Crew::Modest {
            // When a thread that serves was interrupted, the kernel may go on with this one instead, until its next tick.
            thread::yield_now();
        }
        was_kept
    }

    /// Has the threads of an ordinary priority do the work for a while.
    fn press(&self, mut turns: MutexGuard<'_, Turns>) {
        turns.press(Instant::now());
        drop(turns);
        self.came[usize::from(true)].notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64};
    use std::task::Poll;

    use super::guided::LONG;
    use super::*;

    /// Computes for a turn's time, again and again, until told to stop; counts its turns.
    fn spin(stop: Arc<AtomicBool>, turns: Arc<AtomicU64>) -> impl Future<Output = ()> + Send {
        std::future::poll_fn(move |cx| {
            if stop.load(Ordering::Relaxed) {
                return Poll::Ready(());
            }
            let watch = Stopwatch::start();
            while watch.worked() < 2 * LONG {
                std::hint::spin_loop();
            }
            turns.fetch_add(1, Ordering::Relaxed);
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }

    #[tokio::test]
    async fn containers_share_by_what_they_request() {
        let background = Background::new(Handle::current());
        let stop = Arc::new(AtomicBool::new(false));
        let counts = [0; 2].map(|_| Arc::new(AtomicU64::new(0)));
        let meters = [1000, 250].map(|millis| Arc::new(Meter::new(None, Some(millis))));
        let payer = |of: usize| Payer::new(meters[of].clone(), false);
        // Enough of each that every core always has a choice.
        let tasks: Vec<_> = (0..4 * cores())
            .map(|index| index % 2)
            .map(|of| background.take(Box::pin(spin(stop.clone(), counts[of].clone())), payer(of)))
            .collect();
        let is_fair = |&[more, less]: &[u64; 2]| (3 * less..5 * less).contains(&more);
        // A busy machine can skew some windows.
        let mut windows: Vec<[u64; 2]> = Vec::new();
        while windows.len() < 10 && !windows.iter().any(is_fair) {
            while counts[1].load(Ordering::Relaxed) < 100 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            windows.push(counts.each_ref().map(|count| count.swap(0, Ordering::Relaxed)));
        }
        stop.store(true, Ordering::Relaxed);
        for task in tasks {
            assert!(matches!(task.await, Stay::Done((), _)));
        }
        assert!(windows.iter().any(is_fair), "turns of the two: {windows:?}");
    }

    #[tokio::test]
    async fn turns_that_cannot_be_interrupted_do_not_hold_up_other_containers() {
        let (background, copying) = (Background::new(Handle::current()), Arc::new(Meter::default()));
        copying.unwieldy.store(1, Ordering::Relaxed);
        // It lasts until its sender is dropped.
        let copy = |is_first| {
            let (end, ended) = std::sync::mpsc::sync_channel::<()>(1);
            let payer = Payer::new(copying.clone(), is_first);
            (end, background.take(Box::pin(async move { ended.recv() }), payer))
        };
        let mut copies: Vec<_> = (0..cores()).map(|_| copy(false)).collect();
        while background.shared.working.load(Ordering::Relaxed) < cores() {
            tokio::time::sleep(LONG).await;
        }
        copies.extend([copy(false), copy(true)]);

        let other = |is_first| background.take(Box::pin(async {}), Payer::new(Arc::default(), is_first));
        let (waiting, mut lookout, deadline) = (other(false), background.lookout(), Duration::from_secs(30));
        let watched = async {
            while !waiting.is_finished() {
                lookout.tick();
                tokio::time::sleep(LONG).await;
            }
        };
        tokio::time::timeout(deadline, watched).await.expect("a turn that has waited is given");
        tokio::time::timeout(deadline, other(true)).await.expect("and so is one that comes later");

        let tasks: Vec<_> = copies.into_iter().map(|(_end, task)| task).collect();
        tokio::time::timeout(deadline, futures::future::join_all(tasks)).await.expect("none was lost");
    }

    #[tokio::test]
    async fn tasks_that_a_guest_starts_do_not_run_among_those_that_serve() {
        let background = Background::new(Handle::current());
        let nice = || rustix::process::getpriority_process(None).expect("of this thread");
        let work = async move { tokio::spawn(async move { (thread::current().id(), nice()) }).await };
        let Stay::Done(ran, _) = background.take(Box::pin(work), Payer::new(Arc::default(), false)).await
        else {
            panic!("it takes one turn");
        };
        let (thread, nice) = ran.expect("it ends");
        assert_ne!(thread, thread::current().id());
        assert!(nice >= NICE, "{nice}");
    }

    #[tokio::test]
    async fn calls_that_a_guest_sends_from_here_are_a_storm_when_they_come_together_or_fast() {
        let (background, handle) = (Background::new(Handle::current()), Handle::current());
        let (meter, serving) = (Arc::new(Meter::default()), thread::current().id());
        let guest = tokio::task::spawn_blocking(move || {
            Stopwatch::this_thread_yields();
            let is_served = || {
                let call = background.call(&meter, async { thread::current().id() });
                handle.block_on(call).expect("it ends") == serving
            };
            let answer = tokio_util::sync::CancellationToken::new();
            let unanswered: Vec<_> = (0..CALLS_FROM_HERE)
                .map(|_| background.call(&meter, answer.clone().cancelled_owned()))
                .collect();
            assert!(!is_served());
            answer.cancel();
            handle.block_on(futures::future::join_all(unanswered));
            assert!((0..50).all(|_| is_served()));
            let deadline = Instant::now() + Duration::from_secs(60);
            while is_served() {
                assert!(Instant::now() < deadline, "all of them are served");
            }
        });
        guest.await.expect("no panic");
    }

    #[tokio::test]
    async fn a_call_of_a_storm_goes_on_unasked_and_ends_when_it_is_dropped() {
        let (background, meter) = (Background::new(Handle::current()), Arc::new(Meter::default()));
        meter.calls.store(CALLS, Ordering::Relaxed);
        // With many turns it has left these threads for a task.
        for turns in [0, 100 * pace::CALM_TURNS] {
            let (tell, mut told) = tokio::sync::mpsc::channel(1);
            let call = background.call(&meter, async move {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
                tell.send(()).await.expect("it is waited for");
                std::future::pending::<()>().await;
            });
            assert_eq!(told.recv().await, Some(()));
            drop(call);
            assert_eq!(told.recv().await, None);
        }
        assert_eq!(background.call(&meter, async { panic!("a bug of ours") }).await, None::<()>);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "it is the sleeping thread that is looked at")]
    fn waiting_for_something_else_than_a_processor_is_no_pressure() {
        Stopwatch::this_thread_yields();
        let is_pressed = || {
            let shared = Arc::new(Shared::default());
            let (begin, mut doubt) = (Instant::now(), false);
            for _ in 0..2 {
                let queue = shared.clone();
                let (turn, task) = Builder::new()
                    .metadata(Payer::new(Arc::default(), false))
                    .spawn(|_| async { thread::sleep(4 * KEPT_WAITING) }, move |turn| queue.push(turn));
                turn.schedule();
                doubt = shared.give(Crew::Modest, shared.next(Crew::Modest).expect("there is one"), doubt);
                assert!(task.is_finished());
                if !doubt {
                    return true;
                }
            }
            shared.turns().is_pressed(begin)
        };
        // Others may really want the machine at times.
        assert!(!(0..100).all(|_| is_pressed()));
    }

    #[test]
    fn a_pressed_machine_wants_other_threads() {
        let shared = Arc::new(Shared::default());
        let queue = shared.clone();
        let (turn, task) = Builder::new()
            .metadata(Payer::new(Arc::default(), false))
            .spawn(|_| async {}, move |turn| queue.push(turn));
        // For longer than the test can take.
        shared.turns().press(Instant::now() + Duration::from_secs(3600));
        turn.schedule();
        assert!(!shared.give(Crew::Pressed, shared.next(Crew::Pressed).expect("there is one"), false));
        assert!(task.is_finished());
    }
}
