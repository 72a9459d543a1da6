//! `--smoke`: shrinks counts and durations, to check in seconds that a benchmark works.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

static ENABLED: AtomicBool = AtomicBool::new(false);

pub(crate) fn enable() {
    ENABLED.store(true, Ordering::Relaxed);
}

/// `full`, or a hundredth of it (rounded up) in a smoke test.
pub(crate) fn count(full: usize) -> usize {
    if ENABLED.load(Ordering::Relaxed) { full.div_ceil(100) } else { full }
}

/// `full`, or a twentieth of it in a smoke test.
pub(crate) fn time(full: Duration) -> Duration {
    if ENABLED.load(Ordering::Relaxed) { full / 20 } else { full }
}
