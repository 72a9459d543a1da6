//! The store's state: an ordered map of keys to values with revisions, and cheap snapshots of it.
//!
//! The map is persistent (copy on write, shared structure): cloning it copies a pointer, and a write copies only the
//! few nodes on its path. So a reader can hold a consistent state indefinitely without blocking anything.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::event::Event;
use crate::index::Index;
pub use crate::keyspace::{Entry, KeyRange, Revision};
pub(crate) use crate::keyspace::{Map, successor};

/// The whole state at one revision. It is immutable, cheap to clone, and blocks no writer.
#[derive(Clone)]
pub struct Snapshot {
    pub(crate) revision: Revision,
    pub(crate) map: Map,
    pub(crate) index: Index,
}

impl Snapshot {
    /// The revision of this state.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The entry of one key.
    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.map.get(key).map(|entry| &**entry)
    }

    /// Entries of the range in key order; `rev()` goes backwards.
    pub fn range<'a>(
        &'a self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Entry)> + use<'a> {
        let found = (!range.is_empty()).then(|| self.map.range::<_, [u8]>(range.bounds()));
        found.into_iter().flatten().map(|(key, entry)| (key, &**entry))
    }

    /// The entries in the range whose values have the index term `term` ([`crate::Config::terms`]), in key order. The
    /// cost is proportional to the number of results.
    pub fn range_of<'a>(
        &'a self,
        term: u64,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Entry)> + use<'a> {
        let entry = |key: &'a Bytes| self.map.get(key).map(|entry| (key, &**entry));
        self.index.range(term, range).filter_map(entry)
    }

    /// Reverts a change, which must be the latest one of its key.
    pub(crate) fn undo(&mut self, event: &Event) {
        let value = |entry: &Option<Arc<Entry>>| entry.as_ref().map(|entry| entry.value.clone());
        self.index.change(&event.key, value(&event.entry).as_deref(), value(&event.previous).as_deref());
        match &event.previous {
            Some(entry) => self.map.insert(event.key.clone(), entry.clone()),
            None => self.map.remove(&event.key),
        };
    }

    /// Number of keys in the range. Walks the range, except for the range of all keys.
    pub fn count(&self, range: &KeyRange) -> usize {
        if range.start.is_empty() && range.end.is_none() { self.map.len() } else { self.range(range).count() }
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.revision).field("keys", &self.map.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;

    #[test]
    fn a_prefix_holds_exactly_the_keys_that_begin_with_it() {
        let cases: [(&[u8], &[u8], bool); 8] = [
            (b"/a/", b"/a/", true),
            (b"/a/", b"/a/x", true),
            (b"/a/", b"/a/\xff\xff", true),
            (b"/a/", b"/a0", false),
            (b"/a/", b"/a", false),
            (b"", b"anything", true),
            (b"\xff\xff", b"\xff\xff\x01", true),
            (b"\xff\xff", b"\xff", false),
        ];
        for (prefix, key, expected) in cases {
            let range = KeyRange::prefix(prefix.to_vec());
            assert_eq!(range.contains(key), expected, "{prefix:?} {key:?}");
        }
    }

    #[test]
    fn the_range_of_one_key_holds_no_longer_key() {
        let range = KeyRange::key("a");
        assert!(range.contains(b"a"));
        assert!(!range.contains(b"a\0"));
        assert!(!range.contains(b"A"));
    }

    #[test]
    fn a_reversed_range_is_empty_and_does_not_panic() {
        let range = KeyRange { start: Bytes::from_static(b"b"), end: Some(Bytes::from_static(b"a")) };
        let snapshot = Machine::new().snapshot();
        assert_eq!(snapshot.range(&range).count(), 0);
        assert_eq!(snapshot.count(&range), 0);
    }
}
