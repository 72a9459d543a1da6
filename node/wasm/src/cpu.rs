//! The processor time of one container: counted turn by turn, and held to its limit.
//!
//! A turn is one poll of a guest's future, which the epoch ends after a few milliseconds at most. All instances of a
//! container draw on the same account. One that is overdrawn waits by a timer, not by a thread.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Sleep;

use super::ticker::Ticker;

/// A container that was idle may run at full speed for the time this long a period grants it, as with the kernel's
/// own quota.
const PERIOD: Duration = Duration::from_millis(100);

/// Counts as the work of one guest at most: the machine may have stopped its thread in the middle of it, and what is usual
/// must not follow from that.
const USUAL_MAX: Duration = Duration::from_millis(1);
/// A container whose guests take longer as a rule is one that computes: eight of them at a time would keep others waiting as
/// one long turn does. It is one until they take half of that.
pub(super) const QUICK: Duration = Duration::from_micros(200);
/// One guest alone that takes less than this keeps nobody waiting for a long turn.
const BEARABLE: Duration = Duration::from_micros(750);

thread_local! {
    /// Whether others often run in this thread's place, so that only the kernel knows how long it worked.
    static YIELDS: Cell<bool> = const { Cell::new(false) };
}

/// The time that this thread works from some moment on.
pub(super) enum Stopwatch {
    /// As the clock has it, which is quick to read: a thread that serves is hardly ever kept from running.
    Clock(Instant),
    /// As the kernel counts it.
    Thread(Duration),
}

impl Stopwatch {
    /// Has the kernel asked from now on, on this thread.
    pub(super) fn this_thread_yields() {
        YIELDS.set(true);
    }

    /// Whether that was said of this thread.
    pub(super) fn does_this_thread_yield() -> bool {
        YIELDS.get()
    }

    /// Begins now.
    pub(super) fn start() -> Self {
        if YIELDS.get() { Self::exact() } else { Self::Clock(Instant::now()) }
    }

    /// The same, and asks the kernel on any thread.
    pub(super) fn exact() -> Self {
        Self::Thread(thread_time())
    }

    /// Whether the time in which others had the processor is left out.
    pub(super) fn is_exact(&self) -> bool {
        matches!(self, Self::Thread(_))
    }

    /// How long the thread has worked since.
    pub(super) fn worked(&self) -> Duration {
        match self {
            Self::Clock(start) => start.elapsed(),
            Self::Thread(start) => thread_time().saturating_sub(*start),
        }
    }
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// One container's account.
pub(super) struct Cpu {
    opened: Instant,
    used_ns: AtomicU64,
    waited_ns: AtomicU64,
    limit: Option<Limit>,
    /// Those in which its guests wanted to run, and those in which they had to wait. Counted under a limit only.
    wanted: Periods,
    throttled: Periods,
    /// What its last guests took each, weighted.
    usual_ns: AtomicU64,
    computes: AtomicBool,
    pub(super) share: Share,
}

/// What a container may have of processors that others want, too.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) weight: u64,
    relative_ns: AtomicU64,
}

/// A share of a core, kept by the moment up to which the time used is paid for: with half a core, a millisecond
/// used pays for two.
#[derive(Debug)]
struct Limit {
    millis: u64,
    /// What was not used longer ago than this is lost.
    saved_ns: u64,
    paid_until_ns: AtomicU64,
}

/// Counts the periods in which something happened, each of them once.
#[derive(Default)]
struct Periods {
    /// The number of the first that may still be counted.
    next: AtomicU64,
    count: AtomicU64,
}

/// Time that many draw on. Nobody waits for it: who finds it spent does without.
pub(super) struct Allowance {
    opened: Instant,
    limit: Limit,
}

impl Allowance {
    /// So many thousandths of a core, at least one.
    pub(super) fn new(millis: u64) -> Self {
        Self { opened: Instant::now(), limit: Limit::new(millis) }
    }

    /// What was not used can be had later only for so long, which is less than a period.
    pub(super) fn saved_for(mut self, time: Duration) -> Self {
        self.limit.saved_ns = ns(time);
        self
    }

    pub(super) fn is_spent(&self) -> bool {
        self.limit.wait(self.now_ns()).is_some()
    }

    /// Nothing is added to a debt: one who goes on for minutes must not use up what comes after.
    /// Says whether there was any left.
    pub(super) fn take(&self, used: Duration) -> bool {
        let is_left = !self.is_spent();
        if is_left {
            self.limit.charge(self.now_ns(), ns(used));
        }
        is_left
    }

    /// Adds to a debt, too, so that it stays spent while more is used than it grants; but a period after the last use it is paid.
    pub(super) fn owe(&self, used: Duration) {
        let now_ns = self.now_ns();
        self.limit.charge(now_ns, ns(used));
        self.limit.paid_until_ns.fetch_min(now_ns + ns(PERIOD), Ordering::Relaxed);
    }

    /// As if it had been unused for a period when it was opened.
    fn now_ns(&self) -> u64 {
        ns(self.opened.elapsed() + PERIOD)
    }
}

