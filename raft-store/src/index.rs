//! A secondary index from terms to keys, for selecting a few values among many.
//!
//! A pure function, given when the store is opened, computes each value's terms. The index is neither replicated nor
//! written to disk: each member builds its own, and it always matches the state that it belongs to. Terms are numbers
//! and may collide, so callers must check the results again.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdSet;

use crate::keyspace::{KeyRange, Map};

/// Emits the terms of a value: `(key, value, emit)`. Must depend only on its arguments.
pub type IndexFn = fn(&[u8], &[u8], &mut dyn FnMut(u64));

/// The keys by term. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Index {
    terms: IndexFn,
    keys: OrdSet<(u64, Bytes)>,
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

impl Index {
    /// The index of an empty state.
    pub(crate) fn new(terms: IndexFn) -> Self {
        Self { terms, keys: OrdSet::new() }
    }

    /// Builds the index of a whole state.
    pub(crate) fn of(terms: IndexFn, map: &Map) -> Self {
        let mut index = Self::new(terms);
        map.iter().for_each(|(key, entry)| index.change(key, None, Some(&entry.value)));
        index
    }

    /// Whether the index matches this state.
    #[cfg(test)]
    pub(crate) fn is_of(&self, map: &Map) -> bool {
        Self::of(self.terms, map).keys == self.keys
    }

    /// The function that computes terms.
    pub(crate) fn terms(&self) -> IndexFn {
        self.terms
    }

    /// Updates the index for a changed value; `None` means that the key is absent.
    pub(crate) fn change(&mut self, key: &Bytes, old: Option<&[u8]>, new: Option<&[u8]>) {
        let (old, new) = (self.terms_of(key, old), self.terms_of(key, new));
        for term in old.iter().filter(|term| new.binary_search(term).is_err()) {
            self.keys.remove(&(*term, key.clone()));
        }
        for term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            self.keys.insert((*term, key.clone()));
        }
    }

    fn terms_of(&self, key: &[u8], value: Option<&[u8]>) -> Vec<u64> {
        let mut terms = Vec::new();
        if let Some(value) = value {
            (self.terms)(key, value, &mut |term| terms.push(term));
        }
        terms.sort_unstable();
        terms
    }

    /// The keys in the range whose values have `term`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        term: u64,
        range: &KeyRange,
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let start = Bound::Included((term, range.start.clone()));
        let end = match (&range.end, term.checked_add(1)) {
            (Some(end), _) => Bound::Excluded((term, end.clone())),
            (None, Some(next)) => Bound::Excluded((next, Bytes::new())),
            (None, None) => Bound::Unbounded,
        };
        let found = (!range.is_empty()).then(|| self.keys.range((start, end)));
        found.into_iter().flatten().map(|(_, key)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Op, Txn};
    use crate::machine::Machine;
    use crate::state::Snapshot;

    /// Each byte of a value is a term.
    fn bytes_of(_: &[u8], value: &[u8], emit: &mut dyn FnMut(u64)) {
        value.iter().for_each(|byte| emit(u64::from(*byte)));
    }

    fn found(state: &Snapshot, term: u8, range: &KeyRange) -> String {
        let keys = state.range_of(u64::from(term), range).map(|(key, _)| String::from_utf8_lossy(key));
        keys.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn keys_are_found_by_what_their_values_say_now() {
        let mut machine = Machine::new().indexed(bytes_of);
        let mut step = |op: Op| {
            machine.apply(Txn::of(vec![op]), 1);
            machine.snapshot()
        };
        let put = |key: &'static str, value: &'static str| Op::Put(key.into(), value.into());
        step(put("/b/1", "xy"));
        step(put("/a/1", "xx"));
        let before = step(put("/a/2", "z"));
        let after = step(put("/b/1", "y"));
        assert_eq!(found(&before, b'x', &KeyRange::all()), "/a/1 /b/1");
        assert_eq!(found(&before, b'x', &KeyRange::prefix("/b/")), "/b/1");
        assert_eq!(found(&after, b'x', &KeyRange::all()), "/a/1");
        assert_eq!(found(&after, b'y', &KeyRange::all()), "/b/1");
        let gone = step(Op::Delete("/a/1".into()));
        assert_eq!(found(&gone, b'x', &KeyRange::all()), "");
        assert_eq!(found(&gone, b'z', &KeyRange { start: "/b".into(), end: Some("/a".into()) }), "");
    }

    #[test]
    fn a_state_that_was_read_has_the_index_of_one_that_grew() {
        let mut grown = Machine::new().indexed(bytes_of);
        for (key, value) in [("a", "xy"), ("b", "y"), ("a", "yz")] {
            grown.apply(Txn::of(vec![Op::Put(key.into(), value.into())]), 1);
        }
        let read = grown.clone().indexed(bytes_of).snapshot();
        for term in b"xyz" {
            let range = KeyRange::all();
            assert_eq!(found(&read, *term, &range), found(&grown.snapshot(), *term, &range));
        }
    }
}
