//! Exponential back-off.

use std::time::Duration;

/// The delay after `failures` consecutive failures: none after 0, `base` after 1, then doubling up to `cap`.
pub fn exponential(base: Duration, cap: Duration, failures: u32) -> Duration {
    isopod_retry::exponential(base, cap, failures)
}