impl Default for Cpu {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl Cpu {
    /// An account that grants so many thousandths of a core; `None` or 0 sets no limit. Where it competes with others,
    /// its share is that of `request_millis`.
    pub(super) fn new(limit_millis: Option<u32>, request_millis: Option<u32>) -> Self {
        let limit = limit_millis.filter(|millis| *millis > 0).map(|millis| Limit::new(millis.into()));
        Self {
            opened: Instant::now(),
            used_ns: AtomicU64::new(0),
            waited_ns: AtomicU64::new(0),
            limit,
            wanted: Periods::default(),
            throttled: Periods::default(),
            usual_ns: AtomicU64::new(0),
            computes: AtomicBool::new(false),
            share: Share::new(request_millis),
        }
    }

    /// All that was used so far.
    pub(super) fn used(&self) -> Duration {
        Duration::from_nanos(self.used_ns.load(Ordering::Relaxed))
    }

    /// How long its guests had to wait because the account was overdrawn, all together.
    pub(super) fn waited(&self) -> Duration {
        Duration::from_nanos(self.waited_ns.load(Ordering::Relaxed))
    }

    /// Periods in which its guests wanted to run under its limit, and those of them in which they had to wait.
    pub(super) fn periods(&self) -> (u64, u64) {
        let [wanted, throttled] =
            [&self.wanted, &self.throttled].map(|periods| periods.count.load(Ordering::Relaxed));
        // One may be counted between the two looks.
        (wanted, throttled.min(wanted))
    }

    /// Whether its guests must wait now. Their turns are short then, whatever they have to do.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.wait(ns(self.opened.elapsed())).is_some())
    }

    /// Whether its guests take long as a rule.
    pub(super) fn computes(&self) -> bool {
        self.computes.load(Ordering::Relaxed)
    }

    /// Whether they take so little that only many of them keep others waiting.
    pub(super) fn is_bearable(&self) -> bool {
        self.usual_ns.load(Ordering::Relaxed) < ns(BEARABLE)
    }

    /// Times a turn of one of them. Who is not surely quick is timed exactly: a thread that serves may be kept from running,
    /// too, and its guest must not be taken for one that computes.
    pub(super) fn stopwatch(&self) -> Stopwatch {
        let is_quick = self.usual_ns.load(Ordering::Relaxed) < ns(QUICK / 2);
        if is_quick { Stopwatch::start() } else { Stopwatch::exact() }
    }

    /// Notes for how long one kept others waiting: its longest turn, or a part of all of them if it took many.
    pub(super) fn note_work(&self, worked: Duration) {
        let usual_ns = self.usual_ns.load(Ordering::Relaxed);
        let worked_ns = ns(worked.min(USUAL_MAX));
        let usual_ns = usual_ns - usual_ns / 32 + worked_ns / 32;
        // Two at the same time may forget one of them.
        self.usual_ns.store(usual_ns, Ordering::Relaxed);
        let bound = if self.computes() { QUICK / 2 } else { QUICK };
        self.computes.store(usual_ns >= ns(bound), Ordering::Relaxed);
    }

    /// Notes that one has trapped, as if it had worked for long: nobody needs failures quickly, and a guest can make them costly.
    pub(super) fn note_failure(&self) {
        self.note_work(USUAL_MAX);
    }

    /// Gives a guest its turn, if the account allows one now. `waiting` belongs to the guest.
    fn turn<F: Future + ?Sized>(
        &self,
        ticker: &Ticker,
        waiting: &mut Option<Pin<Box<Sleep>>>,
        guest: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        while let Some(limit) = &self.limit {
            let now_ns = ns(self.opened.elapsed());
            let wait = limit.wait(now_ns);
            self.wanted.note(now_ns, wait.unwrap_or_default());
            let Some(wait) = wait else { break };
            self.throttled.note(now_ns, wait);
            self.waited_ns.fetch_add(ns(wait), Ordering::Relaxed);
            let sleep = waiting.insert(Box::pin(tokio::time::sleep(wait)));
            std::task::ready!(sleep.as_mut().poll(cx));
        }
        *waiting = None;
        ticker.guest_runs();
        let watch = Stopwatch::start();
        let polled = guest.poll(cx);
        let used_ns = ns(watch.worked());
        self.used_ns.fetch_add(used_ns, Ordering::Relaxed);
        if let Some(limit) = &self.limit {
            limit.charge(ns(self.opened.elapsed()), used_ns);
        }
        polled
    }

    /// Runs a guest to its end, turn by turn.
    pub(super) async fn run<F: Future>(&self, ticker: &Ticker, guest: F) -> F::Output {
        let mut guest = std::pin::pin!(guest);
        let mut waiting = None;
        std::future::poll_fn(|cx| self.turn(ticker, &mut waiting, guest.as_mut(), cx)).await
    }
}

impl Share {
    /// Shares as Kubernetes gives them to control groups: 1024 for a core, and 2 for who requests nothing.
    fn new(request_millis: Option<u32>) -> Self {
        let weight = (u64::from(request_millis.unwrap_or(0)) * 1024 / 1000).max(2);
        Self { weight, relative_ns: AtomicU64::new(0) }
    }

