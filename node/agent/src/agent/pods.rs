//! The table of this node's pods. An idle pod is packed to save memory, and unpacked on access.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use isopod_node_pod::packed::Packed;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::entry::{Entry, Uid};

/// A pod reconciled within this time is likely to be reconciled again soon, so it stays unpacked. Kept short: in a mass
/// start, all pods that start within this time are unpacked at once, and not all of that memory is returned afterwards.
pub(super) const PACK_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Placeholder for a packed pod.
static PLACEHOLDER: LazyLock<Arc<Pod>> = LazyLock::new(Arc::default);

/// All pods by UID.
#[derive(Default)]
pub(super) struct Pods(HashMap<Uid, Box<Entry>>);

/// The API objects of an entry, packed.
pub(super) struct PackedEntry {
    pod: Packed<Pod>,
    written: Packed<PodStatus>,
}

impl Pods {
    pub(super) fn get_mut(&mut self, uid: &Uid) -> Option<&mut Entry> {
        let entry = self.0.get_mut(uid)?;
        entry.unpack();
        Some(entry)
    }

    /// Returns the entry without unpacking it, so its pod and status may be placeholders.
    pub(super) fn outline(&mut self, uid: &Uid) -> Option<&mut Entry> {
        self.0.get_mut(uid).map(|entry| &mut **entry)
    }

    pub(super) fn insert(&mut self, uid: Uid, entry: Entry) {
        self.0.insert(uid, Box::new(entry));
    }

    pub(super) fn remove(&mut self, uid: &Uid) -> Option<Box<Entry>> {
        let mut entry = self.0.remove(uid)?;
        entry.unpack();
        Some(entry)
    }

    /// Iterates over all entries, unpacking each.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Uid, &mut Entry)> {
        self.0.iter_mut().map(|(uid, entry)| {
            entry.unpack();
            (uid, &mut **entry)
        })
    }

    /// Iterates over all entries without unpacking them.
    pub(super) fn outlines(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().map(|entry| &**entry)
    }

    pub(super) fn uids(&self) -> impl Iterator<Item = &Uid> {
        self.0.keys()
    }
}

impl Entry {
    /// Packs the pod if it has been idle; otherwise returns when to check again.
    pub(super) fn rest(&mut self, now: Timestamp) -> Option<Timestamp> {
        let pack_at = self.reconciled_at.saturating_add(PACK_DELAY).unwrap_or(Timestamp::MAX);
        self.reconciled_at = now;
        if now < pack_at {
            return now.saturating_add(PACK_DELAY).ok();
        }
        if self.packed.is_none() {
            let pod = std::mem::replace(&mut self.state.pod, PLACEHOLDER.clone());
            let written = std::mem::take(&mut self.written);
            self.packed = Some(PackedEntry { pod: Packed::new(&pod), written: Packed::new(&written) });
        }
        None
    }

    fn unpack(&mut self) {
        if let Some(PackedEntry { pod, written }) = self.packed.take() {
            self.state.pod = Arc::new(pod.open());
            self.written = written.open();
        }
    }
}
