//! The changes that a watch delivers, and the reasons why it ends.

use std::sync::Arc;

use bytes::Bytes;

use crate::keyspace::{Entry, Revision};

/// What happened to the key of an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// It was created or written.
    Put,
    /// It was removed.
    Delete,
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The key that changed.
    pub key: Bytes,
    /// Revision of the transaction.
    pub revision: Revision,
    /// The new entry; `None` when the key was deleted.
    pub entry: Option<Arc<Entry>>,
    /// The previous entry; `None` when the key was created.
    pub previous: Option<Arc<Entry>>,
}

impl Event {
    /// Whether the key was written or removed.
    pub fn kind(&self) -> EventKind {
        if self.entry.is_some() { EventKind::Put } else { EventKind::Delete }
    }
}

/// Why a watch ended, or could not begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchEnd {
    /// The history after `from` is gone: read the state again and watch from its revision.
    #[error("revision {from} is compacted; the oldest available is {oldest}")]
    Compacted {
        /// The requested revision.
        from: Revision,
        /// The oldest revision from which a watch can begin.
        oldest: Revision,
    },
    /// Changes were evicted before this watcher read them: read the state again, as after `Compacted`.
    #[error("the watcher was too slow and was disconnected after revision {after}")]
    TooSlow {
        /// The last revision that was fully delivered.
        after: Revision,
    },
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}
