//! Runs the transport's tasks on the driver's thread, between its rounds.
//!
//! A peer's message thus reaches the member, and the response reaches the network, without waking another thread. On a
//! small machine, such wake-ups are most of the cost of a write.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use crate::inbox::Inbox;

/// A task that ends with the driver.
pub(super) type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// About the shortest sleep that the kernel's timers provide.
const POLL_INTERVAL: Duration = Duration::from_micros(50);

/// The tasks on this thread.
pub(super) struct Turns(Runtime);

impl Turns {
    pub(super) fn start(work: Vec<Work>) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        work.into_iter().for_each(|work| drop(runtime.spawn(work)));
        Ok(Self(runtime))
    }

    /// Drops all tasks, without waiting for their blocking calls, such as name resolution.
    pub(super) fn end(self) {
        self.0.shutdown_background();
    }

    /// Polls every ready task, so that queued messages have been passed to the kernel on return.
    pub(super) fn poll_tasks(&self) {
        self.0.block_on(tokio::task::yield_now());
    }

    /// Runs the tasks until the inbox has an item, for at most `timeout`.
    pub(super) fn until_filled<T>(&self, inbox: &Inbox<T>, timeout: Duration) {
        self.0.block_on(async {
            tokio::task::yield_now().await;
            if !timeout.is_zero() {
                // The caller checks the inbox next in either case.
                drop(tokio::time::timeout(timeout, inbox.filled()).await);
            }
        });
    }

    /// Runs the tasks until `more` additional items have arrived, for at most `timeout`.
    #[expect(
        clippy::disallowed_methods,
        reason = "the thread serves nobody else, and tokio's timers are too coarse"
    )]
    pub(super) fn gather<T>(&self, inbox: &Inbox<T>, more: usize, timeout: Duration) {
        let (begun, wanted) = (Instant::now(), inbox.len() + more);
        self.poll_tasks();
        while inbox.len() < wanted && begun.elapsed() < timeout {
            thread::sleep(POLL_INTERVAL);
            self.poll_tasks();
        }
    }
}
