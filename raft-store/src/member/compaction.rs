//! Disk space, and work on whole files: preallocating segments, writing snapshots and truncating the log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::{ProgressState, StateRole};

use super::Member;
use crate::disk::DiskError;
use crate::error::DriverError;
use crate::snapshot_file::{self, Meta};
use crate::worker::{Job, Outcome};

/// Delay before retrying a full disk.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// For slightly lagging members, the log may grow to this multiple of the snapshot threshold.
const LOG_LENGTHS_MAX: u64 = 4;

/// Running and pending file jobs.
pub(super) struct Compaction {
    jobs: Vec<Job>,
    /// Whether a job is creating the next segment.
    preparing: bool,
    /// Whether a job is writing a snapshot.
    writing: bool,
    /// Jobs that lacked space are tried again at this time.
    retry_at: Duration,
    /// The last entry in the newest snapshot on disk.
    snapshot_index: u64,
    snapshot_after_bytes: u64,
    /// The log's `bytes_written` when the newest snapshot was started.
    snapshot_at: u64,
    /// The next snapshot is due however little the log has grown.
    is_requested: bool,
}

impl Compaction {
    pub(super) fn new(snapshot_index: u64, snapshot_after_bytes: u64) -> Self {
        Self {
            jobs: Vec::new(),
            preparing: false,
            writing: false,
            retry_at: Duration::ZERO,
            snapshot_index,
            snapshot_after_bytes,
            snapshot_at: 0,
            is_requested: false,
        }
    }

    pub(super) fn add(&mut self, job: Job) {
        self.jobs.push(job);
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn snapshot_index(&self) -> u64 {
        self.snapshot_index
    }
}

impl Member {
    /// Jobs for the worker thread.
    pub(crate) fn take_jobs(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.compaction.jobs)
    }

    /// Whether the log has space for `bytes` of entries. While the disk is full, allocation is retried periodically.
    pub(super) fn has_room(&mut self, bytes: usize) -> Result<bool, DriverError> {
        let log = self.node.mut_store();
        if !log.has_room(bytes) {
            if self.full_until.is_some_and(|until| self.now < until) {
                return Ok(false);
            }
            if let Err(error) = log.make_room() {
                self.note_full(error)?;
                return Ok(false);
            }
        }
        self.note_space();
        Ok(true)
    }

    /// Retries a full disk when that is due, even without writes: a member that reports a full disk may be sent none.
    pub(super) fn retry_full_disk(&mut self) -> Result<(), DriverError> {
        if self.full_until.is_some_and(|until| self.now >= until) {
            self.has_room(self.node.store().segment_bytes() as usize)?;
        }
        Ok(())
    }

    pub(super) fn note_space(&mut self) {
        if self.full_until.take().is_some() {
            tracing::info!("disk space is available again; writes resume");
            self.shared.counters.disk_full.store(false, Ordering::Relaxed);
        }
    }

