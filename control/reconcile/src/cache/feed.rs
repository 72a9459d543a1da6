//! Watches the store and sends subscribers each batch of changes with the resulting view.

use std::sync::Arc;

use isopod_raft_store::{Entry, Event, KeyRange, ReadError, Revision, Snapshot, Watch, WatchEnd};
use isopod_spec::registry::{self, Kinds};
use isopod_spec::resource::{self, Kind};
use isopod_storage::custom::{self, Definitions};
use isopod_storage::objects::Objects;
use isopod_storage::stored::try_decode_part;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::throttle::Throttle;
use super::{Batch, Cached, Change, Delta, ObjectKey, Raw, RawEvent, View};

/// Capacity of each subscriber's channel. When it is full, the feed waits; if the store then compacts revisions that
/// the feed has not read, the feed reads the whole state again.
const CHANNEL_CAPACITY: usize = 16;

/// Why the feed stopped without a shutdown.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// The initial read failed.
    #[error("failed to read the store")]
    Read(#[source] ReadError),
    /// The store was closed.
    #[error("failed to watch the store")]
    Watch(#[source] WatchEnd),
}

/// Watches the store and sends [`Batch`]es to all subscribers.
pub struct Feed {
    objects: Objects,
    follower: Follower,
    subscribers: Vec<mpsc::Sender<Arc<Batch>>>,
    throttle: Throttle,
}

impl Feed {
    /// A feed that has read nothing yet.
    pub fn new(objects: Objects) -> Feed {
        let follower = Follower::new(super::sources());
        Feed { objects, follower, subscribers: Vec::new(), throttle: Throttle::new(Instant::now()) }
    }

    /// A receiver of every batch. The first one holds the whole state as changes.
    pub fn subscribe(&mut self) -> mpsc::Receiver<Arc<Batch>> {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        self.subscribers.push(sender);
        receiver
    }

    /// Runs until `shutdown`, or until the store is closed.
    pub async fn run(mut self, shutdown: CancellationToken) -> Result<(), FeedError> {
        match shutdown.run_until_cancelled(self.follow()).await {
            // The store also reacts to the shutdown, and may close first.
            Some(Err(_)) if shutdown.is_cancelled() => Ok(()),
            ended => ended.unwrap_or(Ok(())),
        }
    }

    async fn follow(&mut self) -> Result<(), FeedError> {
        let store = self.objects.store().clone();
        let mut snapshot = store.linearizable().await.map_err(FeedError::Read)?;
        loop {
            self.objects.kinds_at(&snapshot);
            let changes = self.follower.resync(&snapshot, &self.objects.definitions());
            self.publish(changes, Raw::Whole(snapshot.clone())).await;
            let end = match store.watch(KeyRange::all(), snapshot.revision()) {
                Ok(watch) => self.follow_watch(watch).await,
                Err(end) => Err(end),
            };
            match end {
                Ok(()) => {}
                Err(end @ WatchEnd::Closed) => return Err(FeedError::Watch(end)),
                Err(end) => tracing::warn!(%end, "controller cache fell behind the store; rebuilding it"),
            }
            snapshot = store.snapshot();
        }
    }

    /// Returns when everything has to be read again.
    async fn follow_watch(&mut self, mut watch: Watch) -> Result<(), WatchEnd> {
        loop {
            let events = watch.next().await?;
            // Watching clients were woken too; let them run before the controllers take the CPUs.
            tokio::task::yield_now().await;
            let before = Arc::clone(&self.follower.kinds);
            let (changes, located) = self.follower.apply(&events, &self.objects);
            self.publish(changes, Raw::Events(located)).await;
            if events.first().is_some_and(|first| self.has_unseen(&before, first.revision)) {
                return Ok(());
            }
            let now = Instant::now();
            let next = self.throttle.spend(now);
            if next > now {
                tokio::time::sleep_until(next).await;
            }
        }
    }

    /// Whether a kind that was not served in `before` is served again and has objects older than `since`. No event
    /// reports those objects, so their dependents would be garbage-collected.
    fn has_unseen(&self, before: &Arc<Kinds>, since: Revision) -> bool {
        let has_old = |prefix: Vec<u8>| {
            let state = self.objects.store().snapshot();
            before.of_key(&prefix).is_none()
                && state.range(&KeyRange::prefix(prefix)).any(|(_, entry)| entry.created < since)
        };
        let now = &self.follower.kinds;
        !Arc::ptr_eq(now, before)
            && now.iter().filter(|kind| kind.is_stored()).any(|kind| has_old(kind.prefix(None)))
    }

    async fn publish(&mut self, changes: Vec<Change>, raw: Raw) {
        let (view, kinds) = (Arc::new(self.follower.view.clone()), Arc::clone(&self.follower.kinds));
        let batch = Arc::new(Batch { view, changes, kinds, raw });
        for subscriber in &self.subscribers {
            // A closed receiver means that the subscriber has ended, which is handled where it runs.
            let _ = subscriber.send(batch.clone()).await;
        }
    }
}

/// One cached kind, type-erased.
#[derive(Clone, Copy)]
pub(crate) struct Source {
    kind: &'static Arc<Kind>,
    apply: fn(&mut View, &ObjectKey, &Event) -> Option<Change>,
    resync: fn(&mut View, &KeyRange, usize, &Snapshot, &mut Vec<Change>),
}

impl Source {
    pub(crate) fn of<T: Cached>(kind: &'static Arc<Kind>) -> Source {
        Source { kind, apply: apply::<T>, resync: resync::<T> }
    }
}

/// Maintains the view from store events.
pub(super) struct Follower {
    view: View,
    sources: Vec<Source>,
    definitions: Definitions,
    /// The kinds at the view's revision, so that no event is missed or attributed to the wrong kind.
    kinds: Arc<Kinds>,
}

impl Follower {
    pub(super) fn new(sources: Vec<Source>) -> Follower {
        let kinds = Arc::new(registry::builtin().clone());
        Follower { view: View::default(), sources, definitions: Definitions::default(), kinds }
    }

    /// Updates the view to the snapshot, and returns the differences.
    pub(super) fn resync(&mut self, snapshot: &Snapshot, known: &Definitions) -> Vec<Change> {
        self.definitions = Definitions::of(snapshot, known);
        self.kinds = Arc::new(self.definitions.kinds());
        let mut changes = Vec::new();
        for source in &self.sources {
            let prefix = source.kind.prefix(None);
            let (length, range) = (prefix.len(), KeyRange::prefix(prefix));
            (source.resync)(&mut self.view, &range, length, snapshot, &mut changes);
        }
        self.view.revision = snapshot.revision();
        changes
    }

    /// Applies `events` to the view, and returns the changes.
    fn apply(&mut self, events: &[Arc<Event>], objects: &Objects) -> (Vec<Change>, Vec<RawEvent>) {
        let prefix = custom::prefix();
        let mut changes = Vec::with_capacity(events.len());
        let mut located = Vec::with_capacity(events.len());
        for event in events {
            if event.key.starts_with(&prefix) {
                // The API server may have compiled it already.
                self.definitions.set(&event.key, event.entry.as_deref(), &objects.definitions());
                self.kinds = Arc::new(self.definitions.kinds());
            }
            if let Some((object, change)) = self.apply_one(event) {
                located.push(object);
                changes.extend(change);
            }
            self.view.revision = event.revision;
        }
        (changes, located)
    }

    fn apply_one(&mut self, event: &Event) -> Option<(RawEvent, Option<Change>)> {
        let (kind, rest) = self.kinds.of_key(&event.key)?;
        let kind = Arc::clone(kind);
        let key = ObjectKey::from_store(rest)?;
        let change = match self.sources.iter().find(|source| Arc::ptr_eq(source.kind, &kind)) {
            Some(source) => (source.apply)(&mut self.view, &key, event),
            None => Some(Change::Other { kind: kind.clone(), key: key.clone() }),
        };
        Some((RawEvent { kind, key, entry: event.entry.clone() }, change))
    }
}

fn apply<T: Cached>(view: &mut View, key: &ObjectKey, event: &Event) -> Option<Change> {
    let new = T::store(view).get(key).and_then(|known| with_new_metadata::<T>(known, event));
    set(view, key, new.or_else(|| decode(key, event.entry.as_deref()?)))
}

/// Applies a metadata-only change to a cached object, without decoding the rest again.
fn with_new_metadata<T: Cached>(known: &T, event: &Event) -> Option<T> {
    let (previous, entry) = (event.previous.as_ref()?, event.entry.as_ref()?);
    if !resource::same_but_for_metadata(&previous.value, &entry.value) {
        return None;
    }
    let mut object = known.clone();
    *object.metadata_mut() = serde_json::from_slice(&resource::plain_metadata(&entry.value)).ok()?;
    object.metadata_mut().resource_version = Some(entry.modified.to_string());
    object.slim();
    Some(object)
}

fn set<T: Cached>(view: &mut View, key: &ObjectKey, new: Option<T>) -> Option<Change> {
    let new = new.map(Arc::new);
    let old = T::store_mut(view).set(key, new.clone());
    (old.is_some() || new.is_some()).then(|| T::change(Delta { key: key.clone(), old, new }))
}

fn resync<T: Cached>(
    view: &mut View,
    range: &KeyRange,
    prefix_length: usize,
    snapshot: &Snapshot,
    changes: &mut Vec<Change>,
) {
    let mut gone: std::collections::BTreeSet<ObjectKey> =
        T::store(view).iter().map(|(key, _)| key.clone()).collect();
    for (store_key, entry) in snapshot.range(range) {
        let Some(key) = ObjectKey::from_store(&store_key[prefix_length..]) else { continue };
        gone.remove(&key);
        let known = T::store(view).get(&key).and_then(|object| object.metadata().resource_version.clone());
        if known != Some(entry.modified.to_string()) {
            changes.extend(set(view, &key, decode::<T>(&key, entry)));
        }
    }
    for key in gone {
        changes.extend(set::<T>(view, &key, None));
    }
}

/// An object that cannot be decoded is treated as absent, since nothing can be decided about it.
fn decode<T: Cached>(key: &ObjectKey, entry: &Entry) -> Option<T> {
    let decoded = try_decode_part::<T>(entry, T::PART);
    let mut object =
        decoded.inspect_err(|error| tracing::error!(%key, %error, "stored object is damaged")).ok()?;
    object.slim();
    Some(object)
}
