//! The thread that increments the engines' epoch, which makes every running guest yield.
//!
//! It sleeps while no guest runs, so that an idle node stays idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The longest that a guest runs without yielding: about a thousand times the cost of a yield.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(2);
/// The thread goes idle after this long without a guest, and then ticks at this interval, which bounds a missed wake-up.
const IDLE: Duration = Duration::from_secs(1);

/// Dropping it stops the thread.
pub(super) struct Ticker {
    flags: Arc<Flags>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Flags {
    /// A guest has run since the last tick.
    guest_ran: AtomicBool,
    is_idle: AtomicBool,
    is_stopped: AtomicBool,
}

impl Ticker {
    pub(super) fn start(mut tick: impl FnMut() + Send + 'static) -> std::io::Result<Self> {
        let flags = Arc::<Flags>::default();
        let shared = flags.clone();
        let thread = std::thread::Builder::new().name("isopod-epoch".into()).spawn(move || {
            let mut unused = Duration::ZERO;
            while !shared.is_stopped.load(Ordering::Acquire) {
                let guest_ran = shared.guest_ran.swap(false, Ordering::AcqRel);
                unused = if guest_ran { Duration::ZERO } else { unused + TIME_SLICE };
                shared.is_idle.store(unused >= IDLE, Ordering::Release);
                std::thread::park_timeout(if unused >= IDLE { IDLE } else { TIME_SLICE });
                tick();
            }
        })?;
        Ok(Self { flags, thread: Some(thread) })
    }

    /// To be called before each time slice. Costs two loads on a busy node.
    pub(super) fn guest_runs(&self) {
        let Flags { guest_ran, is_idle, .. } = &*self.flags;
        if !guest_ran.load(Ordering::Relaxed) {
            guest_ran.store(true, Ordering::Relaxed);
        }
        if is_idle.load(Ordering::Relaxed) && is_idle.swap(false, Ordering::AcqRel) {
            self.unpark();
        }
    }

    /// Returns after the last tick.
    #[cfg(test)]
    pub(super) fn stop_and_wait(&self) {
        self.stop();
        while self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            std::thread::yield_now();
        }
    }

    fn stop(&self) {
        self.flags.is_stopped.store(true, Ordering::Release);
        self.unpark();
    }

    fn unpark(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stop();
        // A panic of the thread has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goes_idle_without_guests_and_wakes_for_one() {
        let (sender, ticks) = std::sync::mpsc::channel();
        let ticker = Ticker::start(move || sender.send(()).unwrap()).unwrap();
        assert!(ticks.iter().any(|()| ticker.flags.is_idle.load(Ordering::Acquire)));
        ticker.guest_runs();
        assert!(ticks.iter().any(|()| !ticker.flags.is_idle.load(Ordering::Acquire)));
    }
}
