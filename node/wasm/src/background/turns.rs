//! Which guest has the next turn: containers share the threads by what they request, and the guests of each take turns.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_task::Runnable;

use crate::meter::Meter;

/// How long the machine counts as pressed: at first for a moment, since a burst of requests presses it too, and guests of an
/// ordinary priority keep the next ones waiting ...
const PRESSED_FIRST: Duration = Duration::from_millis(8);
/// ... and so many times as long whenever it is found so again within this time after, up to the longest.
const PRESSED_GROWTH: u32 = 4;
const PRESSED_AGAIN: Duration = Duration::from_millis(100);
const PRESSED_MAX: Duration = Duration::from_secs(1);

pub(super) type Turn = Runnable<Payer>;

/// Who pays for a turn.
pub(super) struct Payer {
    pub(super) meter: Arc<Meter>,
    /// Whose request its guest works on, where that is one.
    pub(super) caller: Option<IpAddr>,
    /// It ends other turns, and so comes before them.
    is_first: bool,
    /// Its guest has had a turn before, and may hold what others wait for.
    pub(super) has_begun: AtomicBool,
}

impl Payer {
    pub(super) fn new(meter: Arc<Meter>, is_first: bool) -> Self {
        Self { meter, caller: None, is_first, has_begun: AtomicBool::new(false) }
    }

    /// Pays for a guest that works on what `caller` has asked for.
    pub(super) fn of(meter: Arc<Meter>, caller: Option<IpAddr>) -> Self {
        Self { caller, ..Self::new(meter, false) }
    }
}

#[derive(Default)]
pub(super) struct Turns {
    /// What comes before all containers.
    first: VecDeque<Turn>,
    /// The containers whose guests wait.
    containers: BTreeMap<Rank, Waiting>,
    /// Where each of them stands, by the address of its meter.
    ranks: HashMap<usize, Rank>,
    count: u64,
    /// The relative time of the last turn that was given. Who was away for long starts here: rest is not saved up.
    now: u64,
    /// How many turns were given to the crews.
    pub(super) given: u64,
    /// Until when others want the whole machine, as far as is known, and for how long that was said.
    pressed: Option<(Instant, Duration)>,
    /// No thread has come for one for a while, since all are in the middle of others.
    pub(super) are_held_up: bool,
    pub(super) stopped: bool,
}

/// The time that a container has used in relation to its share, then who has waited for longer.
type Rank = (u64, u64);

/// The turns of one container that wait: one that has begun and one that has not in turn. So neither those that compute for
/// long keep new ones out, nor do many new ones keep for long what those hold that were interrupted.
struct Waiting {
    meter: Arc<Meter>,
    begun: Callers,
    new: Callers,
    is_for_new: bool,
}

/// The callers of one container that wait, each with its turns: one caller after the other has one, however many of them
/// each has asked for.
#[derive(Default)]
struct Callers {
    order: VecDeque<Option<IpAddr>>,
    turns: HashMap<Option<IpAddr>, VecDeque<Turn>>,
}

impl Callers {
    fn push(&mut self, turn: Turn) {
        let caller = turn.metadata().caller;
        let turns = self.turns.entry(caller).or_default();
        if turns.is_empty() {
            self.order.push_back(caller);
        }
        turns.push_back(turn);
    }

    fn pop(&mut self) -> Option<Turn> {
        let caller = self.order.pop_front()?;
        let turns = self.turns.get_mut(&caller).expect("who waits has a turn that waits");
        let turn = turns.pop_front();
        if turns.is_empty() {
            self.turns.remove(&caller);
        } else {
            self.order.push_back(caller);
        }
        turn
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

impl Waiting {
    fn new(meter: Arc<Meter>) -> Self {
        Self { meter, begun: Callers::default(), new: Callers::default(), is_for_new: false }
    }

    fn push(&mut self, turn: Turn) {
        let has_begun = turn.metadata().has_begun.load(Ordering::Relaxed);
        if has_begun { &mut self.begun } else { &mut self.new }.push(turn);
    }

    fn pop(&mut self) -> Option<Turn> {
        let Self { begun, new, is_for_new, .. } = self;
        let (one, other) = if *is_for_new { (new, begun) } else { (begun, new) };
        *is_for_new = !*is_for_new;
        one.pop().or_else(|| other.pop())
    }

    fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.new.is_empty()
    }
}

impl Turns {
    pub(super) fn push(&mut self, turn: Turn) {
        let Payer { meter, is_first, .. } = turn.metadata();
        if *is_first {
            return self.first.push_back(turn);
        }
        let container = Arc::as_ptr(meter).addr();
        let rank = match self.ranks.get(&container) {
            Some(rank) => *rank,
            None => self.rank(container, meter.cpu.share.time()),
        };
        self.containers.entry(rank).or_insert_with(|| Waiting::new(meter.clone())).push(turn);
    }

