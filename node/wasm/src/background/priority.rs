//! What a thread asks of the kernel's scheduler: a lower priority, and how long it was kept waiting.

use std::io;
use std::time::Duration;

/// What a thread does to one that runs where it wakes up.
#[derive(Clone, Copy)]
pub(super) enum Waking {
    /// It may take its place at once.
    Interrupts = libc::SCHED_OTHER as isize,
    /// It waits. A thread that serves and wakes it would otherwise wait behind its whole turn at times, whatever their priorities.
    Waits = libc::SCHED_BATCH as isize,
}

/// Has this thread [`give_way`], where the kernel lets it.
pub(super) fn yield_to_others(nice: i32, slice: Duration, waking: Waking) {
    if let Err(error) = give_way(nice, slice, waking) {
        tracing::debug!(%error, "guests that compute for long keep others waiting");
    }
}

/// Lowers this thread's priority by `nice`, and lets every thread that wakes up interrupt it: without that it may go on for a
/// millisecond or two, since the kernel avoids to change threads. Linux does so from 6.12 on; earlier ones take the priority
/// only.
#[expect(unsafe_code, reason = "no library has this system call for threads without a deadline")]
fn give_way(nice: i32, slice: Duration, waking: Waking) -> io::Result<()> {
    let wanted = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: waking as u32,
        sched_flags: 0,
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: slice.as_nanos() as u64,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: it reads `size` bytes of the structure, and keeps no pointer to it; 0 is this thread, and no flag is set.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// How long this thread has waited for a processor since it began; `None` if the kernel does not count that.
pub(super) fn delay() -> Option<Duration> {
    let counts = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    counts.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}
