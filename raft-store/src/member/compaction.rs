//! Space on the disk, and work on whole files: the next segment, snapshots, cutting the log behind them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::{ProgressState, StateRole};

use super::Member;
use crate::disk::DiskError;
use crate::error::DriverError;
use crate::snapshot_file::{self, Meta};
use crate::worker::{Job, Outcome};

/// How long a full disk is left alone before it is asked for space again.
const FULL_RETRY: Duration = Duration::from_secs(1);

/// For members that are a little behind, the log may grow to so many times the length at which it is cut.
const LOG_LENGTHS_MAX: u64 = 4;

/// What is under way and what is due.
pub(super) struct Compaction {
    jobs: Vec<Job>,
    /// A job makes the next segment.
    preparing: bool,
    /// A job writes a snapshot.
    writing: bool,
    /// Jobs that lacked space are tried again at this time.
    retry_at: Duration,
    /// The last entry in the newest snapshot on disk.
    snapshot_index: u64,
    snapshot_after_bytes: u64,
    /// Bytes ever written to the log when the newest snapshot was begun.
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
    /// Work for another thread.
    pub(crate) fn take_jobs(&mut self) -> Vec<Job> {
        std::mem::take(&mut self.compaction.jobs)
    }

    /// Whether the log has room for `bytes` of entries. While the disk is full it is asked for more once in a while.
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

    /// Asks a full disk again when that is due, also if nobody writes: a member that says that it is full may be sent
    /// nothing.
    pub(super) fn look_for_space(&mut self) -> Result<(), DriverError> {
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

    /// Remembers that the disk is full; any other failure of it is final.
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

    /// Starts what is due.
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

    /// Takes in how a job ended.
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
                // Due again as soon as jobs are.
                self.compaction.snapshot_at = 0;
                self.job_failed(error, "writing a snapshot")
            }
            Outcome::Sound => Ok(()),
            Outcome::Unsound => Err(DriverError::Unsound),
            Outcome::Removed(removed) => Ok(removed?),
        }
    }

    /// A job that lacked space is tried again later; any other failure of the disk is final.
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
            // One of another member has taken its place meanwhile.
            self.compaction.jobs.push(Job::Remove { names: vec![snapshot_file::name_of(index)] });
            return;
        }
        self.snapshot_in_place(meta);
    }

    /// There is a newer snapshot: what it replaces can go.
    pub(super) fn snapshot_in_place(&mut self, meta: Meta) {
        let index = meta.position.index;
        let keep_from = self.needed_by_others().map_or(index, |needed| needed.min(index));
        let old = std::mem::replace(&mut self.compaction.snapshot_index, index);
        let log = self.node.mut_store();
        log.set_newest_snapshot(meta);
        // One that took the place of a damaged file has its name.
        let mut names: Vec<String> = (old < index).then(|| snapshot_file::name_of(old)).into_iter().collect();
        names.extend(log.cut(keep_from));
        self.compaction.jobs.push(Job::Remove { names });
    }

    /// The last entry before those that a member that answers will need, unless the log has grown too long for
    /// waiting: then it is sent a snapshot.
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
