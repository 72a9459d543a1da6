//! Options of one member, with the reasons for their defaults.

use std::path::PathBuf;
use std::time::Duration;

use crate::index::IndexFn;
use crate::membership::{ClusterId, Founding, MemberId};

/// Options of one member.
#[derive(Debug, Clone)]
pub struct Config {
    /// This member's directory; created if missing, and locked while open.
    pub dir: PathBuf,
    /// This member's ID.
    pub member: MemberId,
    /// The cluster ID for a new directory; `None` generates one. An existing directory keeps its own.
    pub cluster: Option<ClusterId>,
    /// How a new directory is initialized.
    pub founding: Founding,
    /// How long history is retained for watches and paginated lists (default five minutes).
    pub history_window: Duration,
    /// Maximum number of events in the history.
    pub history_events_max: usize,
    /// Approximate maximum memory of the history, in bytes.
    pub history_bytes_max: usize,
    /// Log bytes after which a snapshot is written and the log truncated. If the state is larger, its size is the
    /// threshold, so that snapshots never cost more than the log does.
    pub snapshot_after_bytes: u64,
    /// Length of one log segment, at least twice `txn_bytes_max`.
    pub segment_bytes: u64,
    /// Maximum bytes of keys and values in one transaction.
    pub txn_bytes_max: usize,
    /// Extracts index terms from values, for [`crate::Snapshot::range_of`]; none by default.
    pub terms: IndexFn,
}

impl Config {
    /// The defaults, for a directory.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            member: MemberId(1),
            cluster: None,
            founding: Founding::Alone,
            // Matches Kubernetes' compaction interval for etcd.
            history_window: Duration::from_secs(300),
            history_events_max: 200_000,
            // A burst of writes must not double the memory of a small control plane.
            history_bytes_max: 64 << 20,
            snapshot_after_bytes: 64 << 20,
            // Keeps the number of files low at any log length, and takes tens of milliseconds to zero-fill.
            segment_bytes: 32 << 20,
            // A request body is at most 3 MiB; one transaction may hold its object and a little more.
            txn_bytes_max: 8 << 20,
            terms: |_, _, _| {},
        }
    }
}
