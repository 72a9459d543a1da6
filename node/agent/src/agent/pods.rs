//! The table of this node's pods. An idle pod is packed to save memory, and unpacked on access.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use isopod_node_pod::packed::Packed;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::entry::{Entry, Uid};

/// A pod that was looked at before this long is likely to be looked at again soon. Not longer: when thousands start, as
/// many as start in this time are whole at once, and what they leave behind in memory is not all given back.
pub(super) const CALM: std::time::Duration = std::time::Duration::from_secs(1);

/// In the place of one that is packed.
static NOTHING: LazyLock<Arc<Pod>> = LazyLock::new(Arc::default);

/// All pods by uid.
#[derive(Default)]
pub(super) struct Pods(HashMap<Uid, Box<Entry>>);

/// What an entry has in the types of the API.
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

    /// The entry, without the pod itself and its status while these are packed.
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

    /// All of them, each whole.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Uid, &mut Entry)> {
        self.0.iter_mut().map(|(uid, entry)| {
            entry.unpack();
            (uid, &mut **entry)
        })
    }

    /// All of them, each without what is packed.
    pub(super) fn outlines(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().map(|entry| &**entry)
    }

    pub(super) fn uids(&self) -> impl Iterator<Item = &Uid> {
        self.0.keys()
    }
}

impl Entry {
    /// Packs the pod if it was calm; else says when to look again.
    pub(super) fn rest(&mut self, now: Timestamp) -> Option<Timestamp> {
        let calm_at = self.settled_at.saturating_add(CALM).unwrap_or(Timestamp::MAX);
        self.settled_at = now;
        if now < calm_at {
            return now.saturating_add(CALM).ok();
        }
        if self.at_rest.is_none() {
            let pod = std::mem::replace(&mut self.state.pod, NOTHING.clone());
            let written = std::mem::take(&mut self.written);
            self.at_rest = Some(PackedEntry { pod: Packed::new(&pod), written: Packed::new(&written) });
        }
        None
    }

    fn unpack(&mut self) {
        if let Some(PackedEntry { pod, written }) = self.at_rest.take() {
            self.state.pod = Arc::new(pod.open());
            self.written = written.open();
        }
    }
}
