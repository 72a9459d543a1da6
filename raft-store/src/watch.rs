//! Committed changes since a revision: every change once, in order, no gap, or an explicit end.

use std::sync::Arc;

use tokio::sync::Notify;

pub use crate::event::{Event, EventKind, WatchEnd};
use crate::history::{Cursor, Read};
use crate::shared::Shared;
use crate::state::Revision;

/// A stream of changes of a key range, in batches: all events of a batch are in order, and no revision is split
/// between two batches. Holds no queue: the store's history is shared, and a watcher is a cursor into it.
pub struct Watch {
    shared: Arc<Shared>,
    cursor: Cursor,
    changed: Arc<Notify>,
}

impl Watch {
    pub(crate) fn new(shared: Arc<Shared>, cursor: Cursor) -> Self {
        Self { shared, changed: cursor.changed(), cursor }
    }

    /// Waits for the next non-empty batch. Cancel-safe: events are consumed only when it returns. `Err` is final.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, WatchEnd> {
        loop {
            // Created before reading, so that a change between reading and waiting is not missed.
            let changed = self.changed.notified();
            match self.shared.history.read(&mut self.cursor) {
                Read::Batch(events) => return Ok(events),
                Read::End(end) => return Err(end),
                Read::Nothing => changed.await,
                Read::Again => tokio::task::yield_now().await,
            }
        }
    }

    /// Every change up to and including this revision has been delivered. It also advances when only other keys change,
    /// so it can be given to a client as a bookmark. Never decreases.
    pub fn progress(&self) -> Revision {
        self.shared.history.progress(&self.cursor)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.shared.history.unsubscribe(&self.cursor);
    }
}
