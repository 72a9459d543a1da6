//! Watchers that resume on another member whenever theirs is gone. They must see every change once and in order, or get
//! an error.

use std::task::{Context, Poll, Waker};

use super::oracle::{Check, Oracle, Violation, violation};
use crate::state::{KeyRange, Revision};
use crate::store::Store;
use crate::watch::{Watch, WatchEnd};

pub(super) struct Watcher {
    range: KeyRange,
    /// The member's index and start count.
    pub(super) at: usize,
    life: u64,
    watch: Option<Watch>,
    /// Everything up to here was seen.
    position: Revision,
}

/// The result of polling a watcher.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Look {
    /// The number of changes seen.
    Saw(u64),
    /// It has to resume elsewhere or restart.
    Ended,
    /// Its position was compacted; it read the state and continues from there.
    Compacted,
}

/// Maximum batches per poll.
const BATCHES_MAX: usize = 8;

impl Watcher {
    pub(super) fn new(range: KeyRange, at: usize) -> Self {
        Self { range, at, life: 0, watch: None, position: Revision::FIRST }
    }

    /// Reads the available events from this run of the member.
    pub(super) fn look(&mut self, store: &Store, life: u64, oracle: &Oracle) -> Result<Look, Violation> {
        if self.life != life || self.watch.is_none() {
            self.life = life;
            match store.watch(self.range.clone(), self.position) {
                Ok(watch) => self.watch = Some(watch),
                Err(WatchEnd::Closed) => return Ok(Look::Ended),
                Err(_) => return Ok(self.relist(store)),
            }
        }
        self.check_progress(oracle)?;
        let mut seen = 0;
        for _ in 0..BATCHES_MAX {
            let watch = self.watch.as_mut().expect("it was made");
            let next = std::pin::pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop()));
            match next {
                Poll::Pending => break,
                Poll::Ready(Ok(batch)) => {
                    let last = batch.last().map_or(self.position, |event| event.revision);
                    let happened = oracle.changes(&self.range, self.position, last);
                    if happened.is_some_and(|happened| !happened.eq(batch.iter())) {
                        violation!(
                            "a watch from {} on shows {batch:?}, which is not what happened",
                            self.position
                        );
                    }
                    seen += batch.len() as u64;
                    self.position = last;
                }
                Poll::Ready(Err(WatchEnd::Closed)) => {
                    self.watch = None;
                    return Ok(Look::Ended);
                }
                Poll::Ready(Err(_)) => return Ok(self.relist(store)),
            }
        }
        self.check_progress(oracle)?;
        Ok(Look::Saw(seen))
    }

    /// Whether it could resume at its position on this store.
    pub(super) fn goes_on(&self, store: &Store) -> bool {
        store.watch(self.range.clone(), self.position).is_ok()
    }

    pub(super) fn leave(&mut self, at: usize) {
        self.at = at;
        self.watch = None;
    }

    /// Reads the state and watches from its revision, as a client does after a compaction error.
    fn relist(&mut self, store: &Store) -> Look {
        self.watch = None;
        let revision = store.snapshot().revision();
        if revision < self.position {
            // This member lags behind: a client would read from another one.
            return Look::Ended;
        }
        self.position = revision;
        Look::Compacted
    }

    /// Checks that the watch has delivered every event up to its reported progress.
    fn check_progress(&mut self, oracle: &Oracle) -> Check {
        let Some(watch) = &self.watch else { return Ok(()) };
        let progress = watch.progress();
        let missed =
            oracle.changes(&self.range, self.position, progress).and_then(|mut missed| missed.next());
        if let Some(missed) = missed {
            violation!("a watch claims progress {progress} and has not shown {missed:?}");
        }
        self.position = self.position.max(progress);
        Ok(())
    }
}
