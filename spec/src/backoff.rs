//! Exponential back-off.

use std::time::Duration;

/// The delay after `failures` consecutive failures: none after 0, `base` after 1, then doubling up to `cap`.
pub fn exponential(base: Duration, cap: Duration, failures: u32) -> Duration {
    match failures.checked_sub(1) {
        None => Duration::ZERO,
        Some(doublings) => base.saturating_mul(2_u32.saturating_pow(doublings)).min(cap),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_cap() {
        let delay =
            |failures| exponential(Duration::from_secs(10), Duration::from_secs(60), failures).as_secs();
        assert_eq!([0, 1, 2, 3, 4, 33, u32::MAX].map(delay), [0, 10, 20, 40, 60, 60, 60]);
    }
}
