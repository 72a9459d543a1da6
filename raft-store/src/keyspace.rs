//! Revisions, entries and key ranges.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

/// The persistent map under every snapshot.
pub(crate) type Map = imbl::OrdMap<Bytes, Arc<Entry>>;

/// The store's revision counter, incremented by each committed transaction that changes something. Starts at 1 (an
/// empty store) and never decreases, even across restarts. The API exposes it as `resourceVersion`. It is not a Raft
/// index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of an empty store.
    pub const FIRST: Self = Self(1);

    /// The revision after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A value and the revisions at which its key was created and last written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The bytes as they were put.
    pub value: Bytes,
    /// Revision of the transaction that created the key (since its last deletion).
    pub created: Revision,
    /// Revision of the transaction that last wrote the key.
    pub modified: Revision,
}

/// A half-open range of keys, `start <= key < end`; `end` `None` means no upper bound.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// First key that belongs to the range.
    pub start: Bytes,
    /// First key after the range.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Every key.
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: None }
    }

    /// Exactly one key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        let start = key.into();
        let mut end = BytesMut::with_capacity(start.len() + 1);
        end.extend_from_slice(&start);
        end.extend_from_slice(&[0]);
        Self { start, end: Some(end.freeze()) }
    }

    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = prefix.into();
        let end = successor(&start);
        Self { start, end }
    }

    /// Whether `key` belongs to the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Whether no key can belong to the range.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end <= &self.start)
    }

    /// The same range as standard bounds.
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(&self.start), end)
    }
}

/// The first key that is greater than every key with this prefix; `None` when there is none (only 0xff bytes).
pub(crate) fn successor(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}
