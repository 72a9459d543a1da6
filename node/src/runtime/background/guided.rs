//! A guest's work, which moves to the background when its turns are long, and back when they are short.
//!
//! The guests of a container that computes begin there, but for a *lone* request: the only one that such a container works on,
//! if that takes well under a long turn as a rule. It harms nobody where it is, and in the background it would wait for the
//! turns of every neighbour that loops.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_task::Task;
use futures::future::BoxFuture;

use super::Background;
use super::turns::Payer;
use crate::runtime::cpu::Stopwatch;
use crate::runtime::meter::{Computing, Meter};

/// A turn that takes longer keeps others waiting. Half of what a guest may have in one go.
pub(super) const LONG: Duration = Duration::from_millis(1);
/// So many long turns one after the other, and a guest goes on here. One may be the machine's fault.
const LONG_TURNS: u32 = 2;
/// So many short ones, and it goes back.
const SHORT_TURNS: u32 = 8;
/// A guest that takes more turns for one request works as long as several guests do.
const TURNS_USUAL: u32 = 4;

pub(super) type Work<T> = BoxFuture<'static, T>;

/// How a guest's stay in the background ended.
pub(super) enum Stay<T> {
    /// With its work, on which so much time was spent here.
    Done(T, Duration),
    /// Its turns have become short.
    Back(Work<T>, Duration),
}

/// A guest in the background.
pub(super) struct Away<T> {
    work: Option<Work<T>>,
    meter: Arc<Meter>,
    worked: Duration,
    short_turns: u32,
}

impl<T> Away<T> {
    pub(super) fn new(work: Work<T>, meter: Arc<Meter>) -> Self {
        Self { work: Some(work), meter, worked: Duration::ZERO, short_turns: 0 }
    }
}

impl<T> Future for Away<T> {
    type Output = Stay<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Stay<T>> {
        let Some(work) = &mut self.work else { return Poll::Pending };
        let (begin, watch) = (Instant::now(), Stopwatch::start());
        let polled = work.as_mut().poll(cx);
        self.worked += watch.worked();
        if let Poll::Ready(done) = polled {
            self.work = None;
            return Poll::Ready(Stay::Done(done, self.worked));
        }
        // By the clock: a long turn in which others had the processor for a while is still a long one.
        if begin.elapsed() >= LONG {
            self.short_turns = 0;
        } else if !self.meter.cpu.is_overdrawn() {
            self.short_turns += 1;
        }
        let is_short_again = self.short_turns >= SHORT_TURNS;
        match self.work.take_if(|_| is_short_again) {
            Some(work) => Poll::Ready(Stay::Back(work, self.worked)),
            None => Poll::Pending,
        }
    }
}

/// The work of a guest, done by whoever waits for it, or in the background once it turns out to be long. Dropped before
/// its end it is given up.
pub(in crate::runtime) struct Guided<T: Send + 'static> {
    meter: Arc<Meter>,
    caller: Option<IpAddr>,
    place: Place<T>,
    worked: Duration,
    /// The longest that it kept others waiting in one go.
    longest: Duration,
    long_turns: u32,
    was_away: bool,
    /// Of a request to a container that computes, until it is answered.
    computing: Option<Computing>,
    /// Whether it is one request, from which follows what the next will take.
    is_request: bool,
    /// Whether it has counted for what is usual in its container.
    is_noted: bool,
}

enum Place<T> {
    Here(Work<T>),
    Background(Task<Stay<T>, Payer>),
    /// It has ended.
    Nowhere,
}