    /// What was used, in nanoseconds that last the longer the smaller the share.
    pub(super) fn time(&self) -> u64 {
        self.relative_ns.load(Ordering::Relaxed)
    }

    /// Counts a turn that was given at the relative time `at`.
    pub(super) fn charge(&self, at: u64, used: Duration) {
        let cost = ns(used).saturating_mul(1024) / self.weight;
        let charged = |time: u64| Some(time.max(at).saturating_add(cost));
        // The closure always gives a value, so there is no failure to look at.
        let _ = self.relative_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, charged);
    }
}

impl Limit {
    fn new(millis: u64) -> Self {
        Self { millis, saved_ns: ns(PERIOD), paid_until_ns: AtomicU64::new(0) }
    }

    fn charge(&self, now_ns: u64, used_ns: u64) {
        let cost = used_ns.saturating_mul(1000) / self.millis;
        let oldest = now_ns.saturating_sub(self.saved_ns);
        let paid = |paid: u64| Some(paid.max(oldest).saturating_add(cost));
        // The closure always gives a value, so there is no failure to look at.
        let _ = self.paid_until_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, paid);
    }

    fn wait(&self, now_ns: u64) -> Option<Duration> {
        let ahead = self.paid_until_ns.load(Ordering::Relaxed).checked_sub(now_ns)?;
        (ahead > 0).then(|| Duration::from_nanos(ahead))
    }
}

impl Periods {
    /// Something happens from now on, for so long.
    fn note(&self, now_ns: u64, lasts: Duration) {
        let (first, end) = (now_ns / ns(PERIOD), now_ns.saturating_add(ns(lasts)) / ns(PERIOD) + 1);
        if self.next.load(Ordering::Relaxed) < end {
            let next = self.next.fetch_max(end, Ordering::Relaxed);
            self.count.fetch_add(end.saturating_sub(next.max(first)), Ordering::Relaxed);
        }
    }
}

pub(super) fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn time_used_is_granted_again_at_the_rate_of_the_limit() {
        // Half a core, and nothing used for long.
        let half = Limit::new(500);
        let now = 10_000 * MS;
        assert_eq!(half.wait(now), None);
        // 50 ms in one go are what a period of 100 ms grants.
        half.charge(now, 50 * MS);
        assert_eq!(half.wait(now), None);
        half.charge(now, 10 * MS);
        assert_eq!(half.wait(now), Some(Duration::from_millis(20)));
        assert_eq!(half.wait(now + 20 * MS), None);
    }

    #[test]
    fn a_period_is_counted_once_and_only_if_something_happens_in_it() {
        let periods = Periods::default();
        for (now, lasts, count) in
            [(0, 0, 1), (99, 0, 1), (100, 0, 2), (950, 200, 5), (1_000, 10, 5), (1_150, 60, 6)]
        {
            periods.note(now * MS, Duration::from_millis(lasts));
            assert_eq!(periods.count.load(Ordering::Relaxed), count, "at {now} ms");
        }
    }

    #[tokio::test]
    async fn periods_are_counted_under_a_limit_and_throttled_ones_in_debt() {
        let ticker = Ticker::start(|| ()).unwrap();
        let [free, within, in_debt] = [None, Some(500), Some(500)].map(|limit| Cpu::new(limit, None));
        in_debt.limit.as_ref().unwrap().charge(0, 3_600_000 * MS);
        let ran = [&free, &within, &in_debt]
            .map(|cpu| futures::FutureExt::now_or_never(cpu.run(&ticker, async {})).is_some());
        assert_eq!(ran, [true, true, false]);
        assert_eq!([free.periods(), within.periods()], [(0, 0), (1, 0)]);
        let (wanted, throttled) = in_debt.periods();
        assert!(wanted > 0 && throttled == wanted, "{throttled} of {wanted}");
    }

    #[test]
    fn who_computes_is_not_taken_for_quick_at_once() {
        let cpu = Cpu::default();
        let computes = |micros| {
            (0..200).for_each(|_| cpu.note_work(Duration::from_micros(micros)));
            cpu.computes()
        };
        assert_eq!([150, 250, 150, 50, 150].map(computes), [false, true, true, false, false]);
    }

    #[test]
    fn idle_time_is_not_saved_beyond_a_period() {
        let tenth = Limit::new(100);
        tenth.charge(1_000 * MS, 10 * MS);
        assert_eq!(tenth.wait(1_000 * MS), None);
        tenth.charge(100_000 * MS, 10 * MS);
        tenth.charge(100_000 * MS, 10 * MS);
        assert_eq!(tenth.wait(100_000 * MS), Some(Duration::from_millis(100)));
    }

    #[test]
    fn several_cores_may_be_used_at_once() {
        // Two guests on two cores for 10 ms are within a limit of two cores.
        let two = Limit::new(2000);
        for now in (1..=100).map(|turn| 1_000 * MS + turn * 10 * MS) {
            two.charge(now, 10 * MS);
            two.charge(now, 10 * MS);
            assert_eq!(two.wait(now), None);
        }
    }
}
