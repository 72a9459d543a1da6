//! Estimates how much of its initial memory an instance has written.
//!
//! The engine reports only growth. For instances with a large initial memory, the thread's page faults during each time slice are
//! counted. That includes faults of the host and of reads, so the estimate is never too low. It is capped at the initial size.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::Poll;

use nix::sys::resource::{UsageWho, getrusage};

use crate::resources::meter::Meter;

/// Writes up to this are not charged, like the stack. Rust and C guests start with less and are not measured.
const OWN_BYTES: usize = 2 << 20;

/// The instances of a container have written more than its limit.
#[derive(Debug, thiserror::Error)]
#[error("the container's instances together exceed its memory limit")]
pub(crate) struct DirtyPagesExceeded;

/// The account of one instance, in bytes.
pub(crate) struct DirtyPages {
    meter: Arc<Meter>,
    limit: usize,
    /// The initial size, and the growth since.
    first: AtomicUsize,
    grown: AtomicUsize,
    /// The bytes of the pages that faulted during its time slices.
    touched: AtomicUsize,
    /// The bytes charged to the container so far.
    charged: AtomicUsize,
    /// Whether it is waiting for memory to grow.
    waits: AtomicBool,
}

/// Marks an instance as waiting. Its written pages are not released while it waits.
pub(super) struct Waiting<'a>(&'a DirtyPages);

impl DirtyPages {
    pub(super) fn new(meter: Arc<Meter>, limit: usize) -> Self {
        let [first, grown, touched, charged] = [0; 4].map(AtomicUsize::new);
        Self { meter, limit, first, grown, touched, charged, waits: AtomicBool::new(false) }
    }

    fn current_limit(&self) -> usize {
        self.meter.resized_memory_limit().unwrap_or(self.limit)
    }

    /// Records the size of the instance.
    pub(super) fn resize(&self, first: usize, grown: usize) {
        self.first.store(first, Relaxed);
        self.grown.store(grown, Relaxed);
        if first > OWN_BYTES {
            self.meter.growth.begins_large.store(true, Relaxed);
        }
    }

    /// Runs the instance, and fails it after a time slice that takes its container over the limit.
    pub(crate) async fn watch<T>(
        account: Option<Arc<Self>>,
        guest: impl Future<Output = wasmtime::Result<T>>,
    ) -> wasmtime::Result<T> {
        let mut guest = pin!(guest);
        let turn = |cx: &mut std::task::Context<'_>| {
            let watched = account.as_ref().filter(|account| account.meter.growth.begins_large.load(Relaxed));
            let Some(account) = watched else { return guest.as_mut().poll(cx) };
            let before = faults();
            let polled = guest.as_mut().poll(cx);
            let bytes = faults().saturating_sub(before) * rustix::param::page_size();
            if polled.is_pending() && !account.touch(bytes) {
                Poll::Ready(Err(DirtyPagesExceeded.into()))
            } else {
                polled
            }
        };
        poll_fn(turn).await
    }

    /// Whether this is one of several instances that together have written most of the limit. The count only rises, so
    /// long-lived instances must be retired early.
    pub(super) fn should_retire(&self) -> bool {
        let (own, all) = (self.charged.load(Relaxed), self.meter.growth.written());
        0 < own && own < all && all > self.current_limit() / 4 * 3
    }

    /// Counts the instance as waiting until the guard is dropped.
    pub(super) fn waiting(&self) -> Waiting<'_> {
        self.waits.store(true, Relaxed);
        self.meter.growth.stuck_written.fetch_add(self.charged.load(Relaxed), SeqCst);
        Waiting(self)
    }

    /// Charges faulted bytes; returns false if the container exceeds its limit. Growth is already charged, written or
    /// not.
    fn touch(&self, bytes: usize) -> bool {
        let touched = self.touched.fetch_add(bytes, Relaxed) + bytes;
        let of_first = touched.saturating_sub(self.grown.load(Relaxed)).min(self.first.load(Relaxed));
        let counts = of_first.saturating_sub(OWN_BYTES);
        let more = counts.saturating_sub(self.charged.fetch_max(counts, Relaxed));
        // The time slice in which it started waiting is charged afterwards.
        if self.waits.load(Relaxed) {
            self.meter.growth.stuck_written.fetch_add(more, SeqCst);
        }
        more == 0 || self.meter.growth.write(more, self.current_limit())
    }
}

impl Drop for DirtyPages {
    fn drop(&mut self) {
        self.meter.growth.forget_written(*self.charged.get_mut());
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waits.store(false, Relaxed);
        self.0.meter.growth.stuck_written.fetch_sub(self.0.charged.load(Relaxed), SeqCst);
    }
}

/// This thread's page faults so far. Each is one page, since the runtime disables huge pages.
fn faults() -> usize {
    let usage = getrusage(UsageWho::RUSAGE_THREAD);
    let count = usage.map_or(0, |usage| usage.minor_page_faults() + usage.major_page_faults());
    usize::try_from(count).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Instances of one container with a limit of 32 MiB, each with an initial 20 MiB.
    fn instances<const N: usize>() -> [DirtyPages; N] {
        let meter = Arc::<Meter>::default();
        [(); N].map(|()| DirtyPages::new(meter.clone(), 32 * MIB)).map(|instance| {
            instance.resize(20 * MIB, 0);
            instance
        })
    }

    #[test]
    fn instances_share_the_limit_by_what_they_write_beyond_their_own() {
        let [first, second, third] = instances();
        assert!(first.touch(1000 * MIB), "no more than it began with");
        assert!(second.touch(16 * MIB) && third.touch(OWN_BYTES));
        assert!(!third.touch(1));
        drop((first, third));
        assert!(second.touch(4 * MIB));
    }

    #[test]
    fn pages_that_were_grown_do_not_count_twice() {
        let [first, second] = instances();
        assert!(first.touch(20 * MIB) && first.meter.growth.try_add(12 * MIB, first.limit, 20 * MIB));
        second.resize(20 * MIB, 12 * MIB);
        assert!(second.touch(16 * MIB));
        assert!(!second.touch(1));
    }

    #[test]
    fn what_was_written_leaves_less_to_grow_by() {
        let [first, second] = instances();
        assert!(first.touch(20 * MIB) && second.touch(12 * MIB));
        let grows = |bytes| first.meter.growth.try_add(bytes, first.limit, 20 * MIB);
        assert!(grows(4 * MIB) && !grows(1));
    }

    #[tokio::test]
    async fn instances_do_not_wait_for_what_those_have_written_that_wait() {
        let [first, second] = instances();
        let (growth, limit) = (&first.meter.growth, first.limit);
        assert!(first.touch(16 * MIB) && second.touch(18 * MIB));
        let mut more = Box::pin(growth.add(6 * MIB, limit, 20 * MIB, 0, Some(&first)));
        assert!((&mut more).now_or_never().is_none());
        assert!(first.touch(2 * MIB), "in the turn in which it began to wait");
        assert_eq!(growth.add(MIB, limit, 20 * MIB, 0, Some(&second)).now_or_never(), Some(false));
        drop(second);
        assert!(more.await);
        assert_eq!(growth.stuck_written.load(SeqCst), 0);
    }

    #[test]
    fn instances_that_have_written_most_of_the_limit_together_are_worn() {
        let [first, second, unused] = instances();
        assert!(first.touch(20 * MIB) && second.touch(8 * MIB) && !first.should_retire());
        assert!(
            second.touch(1) && first.should_retire() && second.should_retire() && !unused.should_retire()
        );
        drop(first);
        assert!(!second.should_retire());
    }
}
