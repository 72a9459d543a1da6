//! A guest's work, which moves to the background when its turns are heavy, and back when they are not: see [`Pace`].
//!
//! The guests of a container that computes begin there, but for a *lone* request: the only one that such a container works on,
//! if that takes well under a long turn as a rule. It harms nobody where it is, and in the background it would wait for the
//! turns of every neighbour that loops.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use async_task::Task;
use futures::future::BoxFuture;

use super::Background;
use super::pace::{Pace, Tally};
use super::turns::Payer;
use crate::cpu::Stopwatch;
use crate::meter::{Counted, Meter};

/// A turn that takes longer keeps others waiting. Half of what a guest may have in one go.
pub(super) const LONG: Duration = Duration::from_millis(1);

pub(super) type Work<T> = BoxFuture<'static, T>;

/// How a guest's stay in the background ended.
pub(super) enum Stay<T> {
    /// With its work, and what [`Pace::end`] says of it.
    Done(T, Duration),
    /// Its turns have become light.
    Back(Work<T>, Pace),
}

/// A guest in the background.
pub(super) struct Away<T>(Option<(Work<T>, Pace)>);

impl<T> Away<T> {
    pub(super) fn new(work: Work<T>, pace: Pace) -> Self {
        Self(Some((work, pace)))
    }
}

impl<T> Future for Away<T> {
    type Output = Stay<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Stay<T>> {
        let Some((work, pace)) = &mut self.0 else { return Poll::Pending };
        let watch = pace.stopwatch();
        if let Poll::Ready(done) = work.as_mut().poll(cx) {
            let weight = pace.end(watch.worked());
            self.0 = None;
            return Poll::Ready(Stay::Done(done, weight));
        }
        pace.count(watch.worked(), watch.is_exact());
        match self.0.take_if(|(_, pace)| pace.is_calm()) {
            Some((work, pace)) => Poll::Ready(Stay::Back(work, pace)),
            None => Poll::Pending,
        }
    }
}

/// The work of a guest, done by whoever waits for it, or in the background once it turns out to be long. Dropped before
/// its end it is given up.
pub(crate) struct Guided<T: Send + 'static> {
    meter: Arc<Meter>,
    caller: Option<IpAddr>,
    place: Place<T>,
    /// Its next turn is to be in the background.
    must_leave: bool,
    was_away: bool,
    /// Of a request to a container that computes, until it is answered.
    computing: Option<Counted>,
    /// Whether it has counted for what is usual in its container.
    is_noted: bool,
}

enum Place<T> {
    Here(Work<T>, Pace),
    Background(Task<Stay<T>, Payer>),
    /// It has ended.
    Nowhere,
}

