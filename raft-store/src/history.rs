//! Recently committed changes, shared by all watchers and used to reconstruct past states.
//!
//! There is one ring of commits, one per revision without gaps, bounded by age, by events and by bytes. A watcher is a
//! [`Cursor`] into it and owns no queue. Watchers of the same range share a *topic* ([`topics`]), which lists the
//! revisions that touched the range. So a write wakes only the watchers whose range contains its key, and an idle
//! watcher does not scan unrelated changes.
//!
//! Invariants: `commits[i]` is revision `floor + 1 + i`; `base` is the state at `latest()`; both only grow. A watcher
//! receives every event in its range after its position, or ends with an error.

mod topics;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use crate::event::{Event, WatchEnd};
use crate::machine::Applied;
use crate::mutant::{self, Mutant};
use crate::state::{KeyRange, Revision, Snapshot};
use topics::{TopicId, Topics, Touched};

/// Approximate maximum events per batch: bounds the time that one reader holds the lock.
const BATCH_EVENTS: usize = 256;
/// Approximate maximum bytes per batch: bounds the memory that a reader retains and processes at once.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum commits and events scanned per lock acquisition, by a watcher that starts in the past or when reconstructing
/// a past state.
const SCAN_COMMITS: usize = 4_096;
const SCAN_EVENTS: usize = 16_384;

/// Number of past states cached for the next page of a list.
const PAST_STATES: usize = 8;

/// History retention limits; the first one reached applies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) window: Duration,
    pub(crate) events_max: usize,
    pub(crate) bytes_max: usize,
}

/// The changes of one revision.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) revision: Revision,
    pub(crate) events: Vec<Arc<Event>>,
}

impl Commit {
    /// The commit for an applied transaction, if it changed anything.
    pub(crate) fn of(applied: Applied) -> Option<Self> {
        let Applied { response, events } = applied;
        (!events.is_empty()).then_some(Self { revision: response.revision, events })
    }
}

pub(crate) struct History {
    inner: Mutex<Inner>,
}

/// The watchers to wake, and the evicted history. The latter is freed with this, outside the lock, because it may hold
/// the last references to many values.
#[must_use]
pub(crate) struct Wake {
    touched: Vec<Arc<Notify>>,
    _forgotten: (Snapshot, Vec<StoredCommit>),
}

impl Wake {
    pub(crate) fn notify(self) {
        self.touched.iter().for_each(|changed| changed.notify_waiters());
    }
}

/// A watcher's position: everything up to `position` has been delivered.
pub(crate) struct Cursor {
    topic: TopicId,
    range: KeyRange,
    term: Option<u64>,
    position: Revision,
    /// The highest progress reported so far. Keeps it monotonic when the topic drops revisions.
    reported: AtomicU64,
    changed: Arc<Notify>,
}

impl Cursor {
    /// Notified when a change of the range is published.
    pub(crate) fn changed(&self) -> Arc<Notify> {
        self.changed.clone()
    }
}

/// The result of reading at a cursor.
pub(crate) enum Read {
    Batch(Vec<Arc<Event>>),
    /// Nothing yet; wait for a change.
    Nothing,
    /// Nothing in the scanned part, but more remains to be scanned.
    Again,
    End(WatchEnd),
}

/// Why there is no state at a past revision.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoState {
    Compacted { oldest: Revision },
    Future { latest: Revision },
}

/// Sizes for metrics.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) floor: Revision,
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    pub(crate) watchers: usize,
}

struct Inner {
    limits: Limits,
    floor: Revision,
    commits: VecDeque<StoredCommit>,
    events: usize,
    bytes: usize,
    topics: Topics,
    base: Snapshot,
    past: VecDeque<Snapshot>,
    closed: bool,
    /// The revision at which the history last restarted from a snapshot.
    jumped_to: Revision,
}

struct StoredCommit {
    at: Duration,
    bytes: usize,
    events: Box<[Arc<Event>]>,
}

