//! The replicated state machine: `apply` is total and deterministic (no clock, no randomness, no hash order),
//! so the same log gives the same state, and the same snapshot bytes, on every member.
//!
//! Invariants: `revision` grows by exactly one per transaction that changed something; every entry has
//! `created <= modified <= revision`; `deletes` holds, in order, exactly the deletions of the last
//! [`DELETES_WINDOW`] revisions.

use std::sync::Arc;

use bytes::Bytes;

use crate::command::{Compare, Op, Procedure, Txn, TxnResponse};
use crate::event::Event;
use crate::index::{Index, IndexFn};
use crate::mutant::{self, Mutant};
use crate::state::{Entry, KeyRange, Map, Revision, Snapshot};
use crate::state_hash;

/// Number of revisions for which deletions are tracked for [`Compare::RangeUnchanged`]. It is a count because `apply`
/// has no clock. At 1,000 deletions a second it lasts about 16 seconds, far longer than a decision takes, and it bounds
/// the size of a snapshot.
pub(crate) const DELETES_WINDOW: u64 = 16_384;

/// The state that results from applying the log.
#[derive(Clone)]
pub(crate) struct Machine {
    map: Map,
    revision: Revision,
    deletes: imbl::Vector<(Revision, Bytes)>,
    /// Bytes of all keys and values.
    data_bytes: u64,
    /// Hash of all entries.
    state_hash: u64,
    index: Index,
    procedure: Option<Procedure>,
}