impl<T: Send + 'static> Guided<T> {
    /// `meter` is that of the guest's container. An instance that answers many requests has a `tally`.
    pub(crate) fn new(
        meter: Arc<Meter>,
        tally: Option<Tally>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        Self {
            place: Place::Here(Box::pin(work), Pace::new(meter.clone(), tally)),
            must_leave: meter.cpu.computes(),
            meter,
            caller: None,
            was_away: false,
            computing: None,
            is_noted: false,
        }
    }

    /// The work on one request, which takes turns with those of other callers.
    pub(crate) fn request(
        background: &Background,
        meter: Arc<Meter>,
        caller: IpAddr,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let mut guided = Self { caller: Some(caller), ..Self::new(meter, None, work) };
        // What is asked from the background is part of a storm, and must not take other callers there with it.
        if guided.meter.cpu.computes() && !Stopwatch::does_this_thread_yield() {
            let (computing, others) = Counted::begin(&guided.meter, |meter| &meter.computing);
            guided.computing = Some(computing);
            if others == 0 && guided.meter.cpu.is_bearable() && !background.lone.is_spent() {
                guided.must_leave = false;
            }
        }
        guided
    }

    /// Goes on with the work. Once it has ended, it stays pending.
    pub(crate) fn poll(&mut self, background: &Background, cx: &mut Context<'_>) -> Poll<T> {
        self.must_leave |= matches!(self.place, Place::Here(..))
            && (self.began_too_early() || self.is_throttled_by_long_work());
        loop {
            match &mut self.place {
                Place::Nowhere => return Poll::Pending,
                Place::Background(task) => match std::task::ready!(Pin::new(task).poll(cx)) {
                    Stay::Done(done, weight) => return self.done(done, weight),
                    Stay::Back(work, pace) => self.place = Place::Here(work, pace),
                },
                Place::Here(work, pace) if !self.must_leave => {
                    let watch = pace.stopwatch();
                    let polled = work.as_mut().poll(cx);
                    let turn = watch.worked();
                    if !Stopwatch::does_this_thread_yield() {
                        self.meter.load.add(turn);
                    }
                    if self.computing.is_some() {
                        background.lone.take(turn);
                    }
                    if let Poll::Ready(done) = polled {
                        let weight = pace.end(turn);
                        return self.done(done, weight);
                    }
                    self.must_leave = pace.count(turn, watch.is_exact());
                    // Now and not at its end, which may never come: hundreds like it may be about to begin.
                    if self.must_leave || pace.longest() >= LONG {
                        self.note(LONG);
                    }
                    if !self.must_leave {
                        return Poll::Pending;
                    }
                }
                Place::Here(..) => {
                    if let Place::Here(work, pace) = std::mem::replace(&mut self.place, Place::Nowhere) {
                        let payer = Payer::of(self.meter.clone(), self.caller);
                        (self.must_leave, self.was_away) = (false, true);
                        self.place = Place::Background(background.spawn(Away::new(work, pace), payer));
                    }
                }
            }
        }
    }

    /// Whether its container was found to compute after it began. Begun later, it would have begun in the background.
    fn began_too_early(&self) -> bool {
        !self.was_away && self.computing.is_none() && self.meter.cpu.computes()
    }

    /// Then it has to wait in any case, and its turn would most likely be as long as those of the others were.
    fn is_throttled_by_long_work(&self) -> bool {
        self.meter.lasting.load(Ordering::Relaxed) > 0 && self.meter.cpu.is_overdrawn()
    }

    fn done(&mut self, done: T, weight: Duration) -> Poll<T> {
        self.place = Place::Nowhere;
        self.computing = None;
        self.note(weight);
        Poll::Ready(done)
    }

    /// Tells its container what it takes, once.
    fn note(&mut self, worked: Duration) {
        if !std::mem::replace(&mut self.is_noted, true) {
            self.meter.cpu.note_work(worked);
        }
    }

    /// Whether it was in the background.
    pub(crate) fn is_long(&self) -> bool {
        self.was_away
    }

    /// The same as a future.
    pub(crate) async fn run(mut self, background: &Background) -> T {
        std::future::poll_fn(|cx| self.poll(background, cx)).await
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::runtime::Handle;

    use super::*;
    use crate::background::pace::{CALM_TURNS, TURNS_USUAL};
    use crate::ticker::Ticker;

    #[tokio::test]
    async fn long_work_leaves_and_comes_back_when_it_is_short_again() {
        let background = Background::new(Handle::current());
        let (here, mut turns, mut away) = (thread::current().id(), 0, 0);
        let work = std::future::poll_fn(move |cx| {
            turns += 1;
            away += u32::from(thread::current().id() != here);
            if turns <= 8 {
                long_turn();
            }
            if away > 0 && thread::current().id() == here {
                return Poll::Ready(away);
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let done = Guided::new(Arc::default(), None, work).run(&background);
        let away = tokio::time::timeout(Duration::from_secs(60), done).await.expect("it comes back");
        assert!(away >= CALM_TURNS, "{away}");
    }

    /// Long by every watch, whoever else has the processor meanwhile.
    fn long_turn() {
        let watch = Stopwatch::exact();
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
            let guest = std::future::poll_fn(move |cx| {
                long_turn();
                turns += 1;
                turns_here += u32::from(thread::current().id() == here);
                cx.waker().wake_by_ref();
                if turns == 20 { Poll::Ready(turns_here) } else { Poll::Pending }
            });
            let (own, ticker) = (meter.clone(), ticker.clone());
            Guided::new(meter.clone(), None, async move { own.cpu.run(&ticker, guest).await })
                .run(&background)
        });
        let turns_here: u32 = futures::future::join_all(guests).await.iter().sum();
        assert!(meter.cpu.waited() > Duration::ZERO);
        // A debt may be paid in the moment between a turn that was refused and the look at the account.
        assert!(turns_here <= 8 * 4, "{turns_here} of 160");
    }

    #[tokio::test]
    async fn a_guest_that_gives_way_between_its_long_turns_leaves_and_stays_away() {
        let background = Background::new(Handle::current());
        for between in [1, 5 * CALM_TURNS] {
            let here = thread::current().id();
            let (mut turns, mut long_turns_here) = (0, 0);
            let guest = std::future::poll_fn(move |cx| {
                if turns % (between + 1) == 0 {
                    long_turn();
                    long_turns_here += u32::from(thread::current().id() == here);
                }
                turns += 1;
                cx.waker().wake_by_ref();
                if turns == 40 * (between + 1) { Poll::Ready(long_turns_here) } else { Poll::Pending }
            });
            let long_turns_here = Guided::new(Arc::default(), None, guest).run(&background).await;
            // It is let back whenever a busy machine has kept it waiting until its debt is paid.
            assert!(long_turns_here <= 20, "{long_turns_here} of 40, with {between} between");
        }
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

    /// Whether guests that take so many turns make their container one that computes, each of ten times: a busy machine may make
    /// any turn a long one.
    async fn always_computes(tally: Option<Tally>, count: u32) -> bool {
        let background = Background::new(Handle::current());
        for _ in 0..10 {
            let meter = Arc::new(Meter::default());
            for _ in 0..50 {
                Guided::new(meter.clone(), tally.clone(), turns(count)).run(&background).await;
            }
            if !meter.cpu.computes() {
                return false;
            }
        }
        true
    }

    #[tokio::test]
    async fn instances_that_are_kept_do_not_make_their_container_one_that_computes() {
        assert!(!always_computes(Some(Tally::default()), 20).await);
    }

    #[tokio::test]
    async fn waiting_in_between_makes_no_container_one_that_computes_but_doing_so_all_the_time_does() {
        assert!(!always_computes(None, TURNS_USUAL).await);
        assert!(always_computes(None, 20).await);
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
        background.lone = crate::cpu::Allowance::new(1);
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
                let work = async move {
                    long_turn();
                    tell.send(thread::current().id()).expect("it is waited for");
                    std::future::pending::<()>().await;
                };
                let guest = Guided::new(meter.clone(), is_kept.then(Tally::default), work);
                tokio::select! {
                    () = guest.run(&background) => panic!("it never ends"),
                    thread = told => begun_here += u32::from(thread == Ok(here)),
                }
            }
            assert!((1..10).contains(&begun_here), "{begun_here}, kept: {is_kept}");
        }
    }

    #[tokio::test]
    async fn a_guest_follows_when_its_container_is_found_to_compute() {
        let (background, meter) = (Background::new(Handle::current()), Arc::new(Meter::default()));
        let own = meter.clone();
        let work = async move {
            let first = thread::current().id();
            // As others of the container fail meanwhile.
            (0..10).for_each(|_| own.cpu.note_failure());
            tokio::task::yield_now().await;
            [first, thread::current().id()]
        };
        let places = Guided::new(meter, None, work).run(&background).await;
        assert_eq!(places.map(|place| place == thread::current().id()), [true, false]);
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
            places.push(Guided::new(meter.clone(), None, work).run(&background).await);
        }
        assert_eq!(places[0], thread::current().id());
        assert_ne!(places[99], thread::current().id());
    }
}