impl History {
    /// An empty history that begins at the state `base`.
    pub(crate) fn new(base: Snapshot, limits: Limits) -> Self {
        let inner = Inner {
            limits,
            floor: base.revision,
            commits: VecDeque::new(),
            events: 0,
            bytes: 0,
            topics: Topics::default(),
            base,
            past: VecDeque::new(),
            closed: false,
            jumped_to: Revision(0),
        };
        Self { inner: Mutex::new(inner) }
    }

    /// Adds the commits that lead to the state `base`. The returned value wakes the affected watchers. `now` is the
    /// time since a fixed instant.
    pub(crate) fn publish(&self, commits: Vec<Commit>, base: Snapshot, now: Duration) -> Wake {
        let mut inner = self.lock();
        let mut touched = Touched::after(inner.latest());
        for commit in commits {
            inner.push(commit, now, &mut touched);
        }
        assert_eq!(inner.latest(), base.revision, "history and state have diverged");
        let old_base = std::mem::replace(&mut inner.base, base);
        let forgotten = inner.trim(now);
        drop(inner);
        Wake { touched: touched.topics, _forgotten: (old_base, forgotten) }
    }

    /// Restarts the history at the state `base`, whose preceding changes are unknown. Discards nothing if `base` is not
    /// ahead of the history.
    pub(crate) fn jump(&self, base: Snapshot) -> Wake {
        let mut inner = self.lock();
        let (mut touched, mut forgotten) = (Vec::new(), Vec::new());
        if base.revision > inner.latest() {
            forgotten.extend(inner.commits.drain(..));
            (inner.events, inner.bytes) = (0, 0);
            (inner.floor, inner.jumped_to) = (base.revision, base.revision);
            inner.past.clear();
            touched = inner.topics.begin_at(base.revision);
        }
        let old_base = std::mem::replace(&mut inner.base, base);
        drop(inner);
        Wake { touched, _forgotten: (old_base, forgotten) }
    }

    /// Evicts commits older than the window while the store is idle; `publish` also does this.
    pub(crate) fn expire(&self, now: Duration) {
        let forgotten = self.lock().trim(now);
        drop(forgotten);
    }

    /// Closes the history: watchers end once they have read the remaining events.
    pub(crate) fn close(&self) {
        let mut inner = self.lock();
        inner.closed = true;
        let all = inner.topics.wake_all();
        drop(inner);
        all.iter().for_each(|changed| changed.notify_waiters());
    }

    pub(crate) fn subscribe(&self, range: KeyRange, from: Revision) -> Result<Cursor, WatchEnd> {
        self.subscribe_to(range, None, from)
    }

    /// With a `term`, the cursor may skip changes whose old and new values both lack it.
    pub(crate) fn subscribe_to(
        &self,
        range: KeyRange,
        term: Option<u64>,
        from: Revision,
    ) -> Result<Cursor, WatchEnd> {
        let mut inner = self.lock();
        if inner.closed {
            return Err(WatchEnd::Closed);
        }
        if from < inner.floor && !mutant::planted(Mutant::WatchGap) {
            return Err(WatchEnd::Compacted { from, oldest: inner.floor });
        }
        let latest = inner.latest();
        let (topic, changed) = inner.topics.join(&range, term, latest);
        let from = if mutant::planted(Mutant::WatchFromPast) { from.min(latest) } else { from };
        let from = Revision(from.0 - u64::from(mutant::planted(Mutant::WatchRepeats)));
        Ok(Cursor { topic, range, term, position: from, reported: AtomicU64::new(0), changed })
    }

    pub(crate) fn unsubscribe(&self, cursor: &Cursor) {
        self.lock().topics.leave(cursor.topic, &cursor.range, cursor.term);
    }

    pub(crate) fn read(&self, cursor: &mut Cursor) -> Read {
        self.lock().read(cursor)
    }

