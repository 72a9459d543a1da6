//! The queue of times at which pods are reconciled again.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::entry::Uid;

/// Timers ordered by time. The owner stores each pod's time and removes it when obsolete, so that short-lived pods
/// leave no timers behind.
#[derive(Debug, Default)]
pub(super) struct Timers(BTreeSet<(Timestamp, Uid)>);

impl Timers {
    /// Reschedules a pod's timer; `None` means no timer.
    pub(super) fn shift(&mut self, uid: &Uid, from: Option<Timestamp>, to: Option<Timestamp>) {
        if let Some(from) = from {
            self.0.remove(&(from, uid.clone()));
        }
        self.0.extend(to.map(|to| (to, uid.clone())));
    }

    pub(super) fn next(&self) -> Option<Timestamp> {
        self.0.first().map(|(at, _)| *at)
    }

    pub(super) fn pop_due(&mut self, now: Timestamp) -> Option<Uid> {
        let due = self.next().is_some_and(|at| at <= now);
        if due { self.0.pop_first().map(|(_, uid)| uid) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_what_is_due_in_order_and_keeps_nothing_of_a_time_that_was_moved() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let mut timers = Timers::default();
        for (seconds, uid) in [(30, "c"), (600, "a"), (20, "b")] {
            timers.shift(&uid.into(), None, Some(at(seconds)));
        }
        timers.shift(&"a".into(), Some(at(600)), Some(at(10)));
        assert_eq!(timers.next(), Some(at(10)));
        assert_eq!(timers.pop_due(at(9)), None);
        assert_eq!(timers.pop_due(at(20)).as_deref(), Some("a"));
        assert_eq!(timers.pop_due(at(20)).as_deref(), Some("b"));
        assert_eq!(timers.pop_due(at(20)), None);
        timers.shift(&"c".into(), Some(at(30)), None);
        assert_eq!(timers.next(), None);
    }
}