/// The result of applying one transaction.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) response: TxnResponse,
    /// Its changes, all at `response.revision`; empty when it changed nothing.
    pub(crate) events: Vec<Arc<Event>>,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self::restore(Map::new(), Revision::FIRST, imbl::Vector::new())
    }

    /// Builds the state from the contents of a snapshot file.
    pub(crate) fn restore(map: Map, revision: Revision, deletes: imbl::Vector<(Revision, Bytes)>) -> Self {
        let data_bytes = map.iter().map(|(key, entry)| size_of_pair(key, entry)).sum();
        let newest = map.values().map(|entry| entry.modified).max().unwrap_or(Revision::FIRST);
        let revision = if mutant::planted(Mutant::RevisionReused) { newest } else { revision };
        let state_hash = compute_hash(&map);
        Self {
            map,
            revision,
            deletes,
            data_bytes,
            state_hash,
            index: Index::new(|_, _, _| {}),
            procedure: None,
        }
    }

    /// The same state, indexed by `terms`.
    pub(crate) fn indexed(self, terms: IndexFn) -> Self {
        Self { index: Index::of(terms, &self.map), ..self }
    }

    /// The same state, with the ops of each transaction passed through `procedure`.
    pub(crate) fn with_procedure(self, procedure: Option<Procedure>) -> Self {
        Self { procedure, ..self }
    }

    pub(crate) fn procedure(&self) -> Option<Procedure> {
        self.procedure
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// The same entries at a much later revision, so that clients cannot confuse revisions of the old state with new
    /// ones. Tracked deletions are dropped.
    pub(crate) fn skip_revisions(self, by: u64) -> Self {
        let by = if mutant::planted(Mutant::RevisionsGoOn) { 0 } else { by };
        Self::restore(self.map, Revision(self.revision.0 + by), imbl::Vector::new())
    }

    pub(crate) fn state_hash(&self) -> u64 {
        self.state_hash
    }

    /// Whether the entries still match the state hash. Scans all of them.
    pub(crate) fn is_sound(&self) -> bool {
        compute_hash(&self.map) == self.state_hash || mutant::planted(Mutant::MemoryNotCounted)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot { revision: self.revision, map: self.map.clone(), index: self.index.clone() }
    }

    /// The index function.
    pub(crate) fn terms(&self) -> IndexFn {
        self.index.terms()
    }

    /// Entries in key order, for a snapshot file.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = (&Bytes, &Arc<Entry>)> {
        self.map.iter()
    }

    /// Tracked deletions in order, for a snapshot file.
    pub(crate) fn deletes(&self) -> impl ExactSizeIterator<Item = &(Revision, Bytes)> {
        self.deletes.iter()
    }

    /// Applies one transaction that was proposed in `term`.
    pub(crate) fn apply(&mut self, txn: Txn, term: u64) -> Applied {
        let failed = txn.compares.iter().position(|compare| !self.holds(compare, term));
        let mut events = Vec::new();
        if failed.is_none() {
            let revision = self.revision.next();
            let ops = match self.procedure {
                Some(procedure) => procedure(&self.snapshot(), txn.ops),
                None => txn.ops,
            };
            events.reserve_exact(ops.len());
            events.extend(ops.into_iter().filter_map(|op| self.change(op, revision)).map(Arc::new));
            if !events.is_empty() {
                self.revision = revision;
                self.forget_old_deletes();
            }
        }
        Applied { response: TxnResponse { revision: self.revision, failed }, events }
    }

    fn change(&mut self, op: Op, revision: Revision) -> Option<Event> {
        match op {
            Op::Put(key, value) => Some(self.put(key, value, revision)),
            Op::Delete(key) => self.delete(&key, revision),
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes, revision: Revision) -> Event {
        let mut entry = Entry { value, created: revision, modified: revision };
        let slot = self.map.entry(key.clone());
        let (entry, previous) = match slot {
            imbl::ordmap::Entry::Occupied(mut slot) => {
                entry.created = slot.get().created;
                let entry = Arc::new(entry);
                (entry.clone(), Some(slot.insert(entry)))
            }
            imbl::ordmap::Entry::Vacant(slot) => {
                let entry = Arc::new(entry);
                slot.insert(entry.clone());
                (entry, None)
            }
        };
        self.data_bytes += size_of_pair(&key, &entry);
        self.data_bytes -= previous.as_ref().map_or(0, |previous| size_of_pair(&key, previous));
        let before = previous.as_ref().map_or(0, |previous| state_hash::of_entry(&key, previous));
        self.state_hash =
            self.state_hash.wrapping_add(state_hash::of_entry(&key, &entry)).wrapping_sub(before);
        let old = previous.as_ref().map(|previous| &previous.value[..]);
        self.index.change(&key, old, Some(&entry.value));
        Event { key, revision, entry: Some(entry), previous }
    }

    fn delete(&mut self, key: &Bytes, revision: Revision) -> Option<Event> {
        let (key, previous) = self.map.remove_with_key(key)?;
        self.data_bytes -= size_of_pair(&key, &previous);
        self.state_hash = self.state_hash.wrapping_sub(state_hash::of_entry(&key, &previous));
        self.index.change(&key, Some(&previous.value), None);
        if self.procedure.is_none() {
            self.deletes.push_back((revision, key.clone()));
        }
        Some(Event { key, revision, entry: None, previous: Some(previous) })
    }

    fn forget_old_deletes(&mut self) {
        let floor = self.deletes_floor();
        while self.deletes.front().is_some_and(|(revision, _)| *revision <= floor) {
            self.deletes.pop_front();
        }
    }

    /// Deletions at or before this revision are not tracked.
    fn deletes_floor(&self) -> Revision {
        Revision(self.revision.0.saturating_sub(DELETES_WINDOW))
    }

    fn holds(&self, compare: &Compare, term: u64) -> bool {
        match compare {
            Compare::Absent(key) => !self.map.contains_key(key),
            Compare::Present(key) => self.map.contains_key(key),
            Compare::Modified(key, revision) => {
                self.map.get(key).is_some_and(|entry| entry.modified == *revision)
            }
            Compare::RangeUnchanged(range, since) => self.unchanged(range, *since),
            Compare::Term(expected) => *expected == term,
        }
    }

    fn unchanged(&self, range: &KeyRange, since: Revision) -> bool {
        if since >= self.revision || range.is_empty() {
            return true;
        }
        if since < self.deletes_floor() || self.procedure.is_some() {
            return false;
        }
        let mut late_deletes = self.deletes.iter().rev().take_while(|(revision, _)| *revision > since);
        let deleted = late_deletes.any(|(_, key)| range.contains(key));
        let mut entries = self.map.range::<_, [u8]>(range.bounds());
        !deleted && entries.all(|(_, entry)| entry.modified <= since)
    }
}

fn compute_hash(map: &Map) -> u64 {
    state_hash::of_all(map.iter().map(|(key, entry)| (key, &**entry)))
}

#[cfg(test)]
impl Machine {
    /// Flips a bit of a value in memory.
    pub(crate) fn flip(&mut self, key: &[u8]) {
        let (key, entry) = self
            .map
            .get_key_value(key)
            .map(|(key, entry)| (key.clone(), entry.clone()))
            .expect("it is there");
        let mut value = entry.value.to_vec();
        value[0] ^= 0x40;
        self.map.insert(key, Arc::new(Entry { value: value.into(), ..Entry::clone(&entry) }));
    }
}

pub(crate) fn size_of_pair(key: &Bytes, entry: &Entry) -> u64 {
    (key.len() + entry.value.len()) as u64
}

#[cfg(test)]
mod tests;
