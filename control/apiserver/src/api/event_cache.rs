//! Caches decoded objects and encoded frames of recent events, so that watchers share the work.
//!
//! Tables and some field selectors need the decoded object. Watchers process an event at nearly the same time, so a
//! small cache is enough.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use isopod_raft_store::{Entry, Revision};
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;
use isopod_storage::objects::decode_row;

use super::negotiate::Form;

/// Capacity of the object cache in stored bytes; decoded objects take several times as much. Small objects are charged
/// a minimum size, so there are at most 512.
const OBJECTS_BYTES_MAX: usize = 4 << 20;
const OBJECT_BYTES_MIN: usize = 8 << 10;
/// Capacity of the frame cache in bytes. Small frames are charged a minimum size, so there are at most 128.
const FRAMES_BYTES_MAX: usize = 8 << 20;
const FRAME_BYTES_MIN: usize = 64 << 10;

/// A store key and revision, which identify an immutable value, and the kind that it is read as.
type Id = (Bytes, Revision, u64);

/// Identifies a frame: object, form, event type and revision.
pub(crate) type FrameId = (Id, Form, &'static str, Revision);

/// The most recent objects and frames.
pub(crate) struct EventCache {
    /// Each with its stored size.
    objects: FifoCache<Id, (Arc<dyn Object>, usize)>,
    frames: FifoCache<FrameId, Bytes>,
}

impl Default for EventCache {
    fn default() -> EventCache {
        EventCache {
            objects: FifoCache::new(OBJECTS_BYTES_MAX, |(_, length)| OBJECT_BYTES_MIN.max(*length)),
            frames: FifoCache::new(FRAMES_BYTES_MAX, |frame: &Bytes| frame.len().max(FRAME_BYTES_MIN)),
        }
    }
}

/// The cache key of `entry` at `key`, read as `kind`.
pub(crate) fn id(kind: &Kind, key: &Bytes, entry: &Entry) -> Id {
    (key.clone(), entry.modified, kind.serial())
}

impl EventCache {
    /// The object in `entry` at `key`, decoded as far as Table rows and field selectors need.
    pub(crate) fn object(&self, kind: &Kind, key: &Bytes, entry: &Entry) -> Result<Arc<dyn Object>, Status> {
        let id = id(kind, key, entry);
        if let Some((object, _)) = self.objects.get(&id) {
            return Ok(object);
        }
        let object: Arc<dyn Object> = decode_row(kind, entry)?.into();
        self.objects.insert(id, (Arc::clone(&object), entry.value.len()));
        Ok(object)
    }

    /// The cached frame, or else the result of `make`.
    pub(crate) fn frame(
        &self,
        id: FrameId,
        make: impl FnOnce() -> Result<Vec<u8>, Status>,
    ) -> Result<Bytes, Status> {
        if let Some(frame) = self.frames.get(&id) {
            return Ok(frame);
        }
        let frame = Bytes::from(make()?);
        self.frames.insert(id, frame.clone());
        Ok(frame)
    }
}

/// A weighted cache with FIFO eviction.
struct FifoCache<K, V> {
    /// Maximum total weight.
    max: usize,
    weigh: fn(&V) -> usize,
    latest: Mutex<Latest<K, V>>,
}

struct Latest<K, V> {
    values: HashMap<K, V>,
    order: VecDeque<K>,
    weight: usize,
}

impl<K: Clone + Eq + Hash, V: Clone> FifoCache<K, V> {
    fn new(max: usize, weigh: fn(&V) -> usize) -> FifoCache<K, V> {
        let latest = Latest { values: HashMap::new(), order: VecDeque::new(), weight: 0 };
        FifoCache { max, weigh, latest: Mutex::new(latest) }
    }

    fn get(&self, id: &K) -> Option<V> {
        self.lock().values.get(id).cloned()
    }

    fn insert(&self, id: K, value: V) {
        let mut forgotten = Vec::new();
        let mut latest = self.lock();
        latest.weight += (self.weigh)(&value);
        match latest.values.insert(id.clone(), value) {
            Some(same) => latest.weight -= (self.weigh)(&same),
            None => latest.order.push_back(id),
        }
        while latest.weight > self.max {
            let Some(oldest) = latest.order.pop_front() else { break };
            let Some(value) = latest.values.remove(&oldest) else { continue };
            latest.weight -= (self.weigh)(&value);
            forgotten.push(value);
        }
        drop(latest);
        drop(forgotten);
    }

    fn lock(&self) -> MutexGuard<'_, Latest<K, V>> {
        // No code panics while holding the lock.
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use isopod_spec::registry;
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[test]
    fn an_object_is_decoded_once_and_forgotten_in_turn() {
        let recent = EventCache::default();
        let kind = registry::kind_of::<ConfigMap>();
        let entry = |revision: u64| Entry {
            value: Bytes::from_static(br#"{"metadata":{"name":"a"}}"#),
            created: Revision(1),
            modified: Revision(revision),
        };
        let key = Bytes::from_static(b"/a");
        let first = recent.object(kind, &key, &entry(1)).expect("decodes");
        assert!(Arc::ptr_eq(&first, &recent.object(kind, &key, &entry(1)).expect("remembered")));
        for revision in 2..2000 {
            recent.object(kind, &key, &entry(revision)).expect("decodes");
        }
        assert_eq!(recent.objects.lock().values.len(), OBJECTS_BYTES_MAX / OBJECT_BYTES_MIN);
        assert!(!Arc::ptr_eq(&first, &recent.object(kind, &key, &entry(1)).expect("decodes again")));
    }

    #[test]
    fn a_frame_is_made_once_however_long_it_is_and_all_have_a_bound_together() {
        let recent = EventCache::default();
        let frame = |revision: u64, length: usize| {
            let id = ((Bytes::from_static(b"/a"), Revision(1), 0), Form::Object, "ADDED", Revision(revision));
            recent.frame(id, || Ok(vec![b'x'; length])).expect("made")
        };
        let lengths = || recent.frames.lock().values.values().map(Bytes::len).collect::<Vec<_>>();
        let largest_object = 3 << 19;
        for (revision, length) in [(1, 3), (2, 3), (3, largest_object)] {
            assert_eq!(frame(revision, length).as_ptr(), frame(revision, length).as_ptr(), "{length}");
        }
        assert_ne!(frame(2, 3).as_ptr(), frame(1, 3).as_ptr());
        for revision in 4..20 {
            frame(revision, largest_object);
        }
        assert_eq!(lengths(), [largest_object; 5]);
        assert_eq!(frame(3, 1).len(), 1, "it was forgotten");
        frame(20, FRAMES_BYTES_MAX + 1);
        assert!(lengths().is_empty(), "there is no room for it");
        for revision in 21..2000 {
            frame(revision, 1);
        }
        assert_eq!(lengths().len(), FRAMES_BYTES_MAX / FRAME_BYTES_MIN);
    }
}