impl<T: Send + 'static> Guided<T> {
    /// `meter` is that of the guest's container.
    pub(in crate::runtime) fn new(meter: Arc<Meter>, work: impl Future<Output = T> + Send + 'static) -> Self {
        let long_turns = if meter.cpu.computes() { LONG_TURNS } else { 0 };
        Self {
            meter,
            caller: None,
            place: Place::Here(Box::pin(work)),
            worked: Duration::ZERO,
            longest: Duration::ZERO,
            long_turns,
            was_away: false,
            computing: None,
            is_request: true,
            is_noted: false,
        }
    }

    /// The work on one request, which takes turns with those of other callers.
    pub(in crate::runtime) fn request(
        background: &Background,
        meter: Arc<Meter>,
        caller: IpAddr,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let mut guided = Self { caller: Some(caller), ..Self::new(meter, work) };
        // What is asked from the background is part of a storm, and must not take other callers there with it.
        if guided.meter.cpu.computes() && !Stopwatch::does_this_thread_yield() {
            let (computing, others) = Computing::begin(&guided.meter);
            guided.computing = Some(computing);
            if others == 0 && guided.meter.cpu.is_bearable() && !background.lone.is_spent() {
                guided.long_turns = 0;
            }
        }
        guided
    }

    /// The work of an instance that answers many requests: all of them together say nothing of one, only a long turn does.
    pub(in crate::runtime) fn kept(
        meter: Arc<Meter>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        Self { is_request: false, ..Self::new(meter, work) }
    }

    /// Goes on with the work. Once it has ended, it stays pending.
    pub(in crate::runtime) fn poll(&mut self, background: &Background, cx: &mut Context<'_>) -> Poll<T> {
        loop {
            match &mut self.place {
                Place::Nowhere => return Poll::Pending,
                Place::Background(task) => match std::task::ready!(Pin::new(task).poll(cx)) {
                    Stay::Done(done, worked) => return self.done(done, worked),
                    Stay::Back(work, worked) => {
                        self.count(worked);
                        self.long_turns = 0;
                        self.place = Place::Here(work);
                    }
                },
                Place::Here(work) if self.long_turns < LONG_TURNS => {
                    let watch = self.meter.cpu.stopwatch();
                    let polled = work.as_mut().poll(cx);
                    let turn = watch.worked();
                    if self.computing.is_some() {
                        background.lone.take(turn);
                    }
                    if let Poll::Ready(done) = polled {
                        return self.done(done, turn);
                    }
                    self.count(turn);
                    if turn >= LONG {
                        self.long_turns += 1;
                        // Now and not at its end, which may never come: hundreds like it may be about to begin.
                        self.note(turn);
                    } else if !self.meter.cpu.is_overdrawn() {
                        self.long_turns = 0;
                    }
                    if self.long_turns < LONG_TURNS {
                        return Poll::Pending;
                    }
                }
                Place::Here(_) => {
                    if let Place::Here(work) = std::mem::replace(&mut self.place, Place::Nowhere) {
                        let payer = Payer::of(self.meter.clone(), self.caller);
                        self.was_away = true;
                        self.place = Place::Background(background.take(work, payer));
                    }
                }
            }
        }
    }

    fn done(&mut self, done: T, last: Duration) -> Poll<T> {
        self.place = Place::Nowhere;
        self.computing = None;
        self.count(last);
        // Whoever waits in between, as for an answer, lets others have their turn; but not if it waits all the time.
        let worked = self.longest.max(self.worked / TURNS_USUAL);
        self.note(if self.is_request { worked } else { Duration::ZERO });
        Poll::Ready(done)
    }

    /// Tells its container what it takes, once.
    fn note(&mut self, worked: Duration) {
        if !std::mem::replace(&mut self.is_noted, true) {
            self.meter.cpu.note_work(worked);
        }
    }

    fn count(&mut self, turn: Duration) {
        self.worked += turn;
        self.longest = self.longest.max(turn);
    }

    /// Whether it was in the background.
    pub(in crate::runtime) fn is_long(&self) -> bool {
        self.was_away
    }

    /// The same as a future.
    pub(in crate::runtime) async fn run(mut self, background: &Background) -> T {
        std::future::poll_fn(|cx| self.poll(background, cx)).await
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::runtime::Handle;

    use super::*;
    use crate::runtime::ticker::Ticker;

    #[tokio::test]
    async fn long_work_leaves_and_comes_back_when_it_is_short_again() {
        let background = Background::new(Handle::current());
        let (here, mut turns, mut away) = (thread::current().id(), 0, 0);
        let work = std::future::poll_fn(move |cx| {
            turns += 1;
            away += u32::from(thread::current().id() != here);
            let begin = Instant::now();
            while turns <= LONG_TURNS + 2 && begin.elapsed() < 2 * LONG {
                std::hint::spin_loop();
            }
            if away > 0 && thread::current().id() == here {
                return Poll::Ready(away);
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let done = Guided::new(Arc::default(), work).run(&background);
        let away = tokio::time::timeout(Duration::from_secs(60), done).await.expect("it comes back");
        assert!(away >= SHORT_TURNS, "{away}");
    }

    /// Long as its container's turns are timed, whoever else has the processor meanwhile.
    fn long_turn(meter: &Meter) {
        let watch = meter.cpu.stopwatch();
        while watch.worked() < 2 * LONG {
            std::hint::spin_loop();
        }
    }

    #[tokio::test]
    async fn guests_that_wait_for_their_limit_between_long_turns_leave_and_stay_away() {
        let (background, ticker) =
            (Background::new(Handle::current()), Arc::new(Ticker::start(|| ()).expect("a thread")));
        let meter = Arc::new(Meter::new(Some(500), None));
        let here = thread::current().id();
        let guests = (0..8).map(|_| {
            let (mut turns, mut turns_here) = (0, 0);
            let own = meter.clone();
            let guest = std::future::poll_fn(move |cx| {
                long_turn(&own);
                turns += 1;
                turns_here += u32::from(thread::current().id() == here);
                cx.waker().wake_by_ref();
                if turns == 20 { Poll::Ready(turns_here) } else { Poll::Pending }
            });
            let (own, ticker) = (meter.clone(), ticker.clone());
            Guided::new(meter.clone(), async move { own.cpu.run(&ticker, guest).await }).run(&background)
        });
        let turns_here: u32 = futures::future::join_all(guests).await.iter().sum();
        assert!(meter.cpu.waited() > Duration::ZERO);
        // A debt may be paid in the moment between a turn that was refused and the look at the account.
        assert!(turns_here <= 8 * 2 * LONG_TURNS, "{turns_here} of 160");
    }

    /// Takes so many turns of a tenth of a long one.
    fn turns(mut left: u32) -> impl Future<Output = ()> + Send {
        std::future::poll_fn(move |cx| {
            let watch = Stopwatch::start();
            while watch.worked() < LONG / 10 {
                std::hint::spin_loop();
            }
            left -= 1;
            cx.waker().wake_by_ref();
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    #[tokio::test]
    async fn instances_that_are_kept_do_not_make_their_container_one_that_computes() {
        let background = Background::new(Handle::current());
        let meter = Arc::new(Meter::default());
        for _ in 0..50 {
            Guided::kept(meter.clone(), turns(20)).run(&background).await;
        }
        assert!(!meter.cpu.computes());
    }

    #[tokio::test]
    async fn waiting_in_between_makes_no_container_one_that_computes_but_doing_so_all_the_time_does() {
        let background = Background::new(Handle::current());
        for (count, computes) in [(TURNS_USUAL, false), (20, true)] {
            let meter = Arc::new(Meter::default());
            for _ in 0..50 {
                Guided::new(meter.clone(), turns(count)).run(&background).await;
            }
            assert_eq!(meter.cpu.computes(), computes, "{count} turns");
        }
    }

    const CALLER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Of a container whose guests have taken so long each.
    fn used_to(micros: u64) -> Arc<Meter> {
        let meter = Arc::new(Meter::default());
        (0..200).for_each(|_| meter.cpu.note_work(Duration::from_micros(micros)));
        assert!(meter.cpu.computes());
        meter
    }

    async fn is_answered_here(background: &Background, meter: &Arc<Meter>) -> bool {
        let request = Guided::request(background, meter.clone(), CALLER, async { thread::current().id() });
        request.run(background).await == thread::current().id()
    }

    #[tokio::test]
    async fn a_lone_request_that_is_not_long_does_not_wait_among_those_that_compute() {
        let (background, meter) = (Background::new(Handle::current()), used_to(400));
        assert!(is_answered_here(&background, &meter).await);
        let other = Guided::request(&background, meter.clone(), CALLER, async {});
        assert!(!is_answered_here(&background, &meter).await, "it is not alone");
        drop(other);
        assert!(is_answered_here(&background, &meter).await);
        assert!(!is_answered_here(&background, &used_to(1000)).await, "it is long");
    }

    #[tokio::test]
    async fn lone_requests_of_all_containers_have_one_bound() {
        let mut background = Background::new(Handle::current());
        background.lone = crate::runtime::cpu::Allowance::new(1);
        // A thousandth of a core takes a minute to pay for it.
        let one_turn = async {
            let watch = Stopwatch::start();
            while watch.worked() < 60 * LONG {
                std::hint::spin_loop();
            }
        };
        Guided::request(&background, used_to(400), CALLER, one_turn).run(&background).await;
        assert!(!is_answered_here(&background, &used_to(400)).await);
    }

    #[tokio::test]
    async fn a_storm_does_not_take_other_callers_to_the_background() {
        let (background, meter) = (Background::new(Handle::current()), used_to(400));
        let from_there = || {
            Stopwatch::this_thread_yields();
            Guided::request(&background, meter.clone(), CALLER, async {})
        };
        let _waits = thread::scope(|scope| scope.spawn(from_there).join()).expect("no panic");
        assert!(is_answered_here(&background, &meter).await);
    }

    #[tokio::test]
    async fn of_a_crowd_of_guests_that_never_end_only_the_first_few_begin_here() {
        let background = Background::new(Handle::current());
        for is_kept in [false, true] {
            let (meter, here) = (Arc::new(Meter::default()), thread::current().id());
            let mut begun_here = 0;
            for _ in 0..50 {
                let (tell, told) = tokio::sync::oneshot::channel();
                let own = meter.clone();
                let work = async move {
                    long_turn(&own);
                    tell.send(thread::current().id()).expect("it is waited for");
                    std::future::pending::<()>().await;
                };
                let guest = match is_kept {
                    true => Guided::kept(meter.clone(), work),
                    false => Guided::new(meter.clone(), work),
                };
                tokio::select! {
                    () = guest.run(&background) => panic!("it never ends"),
                    thread = told => begun_here += u32::from(thread == Ok(here)),
                }
            }
            assert!((1..10).contains(&begun_here), "{begun_here}, kept: {is_kept}");
        }
    }

    #[tokio::test]
    async fn a_container_that_takes_long_begins_there() {
        let background = Background::new(Handle::current());
        let meter = Arc::new(Meter::default());
        let mut places = Vec::new();
        for _ in 0..100 {
            let work = async {
                let watch = Stopwatch::start();
                while watch.worked() < LONG {
                    std::hint::spin_loop();
                }
                thread::current().id()
            };
            places.push(Guided::new(meter.clone(), work).run(&background).await);
        }
        assert_eq!(places[0], thread::current().id());
        assert_ne!(places[99], thread::current().id());
    }
}