    /// Records that the disk is full; any other disk error is fatal.
    pub(super) fn note_full(&mut self, error: DiskError) -> Result<(), DriverError> {
        if !error.is_full() {
            return Err(error.into());
        }
        if self.full_until.is_none() {
            tracing::error!(path = %error.path.display(), "the disk is full; writes are refused");
        }
        self.full_until = Some(self.now + FULL_RETRY);
        self.shared.counters.disk_full.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Starts the jobs that are due.
    pub(super) fn plan_jobs(&mut self) {
        if self.now < self.compaction.retry_at {
            return;
        }
        let (log, compaction) = (self.node.store(), &mut self.compaction);
        if log.wants_spare() && !compaction.preparing {
            compaction.preparing = true;
            compaction.jobs.push(Job::PrepareSegment { segment_bytes: log.segment_bytes() });
        }
        let after = compaction.snapshot_after_bytes.max(self.machine.data_bytes());
        let grown = log.bytes_written() - compaction.snapshot_at;
        let due = grown > after || log.wants_snapshot() || compaction.is_requested;
        let needed = self.applied.index > compaction.snapshot_index || !log.has_snapshot();
        if due && !compaction.writing && needed {
            (compaction.writing, compaction.is_requested) = (true, false);
            compaction.snapshot_at = log.bytes_written();
            let meta =
                Meta { cluster: self.cluster, position: self.applied, conf_state: self.conf_state.clone() };
            compaction.jobs.push(Job::WriteSnapshot { meta, machine: Box::new(self.machine.clone()) });
        }
    }

    /// Handles a job's result.
    pub(super) fn job_done(&mut self, outcome: Outcome) -> Result<(), DriverError> {
        match outcome {
            Outcome::Segment(Ok(file)) => {
                self.compaction.preparing = false;
                self.node.mut_store().set_spare(file);
                Ok(())
            }
            Outcome::Segment(Err(error)) => {
                self.compaction.preparing = false;
                self.job_failed(error, "creating the next segment")
            }
            Outcome::Snapshot { meta, written: Ok(bytes) } => {
                self.compaction.writing = false;
                self.snapshot_written(meta, bytes);
                Ok(())
            }
            Outcome::ChunkRead { to, snapshot, offset, read } => {
                self.chunk_read(to, snapshot, offset, read);
                Ok(())
            }
            Outcome::ChunkWritten(written) => self.chunk_written(written),
            Outcome::Received(read) => self.checked(*read),
            Outcome::Snapshot { written: Err(error), .. } => {
                self.compaction.writing = false;
                // Makes the snapshot due again as soon as jobs are retried.
                self.compaction.snapshot_at = 0;
                self.job_failed(error, "writing a snapshot")
            }
            Outcome::Sound => Ok(()),
            Outcome::Unsound => Err(DriverError::Unsound),
            Outcome::Removed(removed) => Ok(removed?),
        }
    }

    /// A job that lacked space is retried later; any other disk error is fatal.
    pub(super) fn job_failed(&mut self, error: DiskError, what: &'static str) -> Result<(), DriverError> {
        if !error.is_full() {
            return Err(error.into());
        }
        tracing::warn!(path = %error.path.display(), "{what} failed: the disk is full; retrying");
        self.compaction.retry_at = self.now + FULL_RETRY;
        Ok(())
    }

    fn snapshot_written(&mut self, meta: Meta, bytes: u64) {
        let index = meta.position.index;
        tracing::debug!(index, bytes, "snapshot written");
        if index < self.compaction.snapshot_index {
            // A snapshot from another member has superseded it meanwhile.
            self.compaction.jobs.push(Job::Remove { names: vec![snapshot_file::name_of(index)] });
            return;
        }
        self.snapshot_in_place(meta);
    }

    /// Records a newer snapshot, and removes the files that it replaces.
    pub(super) fn snapshot_in_place(&mut self, meta: Meta) {
        let index = meta.position.index;
        let keep_from = self.needed_by_others().map_or(index, |needed| needed.min(index));
        let old = std::mem::replace(&mut self.compaction.snapshot_index, index);
        let log = self.node.mut_store();
        log.set_newest_snapshot(meta);
        // A snapshot that replaced a damaged file has the same name.
        let mut names: Vec<String> = (old < index).then(|| snapshot_file::name_of(old)).into_iter().collect();
        names.extend(log.cut(keep_from));
        self.compaction.jobs.push(Job::Remove { names });
    }

    /// The index after which responsive members still need entries. `None` if the log has grown too long to wait for
    /// them; they then get a snapshot.
    fn needed_by_others(&self) -> Option<u64> {
        let (log, raft) = (self.node.store(), &self.node.raft);
        let long = self.compaction.snapshot_after_bytes.max(self.machine.data_bytes()) * LOG_LENGTHS_MAX;
        if raft.state != StateRole::Leader || log.sizes().bytes > long {
            return None;
        }
        let answering = raft.prs().iter().filter(|(id, known)| {
            **id != raft.id
                && known.recent_active
                && known.matched > 0
                && known.state != ProgressState::Snapshot
        });
        answering.map(|(_, known)| known.matched).chain(self.outgoing_snapshots.oldest()).min()
    }
}
