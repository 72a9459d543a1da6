//! Measures the CPU time of a time slice.
//!
//! The wall clock would charge a guest for time in which its thread was descheduled. The thread's CPU clock does not, but reading it
//! is a system call, which a short request would notice. So short slices are timed by the wall clock, and longer ones by both.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The largest error of a measurement.
const PRECISION: Duration = Duration::from_micros(200);

thread_local! {
    /// The last reading of this thread's CPU clock, and when it was taken.
    static READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// The result of `slice`, and the CPU time that it used.
pub(super) fn measure<T>(slice: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    let recent = READING.get().filter(|(at, _)| start.duration_since(*at) < PRECISION);
    let (at, before) = recent.unwrap_or_else(|| (start, thread_cpu_time()));
    READING.set(Some((at, before)));
    let output = slice();
    let elapsed = start.elapsed();
    (
        output,
        if elapsed < PRECISION { elapsed } else { elapsed.min(thread_cpu_time().saturating_sub(before)) },
    )
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_on_the_cpu_counts() {
        let time = 500 * PRECISION;
        let (_sender, receiver) = std::sync::mpsc::channel::<()>();
        assert!(measure(|| receiver.recv_timeout(time)).1 < time / 2);
        let compute = || {
            let start = thread_cpu_time();
            while thread_cpu_time() < start + time {}
        };
        assert!(measure(compute).1 > time / 2);
    }
}
