//! Back-off, rate limits, and the text of an error with its causes. Nothing here reads a clock.
#![doc(hidden)]

mod token_bucket;

use std::error::Error;
use std::time::Duration;

pub use self::token_bucket::{TokenBucket, nanos};

/// The delay after `failures` consecutive failures: none after 0, `base` after 1, then doubling up to `cap`.
pub fn exponential(base: Duration, cap: Duration, failures: u32) -> Duration {
    match failures.checked_sub(1) {
        None => Duration::ZERO,
        Some(doublings) => base.saturating_mul(2_u32.saturating_pow(doublings)).min(cap),
    }
}

/// Counts consecutive failures, for [`exponential`] delays.
#[derive(Clone, Debug)]
pub struct Backoff {
    base: Duration,
    cap: Duration,
    failures: u32,
}

impl Backoff {
    /// The first delay is `base`.
    pub const fn new(base: Duration, cap: Duration) -> Backoff {
        Backoff { base, cap, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        exponential(self.base, self.cap, self.failures)
    }

    /// Starts again at the first delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// The causes of an error, outermost first, without the error itself.
pub fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// An error and its causes on one line. A cause that an outer message already quotes is left out.
pub fn chain(error: &dyn Error) -> String {
    causes(error).map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_cap() {
        let (base, cap) = (Duration::from_secs(10), Duration::from_secs(60));
        let delay = |failures| exponential(base, cap, failures).as_secs();
        assert_eq!([0, 1, 2, 3, 4, 33, u32::MAX].map(delay), [0, 10, 20, 40, 60, 60, 60]);
        let mut backoff = Backoff::new(base, cap);
        assert_eq!([(); 4].map(|()| backoff.next_delay().as_secs()), [10, 20, 40, 60]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), base);
    }

    #[derive(Debug)]
    struct Failure(&'static str, Option<Box<Failure>>);

    impl std::fmt::Display for Failure {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Failure {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(self.1.as_deref()?)
        }
    }

    #[test]
    fn a_chain_has_each_cause_once() {
        let texts = ["refused", "dial: refused", "request failed"];
        let error = texts.into_iter().fold(None, |cause, text| Some(Box::new(Failure(text, cause)))).unwrap();
        assert_eq!(chain(&error), "request failed: dial: refused");
    }
}
