//! The failover events of the last hour, as one member observed them.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::history::RETENTION_MS;

/// The oldest entries beyond this number are dropped.
const ENTRIES_MAX: usize = 1_000;

/// The response of `/isopod/v1/dashboard/timeline`. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimelineResponse {
    /// When this member began to record.
    pub since: i64,
    /// Oldest first.
    pub entries: Vec<TimelineEntry>,
}

/// One failover event.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimelineEntry {
    /// The same on every member that observed the event.
    pub id: String,
    /// When this member observed it.
    pub at: i64,
    /// What happened.
    pub kind: EntryKind,
    /// The namespace of replaced pods; otherwise empty.
    pub namespace: String,
    /// A human-readable description.
    pub text: String,
}

/// The kinds of failover events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum EntryKind {
    /// A member became the leader.
    Election,
    /// A node stopped being ready, or was deleted while it was.
    NodeLost,
    /// A node became ready.
    NodeReady,
    /// The pods that one workload had on a lost node are ready elsewhere.
    PodsReplaced,
}

#[derive(Default)]
pub(crate) struct Timeline(VecDeque<TimelineEntry>);

impl Timeline {
    pub(crate) fn push(&mut self, entry: TimelineEntry) {
        if self.0.len() == ENTRIES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(entry);
    }

    /// The entries of the hour before `now`.
    pub(crate) fn recent(&self, now: i64) -> impl Iterator<Item = &TimelineEntry> {
        self.0.iter().filter(move |entry| entry.at > now - RETENTION_MS.cast_signed())
    }
}
