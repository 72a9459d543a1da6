//! What a guest's turns say of where it belongs.
//!
//! A guest *lasts* once it has worked on one request for long. From then on a turn of it is *heavy* if it is not quick, or if one
//! such turn of all its container's guests that last is not. A container has an allowance for heavy turns, wherever they are taken. While that is spent, the guests that take them
//! belong in the background. It is filled by time and not by light turns, of which a guest can take as many as it likes.
//! They belong there, too, while an instance of their container is unwieldy, whose next turn may take a second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::cores;
use crate::cpu::{QUICK, Stopwatch};
use crate::meter::{Counted, Meter};

/// A guest that takes more turns for one request works as long as several guests do.
pub(super) const TURNS_USUAL: u32 = 4;
/// Who has worked on a request for less has kept nobody waiting for long, whatever its turns were.
const LASTING: Duration = QUICK.saturating_mul(TURNS_USUAL);
/// After so many turns in a row that would have harmed nobody, a guest leaves the background.
pub(super) const CALM_TURNS: u32 = 8;

/// Told of each request that an instance begins to work on, if it answers more than one.
#[derive(Clone, Default)]
pub(crate) struct Tally(Arc<AtomicU32>);

impl Tally {
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn take(&self) -> u32 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// The turns of one guest so far. It goes where the guest goes.
pub(super) struct Pace {
    meter: Arc<Meter>,
    tally: Option<Tally>,
    worked: Duration,
    /// The part of that since it was last asked something.
    on_request: Duration,
    longest: Duration,
    /// While that part is [`LASTING`] or more.
    lasting: Option<Counted>,
    /// Since then it has had a heavy turn, which may have been the machine's fault; the next ones are timed exactly.
    is_suspect: bool,
    calm_turns: u32,
}

impl Pace {
    pub(super) fn new(meter: Arc<Meter>, tally: Option<Tally>) -> Self {
        let [worked, on_request, longest] = [Duration::ZERO; 3];
        Self { meter, tally, worked, on_request, longest, lasting: None, is_suspect: false, calm_turns: 0 }
    }

    /// Times its next turn.
    pub(super) fn stopwatch(&self) -> Stopwatch {
        if self.is_suspect { Stopwatch::exact() } else { self.meter.cpu.stopwatch() }
    }

    /// Counts a turn after which it goes on. Returns whether it must do so in the background.
    pub(super) fn count(&mut self, turn: Duration, is_exact: bool) -> bool {
        let asked = self.tally.as_ref().map_or(0, Tally::take);
        if asked > 0 {
            (self.on_request, self.lasting, self.is_suspect) = (Duration::ZERO, None, false);
        }
        // Many quick requests in one turn are no worse than as many instances that answer one each.
        let each = turn / asked.max(1);
        self.worked += turn;
        self.on_request += each;
        self.longest = self.longest.max(each);
        if self.on_request >= LASTING && self.lasting.is_none() {
            self.lasting = Some(Counted::begin(&self.meter, |meter| &meter.lasting).0);
        }
        let is_heavy = self.lasting.is_some() && each.saturating_mul(self.in_line()) >= QUICK;
        if is_heavy && is_exact {
            // A turn of twice the length is met by twice as many others, and each of them waits twice as long.
            self.meter.heavy.owe(turn.mul_f32(each.div_duration_f32(QUICK).max(1.0)));
        }
        self.is_suspect |= is_heavy;
        let is_too_much = self.is_suspect && self.meter.heavy.is_spent();
        if is_too_much {
            self.calm_turns = 0;
        } else if !self.meter.cpu.is_overdrawn() {
            self.calm_turns = self.calm_turns.saturating_add(1);
        }
        (is_heavy && is_too_much) || self.meter.is_unwieldy()
    }

    /// How many of its container's guests that last there are for each thread that serves.
    fn in_line(&self) -> u32 {
        self.meter.lasting.load(Ordering::Relaxed).div_ceil(cores()).try_into().unwrap_or(u32::MAX)
    }

    /// Whether it may leave the background.
    pub(super) fn is_calm(&self) -> bool {
        self.calm_turns >= CALM_TURNS && !self.meter.is_unwieldy()
    }

    /// The longest that it worked on one request in one go.
    pub(super) fn longest(&self) -> Duration {
        self.longest
    }

    /// For how long it kept others waiting, now that it has ended with a turn of `last`. Whoever waits in between, as for an
    /// answer, lets others have their turn; but not if it waits all the time. All the requests of an instance that answered many
    /// say nothing of one.
    pub(super) fn end(&self, last: Duration) -> Duration {
        match self.tally {
            Some(_) => Duration::ZERO,
            None => self.longest.max(last).max((self.worked + last) / TURNS_USUAL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    fn guests(count: usize, tally: Option<Tally>) -> Vec<Pace> {
        let meter = Arc::new(Meter::default());
        (0..count).map(|_| Pace::new(meter.clone(), tally.clone())).collect()
    }

    /// Whether one of them must leave, when each in turn takes these turns, round after round. They take no time by the clock.
    fn one_leaves(guests: &mut [Pace], turns: &[u64], before: impl Fn()) -> bool {
        turns.iter().cycle().take(1000).any(|turn| {
            guests.iter_mut().any(|guest| {
                before();
                guest.count(micros(*turn), true)
            })
        })
    }

    #[test]
    fn heavy_turns_count_whatever_lies_between_them() {
        for turns in [&[1500, 1][..], &[[1500].as_slice(), &[1; 100]].concat(), &[700], &[200]] {
            assert!(one_leaves(&mut guests(1, None), turns, || ()), "{turns:?}");
        }
    }

    #[test]
    fn quick_turns_count_only_in_a_crowd() {
        assert!(!one_leaves(&mut guests(cores(), None), &[199], || ()));
        assert!(!one_leaves(&mut guests(9 * cores(), None), &[20], || ()));
        assert!(one_leaves(&mut guests(10 * cores(), None), &[20], || ()));
    }

    #[test]
    fn instances_that_answer_quickly_are_no_crowd_however_many_they_answer_in_a_turn() {
        let tally = Tally::default();
        let mut kept = guests(8 * cores(), Some(tally.clone()));
        assert!(!one_leaves(&mut kept, &[700], || tally.add()));
        assert!(!one_leaves(&mut kept, &[1500], || (0..10).for_each(|_| tally.add())));
        assert!(one_leaves(&mut kept, &[150], || ()), "they answer no more");
    }

    #[test]
    fn a_turn_that_only_the_clock_calls_long_costs_nothing_and_has_the_next_timed_exactly() {
        let mut guest = Pace::new(Arc::default(), None);
        assert!(!guest.stopwatch().is_exact());
        assert!(!guest.count(Duration::from_secs(1), false));
        assert!(guest.stopwatch().is_exact());
    }

    #[test]
    fn an_instance_that_was_slow_to_start_comes_back_though_others_are_starting() {
        let tally = Tally::default();
        let [mut started, mut starting] = guests(2, Some(tally.clone())).try_into().ok().expect("two");
        assert!(started.count(micros(2000), true));
        for _ in 0..CALM_TURNS {
            assert!(starting.count(micros(2000), true));
            tally.add();
            started.count(micros(300), true);
        }
        assert!(started.is_calm());
    }

    #[test]
    fn only_the_guests_that_take_heavy_turns_pay_for_them() {
        let [mut heavy, mut quick] = guests(2, None).try_into().ok().expect("two");
        for _ in 0..2 * CALM_TURNS {
            heavy.count(micros(2000), true);
            assert!(!quick.count(micros(50), true));
        }
        assert!(quick.is_calm() && !heavy.is_calm());
    }
}