    /// The next turn, and the relative time at which it is given.
    pub(super) fn pop(&mut self) -> Option<(u64, Turn)> {
        self.given += u64::from(!self.is_empty());
        self.pop_of(|_| true)
    }

    /// The same among some containers; the others keep their places. It does not count as `given`.
    pub(super) fn pop_of(&mut self, is_chosen: impl Fn(&Meter) -> bool) -> Option<(u64, Turn)> {
        if let Some(index) = self.first.iter().position(|turn| is_chosen(&turn.metadata().meter)) {
            return self.first.remove(index).map(|turn| (0, turn));
        }
        let (&rank, _) = self.containers.iter().find(|(_, waiting)| is_chosen(&waiting.meter))?;
        let ((at, _), mut waiting) = self.containers.remove_entry(&rank)?;
        let turn = waiting.pop().expect("containers without turns are forgotten");
        self.now = self.now.max(at);
        let meter = &turn.metadata().meter;
        let container = Arc::as_ptr(meter).addr();
        if waiting.is_empty() {
            self.ranks.remove(&container);
        } else {
            // This turn is not paid for yet: it counts at the next one.
            let rank = self.rank(container, meter.cpu.share.time());
            self.containers.insert(rank, waiting);
        }
        Some((at, turn))
    }

    /// Where a container stands that has used so much, behind all that have used the same.
    fn rank(&mut self, container: usize, used: u64) -> Rank {
        self.count += 1;
        let rank = (used.max(self.now), self.count);
        self.ranks.insert(container, rank);
        rank
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_empty() && self.containers.is_empty()
    }

    /// Others were found to want the whole machine.
    pub(super) fn press(&mut self, now: Instant) {
        let lately = self.pressed.filter(|(until, _)| now < *until + PRESSED_AGAIN);
        let length = lately.map_or(PRESSED_FIRST, |(_, length)| (length * PRESSED_GROWTH).min(PRESSED_MAX));
        self.pressed = Some((now + length, length));
    }

    pub(super) fn is_pressed(&self, now: Instant) -> bool {
        self.pressed.is_some_and(|(until, _)| now < until)
    }
}

#[cfg(test)]
mod tests {
    use async_task::Builder;

    use super::*;
    use crate::background::Shared;

    /// A turn of a guest that has waited before, or is new.
    fn turn(shared: &Arc<Shared>, meter: &Arc<Meter>, has_begun: bool) {
        turn_for(shared, Payer::new(meter.clone(), false), has_begun);
    }

    fn turn_for(shared: &Arc<Shared>, payer: Payer, has_begun: bool) {
        let queue = shared.clone();
        payer.has_begun.store(has_begun, Ordering::Relaxed);
        let (turn, task) = Builder::new().metadata(payer).spawn(|_| async {}, move |turn| queue.push(turn));
        turn.schedule();
        task.detach();
    }

    #[test]
    fn pressure_that_comes_again_at_once_counts_for_longer() {
        let (mut turns, mut now) = (Turns::default(), Instant::now());
        for (after_ms, lasts_ms) in [(0, 8), (12, 32), (99, 128), (0, 512), (12, 1000), (12, 1000), (100, 8)]
        {
            now += Duration::from_millis(after_ms);
            turns.press(now);
            now += Duration::from_millis(lasts_ms - 1);
            assert!(turns.is_pressed(now), "{lasts_ms}");
            now += Duration::from_millis(1);
            assert!(!turns.is_pressed(now), "{lasts_ms}");
        }
    }

    #[test]
    fn nobody_waits_for_all_that_another_container_has_waiting() {
        let shared = Arc::new(Shared::default());
        let (many, one) = (Arc::new(Meter::default()), Arc::new(Meter::default()));
        (0..1000).for_each(|_| turn(&shared, &many, false));
        turn(&shared, &one, false);
        turn(&shared, &many, true);
        let next = || {
            let (_, turn) = shared.turns().pop().expect("there are more");
            let Payer { meter, has_begun, .. } = turn.metadata();
            (Arc::ptr_eq(meter, &one), has_begun.load(Ordering::Relaxed))
        };
        // One that has begun comes first, then the other container.
        assert_eq!([next(), next(), next()], [(false, true), (true, false), (false, false)]);
        (0..999).for_each(|_| assert_eq!(next(), (false, false)));
        assert!(shared.turns().is_empty() && shared.turns().ranks.is_empty());
    }

    #[test]
    fn nobody_waits_for_all_that_another_caller_has_asked_for() {
        let (shared, meter) = (Arc::new(Shared::default()), Arc::new(Meter::default()));
        let callers = [1, 2].map(|number| Some(IpAddr::from([127, 42, 0, number])));
        for caller in [vec![callers[0]; 1000], vec![callers[1]; 2]].concat() {
            turn_for(&shared, Payer::of(meter.clone(), caller), false);
        }
        let next = || shared.turns().pop().expect("there are more").1.metadata().caller;
        let [many, few] = callers;
        assert_eq!([next(), next(), next(), next(), next()], [many, few, many, few, many]);
    }
}
