//! The record in the control plane's store that says which Raft group holds the key-value data.
//!
//! A member first creates a group's directory and then tries to write the descriptor, with a compare. So at most one
//! group is ever named, it exists before it is named, and every other directory of it begins by joining.

use bytes::Bytes;
use isopod_raft_store::{ClusterId, Compare, Op, Revision, Snapshot};
use serde::{Deserialize, Serialize};

pub(crate) const KEY: &[u8] = b"/isopod/key-value";
/// Covers the descriptor, the log commands and the key layout.
const VERSION: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Descriptor {
    pub(crate) group: ClusterId,
    /// The control plane that founded the group. A restored or recovered one has another id and other members.
    pub(crate) cluster: ClusterId,
    pub(crate) modified: Revision,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(default)]
    group: u64,
    #[serde(default)]
    cluster: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the key-value descriptor cannot be decoded")]
    Damaged(#[from] serde_json::Error),
    #[error(
        "the key-value data has format {0}, this release knows formats up to {VERSION}: upgrade this member"
    )]
    TooNew(u32),
}

impl Descriptor {
    /// `None` until the first write to any store.
    pub(crate) fn read(control: &Snapshot) -> Result<Option<Descriptor>, Error> {
        let Some(entry) = control.get(KEY) else { return Ok(None) };
        let Stored { version, group, cluster } = serde_json::from_slice(&entry.value)?;
        if version > VERSION {
            return Err(Error::TooNew(version));
        }
        Ok(Some(Descriptor {
            group: ClusterId(group),
            cluster: ClusterId(cluster),
            modified: entry.modified,
        }))
    }

    /// Holds while the descriptor is still `current`.
    pub(crate) fn unchanged(current: Option<Descriptor>) -> Compare {
        let key = Bytes::from_static(KEY);
        match current {
            Some(descriptor) => Compare::Modified(key, descriptor.modified),
            None => Compare::Absent(key),
        }
    }

    pub(crate) fn put(group: ClusterId, cluster: ClusterId) -> Op {
        let stored = Stored { version: VERSION, group: group.0, cluster: cluster.0 };
        Op::Put(Bytes::from_static(KEY), serde_json::to_vec(&stored).expect("it has only numbers").into())
    }
}
