//! Notices when the threads of a lower priority do not come for the turns that wait.
//!
//! They cannot say so themselves: one that has given the processor to a busy program gets it back a fifth of a second later, and
//! one whose guest cannot be interrupted is held up in its turn.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Shared;

/// For so many ticks a turn may wait though a core is free of guests. Ticks and not a time: a virtual machine may stop as a whole, and
/// nobody has wanted its processors then.
const TICKS: u32 = 6;
/// Threads are held up when none has ended its turn in so many ticks, of which the first would have interrupted its guest.
const HELD_UP_TICKS: u32 = 3;

/// Looks at the turns from a thread of an ordinary priority.
pub(crate) struct Lookout {
    shared: Arc<Shared>,
    /// As many as each crew has threads.
    cores: usize,
    /// How many turns had been given at the last tick.
    given: u64,
    /// Ticks at which a turn waited and a core was free of guests, and no thread came.
    unattended: u32,
    /// Ticks at which all threads were in the same turns as before.
    unmoved: u32,
}

impl Lookout {
    pub(super) fn new(shared: Arc<Shared>, cores: usize) -> Self {
        Self { shared, cores, given: 0, unattended: 0, unmoved: 0 }
    }

    /// Never waits: the epoch must go on.
    pub(crate) fn tick(&mut self) {
        let Ok(mut turns) = self.shared.turns.try_lock() else { return };
        let has_moved = std::mem::replace(&mut self.given, turns.given) != turns.given;
        let working = self.shared.working.load(Ordering::Relaxed);
        self.unmoved = if has_moved || working < self.cores { 0 } else { self.unmoved + 1 };
        if self.unmoved == HELD_UP_TICKS {
            (self.unmoved, turns.are_held_up) = (0, true);
            self.shared.held_up.notify_one();
        }
        // A thread that waits behind the guests' own tasks is not kept from its work by others.
        let busy = working + usize::from(self.shared.are_tasks_running.load(Ordering::Relaxed));
        let is_one_free = busy < self.cores;
        self.unattended = if has_moved || turns.is_empty() || !is_one_free { 0 } else { self.unattended + 1 };
        if self.unattended == TICKS {
            self.unattended = 0;
            self.shared.press(turns);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use async_task::Builder;

    use super::*;
    use crate::background::turns::Payer;

    /// Whether the machine counts as pressed after many ticks, with so many turns waiting at first and `between` before each tick.
    fn is_pressed_after(waiting: u32, between: impl Fn(&Shared)) -> bool {
        let shared = Arc::new(Shared::default());
        for _ in 0..waiting {
            let (turn, task) =
                Builder::new().metadata(Payer::new(Arc::default(), false)).spawn(|_| async {}, drop);
            task.detach();
            shared.push(turn);
        }
        let (begin, mut lookout) = (Instant::now(), Lookout::new(shared.clone(), 2));
        for _ in 0..2 * TICKS {
            between(&shared);
            lookout.tick();
        }
        shared.turns().is_pressed(begin)
    }

    #[test]
    fn a_turn_for_which_no_free_thread_comes_is_pressure() {
        let working = |threads| move |shared: &Shared| shared.working.store(threads, Ordering::Relaxed);
        assert!(is_pressed_after(1, working(0)));
        assert!(is_pressed_after(1, working(1)));
        assert!(!is_pressed_after(1, working(2)), "all have long turns");
        let beside_tasks = |shared: &Shared| {
            working(1)(shared);
            shared.are_tasks_running.store(true, Ordering::Relaxed);
        };
        assert!(!is_pressed_after(1, beside_tasks), "the other core runs their tasks");
        assert!(!is_pressed_after(0, working(0)), "nothing waits");
        assert!(
            !is_pressed_after(3 * TICKS, |shared| drop(shared.turns().pop())),
            "many wait, and are given"
        );
    }
}