    pub(crate) fn progress(&self, cursor: &Cursor) -> Revision {
        let known = self.lock().progress(cursor);
        Revision(cursor.reported.fetch_max(known.0, Ordering::Relaxed).max(known.0))
    }

    /// The state at `revision`: undoes changes from the nearest later cached state, and caches the result for the next
    /// page.
    pub(crate) fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, NoState> {
        let mut state = self.lock().nearest(revision)?;
        while state.revision > revision {
            let undo = self.lock().commits_before(&state, revision)?;
            for event in &undo {
                state.undo(event);
            }
            state.revision = undo.last().map_or(revision, |event| Revision(event.revision.0 - 1));
            if state.revision == revision {
                self.lock().cache_state(state.clone());
            }
        }
        Ok(state)
    }

    pub(crate) fn sizes(&self) -> Sizes {
        let inner = self.lock();
        Sizes {
            floor: inner.floor,
            events: inner.events,
            bytes: inner.bytes,
            watchers: inner.topics.watchers(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing under the lock panics half-way except on a broken invariant, which ends the driver anyway.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn latest(&self) -> Revision {
        Revision(self.floor.0 + self.commits.len() as u64)
    }

    fn push(&mut self, commit: Commit, now: Duration, touched: &mut Touched) {
        assert_eq!(commit.revision, self.latest().next(), "a revision is missing from the history");
        for event in &commit.events {
            self.topics.record(&event.key, commit.revision, self.floor, touched);
            self.topics.record_terms(event, self.base.index.terms(), self.floor, touched);
        }
        let bytes = commit.events.iter().map(|event| weight(event)).sum();
        self.events += commit.events.len();
        self.bytes += bytes;
        self.commits.push_back(StoredCommit { at: now, bytes, events: commit.events.into() });
    }

    /// Evicts commits beyond the limits, except the newest: a watcher must have a chance to see it.
    fn trim(&mut self, now: Duration) -> Vec<StoredCommit> {
        let mut forgotten = Vec::new();
        while self.commits.len() > 1 {
            let oldest = &self.commits[0];
            let expired = now.saturating_sub(oldest.at) > self.limits.window;
            let full = self.events > self.limits.events_max || self.bytes > self.limits.bytes_max;
            if !expired && !full {
                break;
            }
            self.events -= oldest.events.len();
            self.bytes -= oldest.bytes;
            self.floor = self.floor.next();
            forgotten.extend(self.commits.pop_front());
        }
        if !forgotten.is_empty() {
            let floor = self.floor;
            self.past.retain(|state| state.revision >= floor);
        }
        forgotten
    }

    /// The events of a revision above the floor.
    fn events_of(&self, revision: Revision) -> &[Arc<Event>] {
        assert!(
            revision > self.floor && revision <= self.latest(),
            "revision {revision} is not in the history"
        );
        &self.commits[(revision.0 - self.floor.0 - 1) as usize].events
    }

    fn read(&self, cursor: &mut Cursor) -> Read {
        let mut found = Found::default();
        if mutant::planted(Mutant::WatchGap) {
            cursor.position = cursor.position.max(self.floor);
        }
        if cursor.position < self.topics.complete_from(cursor.topic) {
            if cursor.position < self.floor {
                return Read::End(self.lost(cursor.position));
            }
            self.scan(cursor, &mut found);
            if cursor.position < self.topics.complete_from(cursor.topic) {
                return if found.events.is_empty() { Read::Again } else { Read::Batch(found.events) };
            }
        }
        for revision in self.topics.revisions_after(cursor.topic, cursor.position) {
            if found.is_enough() {
                break;
            }
            if revision <= self.floor {
                return Read::End(self.lost(cursor.position));
            }
            match self.events_of(revision) {
                // The revision is listed, so its only event is in the range.
                [only] => found.push(only),
                events => found.collect(events, &cursor.range),
            }
            cursor.position = revision;
        }
        match (found.events.is_empty(), self.closed) {
            (false, _) => Read::Batch(found.events),
            (true, true) => Read::End(WatchEnd::Closed),
            (true, false) => Read::Nothing,
        }
    }

    /// Why a watcher at this position cannot continue.
    fn lost(&self, position: Revision) -> WatchEnd {
        if position < self.jumped_to {
            return WatchEnd::Compacted { from: position, oldest: self.floor };
        }
        WatchEnd::TooSlow { after: position }
    }

    /// Scans the part of the history that the topic does not list, starting at the cursor.
    fn scan(&self, cursor: &mut Cursor, found: &mut Found) {
        let end = self.topics.complete_from(cursor.topic);
        let mut looked_at = 0;
        for _ in 0..SCAN_COMMITS {
            if cursor.position >= end || found.is_enough() || looked_at >= SCAN_EVENTS {
                break;
            }
            cursor.position = cursor.position.next();
            let events = self.events_of(cursor.position);
            looked_at += events.len();
            found.collect(events, &cursor.range);
        }
    }

    fn progress(&self, cursor: &Cursor) -> Revision {
        if mutant::planted(Mutant::WatchProgressAhead) {
            return self.latest();
        }
        if cursor.position < self.topics.complete_from(cursor.topic) {
            return cursor.position;
        }
        let pending = self.topics.revisions_after(cursor.topic, cursor.position).next();
        pending.map_or(self.latest(), |revision| Revision(revision.0 - 1))
    }

    /// The earliest cached state at or after `revision`.
    fn nearest(&self, revision: Revision) -> Result<Snapshot, NoState> {
        if revision > self.latest() {
            return Err(NoState::Future { latest: self.latest() });
        }
        if revision < self.floor {
            return Err(NoState::Compacted { oldest: self.floor });
        }
        let later = self.past.iter().filter(|state| state.revision >= revision);
        Ok(later.min_by_key(|state| state.revision).unwrap_or(&self.base).clone())
    }

    /// Events, newest first, of the last commits that lead to `state`, not further back than `revision`.
    fn commits_before(&self, state: &Snapshot, revision: Revision) -> Result<Vec<Arc<Event>>, NoState> {
        if revision < self.floor {
            return Err(NoState::Compacted { oldest: self.floor });
        }
        let mut events = Vec::new();
        for later in (revision.0 + 1..=state.revision.0).rev().take(SCAN_COMMITS) {
            events.extend(self.events_of(Revision(later)).iter().rev().cloned());
            if events.len() >= SCAN_EVENTS {
                break;
            }
        }
        Ok(events)
    }

    fn cache_state(&mut self, state: Snapshot) {
        if state.revision >= self.floor && self.past.iter().all(|kept| kept.revision != state.revision) {
            if self.past.len() == PAST_STATES {
                self.past.pop_front();
            }
            self.past.push_back(state);
        }
    }
}

/// A batch being collected.
#[derive(Default)]
struct Found {
    events: Vec<Arc<Event>>,
    bytes: usize,
}

impl Found {
    fn is_enough(&self) -> bool {
        self.events.len() >= BATCH_EVENTS || self.bytes >= BATCH_BYTES
    }

    fn push(&mut self, event: &Arc<Event>) {
        self.bytes += weight(event);
        self.events.push(Arc::clone(event));
    }

    fn collect(&mut self, events: &[Arc<Event>], range: &KeyRange) {
        events.iter().filter(|event| range.contains(&event.key)).for_each(|event| self.push(event));
    }
}

/// Memory that an event may retain: both values count, though they are often shared.
fn weight(event: &Event) -> usize {
    const FIXED_BYTES: usize = 256;
    let entries = [&event.entry, &event.previous];
    let values = entries.into_iter().flatten().map(|entry| entry.value.len());
    FIXED_BYTES + event.key.len() + values.sum::<usize>()
}

#[cfg(test)]
mod tests;
