//! Polling for a condition with a deadline, which is the only way that tests wait.

use std::time::{Duration, Instant};

/// The timeout for anything that must happen eventually, even on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it returns a value; panics with `what` and the last error after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn eventually<T>(what: &str, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    let mut pause = Duration::from_millis(5);
    loop {
        let error = match condition() {
            Ok(value) => return value,
            Err(error) => error,
        };
        assert!(start.elapsed() < WAIT_TIMEOUT, "{what} did not happen within {WAIT_TIMEOUT:?}: {error}");
        std::thread::park_timeout(pause);
        // Most conditions run kubectl, which takes 70 ms of CPU time, so a long wait polls less often.
        let longest = (start.elapsed() / 8).clamp(Duration::from_millis(200), Duration::from_secs(1));
        pause = (pause * 2).min(longest);
    }
}
