//! Delays emptying a terminating namespace or CRD until deletions in it have stopped.
//!
//! A client that deletes a manifest deletes the namespace first and then each object in it, and would otherwise get
//! NotFound errors.

use std::time::Duration;

use jiff::Timestamp;

/// Emptying starts once the contents have not changed for this long ...
const QUIET: Duration = Duration::from_millis(500);
/// ... or at the latest this long after the deletion was seen, which is Kubernetes' delay for namespaces.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Decides when to start emptying one namespace or CRD.
#[derive(Debug, Default)]
pub(crate) struct Debounce {
    /// When the deletion was first seen, and when the contents last changed.
    seen: Option<(Timestamp, Timestamp)>,
    /// The contents have changed since the last call of `wait`.
    is_disturbed: bool,
    has_begun: bool,
}

impl Debounce {
    /// Records that the contents have changed.
    pub(crate) fn disturb(&mut self) {
        self.is_disturbed = true;
    }

    /// The remaining delay. Once it has reached zero, it stays zero.
    pub(crate) fn wait(&mut self, now: Timestamp) -> Duration {
        let (first, last) = self.seen.get_or_insert((now, now));
        if std::mem::take(&mut self.is_disturbed) {
            *last = now;
        }
        // Setting the clock back must not extend the delay.
        let left =
            |since: Timestamp, time: Duration| time.saturating_sub(now.duration_since(since).unsigned_abs());
        let wait = left(*last, QUIET).min(left(*first, TIMEOUT));
        self.has_begun |= wait.is_zero();
        if self.has_begun { Duration::ZERO } else { wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_time_once_nothing_changes() {
        let waits = |changes: &[i64], asked: &[i64]| {
            let mut debounce = Debounce::default();
            let mut moments: Vec<(i64, bool)> = changes.iter().map(|change| (*change, true)).collect();
            moments.extend(asked.iter().map(|asked| (*asked, false)));
            moments.sort_unstable();
            let wait = |(moment, is_change)| {
                if is_change {
                    debounce.disturb();
                }
                debounce.wait(Timestamp::from_millisecond(moment).expect("a time")).as_millis()
            };
            moments.into_iter().map(wait).collect::<Vec<_>>()
        };
        assert_eq!(waits(&[], &[0, 200, 500]), [500, 300, 0]);
        assert_eq!(waits(&[300, 600], &[0, 1100]), [500, 500, 500, 0]);
        // The controller's own deletions are changes too.
        assert_eq!(waits(&[510], &[0, 500]), [500, 0, 0]);
        let busy: Vec<i64> = (0..=50).map(|change| change * 100).collect();
        assert_eq!(waits(&busy, &[]).last(), Some(&0), "nobody holds it up for ever");
    }
}
