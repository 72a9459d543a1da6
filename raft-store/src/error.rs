//! Error types, grouped by how the caller can handle them.

pub(crate) mod disk;

use std::path::PathBuf;

use bytes::Bytes;

use self::disk::DiskError;
use crate::membership::MemberId;
use crate::state::Revision;

/// Why a store could not be opened. Nothing was changed or lost.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has the directory open.
    #[error("the data directory {} is in use by another process", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// A file is corrupt: bytes were changed or lost after they were durable. Nothing was started or removed; restore
    /// the file, or the whole directory from a backup.
    #[error("{} is damaged at offset {offset}: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Byte offset of the first damage.
        offset: u64,
        /// The kind of damage.
        reason: &'static str,
    },
    /// A file was written by a later release.
    #[error("{} has format {found}, but this release supports formats up to {supported}", path.display())]
    TooNew {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest supported format.
        supported: u32,
    },
    /// The directory belongs to another member.
    #[error("the data directory {} belongs to member {found}, not to member {wanted}", dir.display())]
    OtherMember {
        /// The directory.
        dir: PathBuf,
        /// The member that owns the directory.
        found: MemberId,
        /// The configured member.
        wanted: MemberId,
    },
    /// A joining member has no cluster ID.
    #[error("a joining member needs a cluster ID")]
    NoCluster,
    /// The Raft library rejected the configuration.
    #[error("the raft library rejected the configuration")]
    Raft {
        /// The library's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A file operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Why a snapshot was not saved, restored or recovered from. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There is a store in the directory already.
    #[error("the directory {} already contains a store: restore into an empty one", dir.display())]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory has no store, or its member never received any data.
    #[error("there is nothing to recover in the directory {}", dir.display())]
    Nothing {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory or the file could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The state could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The in-memory state is corrupt.
    #[error("the in-memory state does not match its hash: this machine's memory may be faulty")]
    Unsound,
    /// Writing to the destination failed.
    #[error("cannot write the snapshot")]
    Write(#[source] std::io::Error),
}

impl From<DiskError> for BackupError {
    fn from(error: DiskError) -> Self {
        Self::Open(error.into())
    }
}

/// Why a transaction was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The transaction is too large; it was not applied.
    #[error("the transaction has {bytes} bytes, more than the limit of {max}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// Two of its ops change the same key; it was not applied.
    #[error("the transaction changes the key {} twice", String::from_utf8_lossy(key))]
    DuplicateKey {
        /// The key.
        key: Bytes,
    },
    /// The disk has no space for the log; the transaction was not applied. Writes resume automatically once there is
    /// space.
    #[error("the disk of {} is full: writes are refused until there is space; reads continue", dir.display())]
    DiskFull {
        /// The directory of the store.
        dir: PathBuf,
    },
    /// The leader, which is another member, has no disk space for the log; the transaction was not applied.
    #[error(
        "the leader's disk is full: writes are refused until a member with space becomes leader; reads continue"
    )]
    LeaderDiskFull,
    /// No leader was found in time; the transaction was not applied.
    #[error("there is no leader: a majority of the members cannot be reached")]
    NoLeader,
    /// The store is closed; the transaction was not applied.
    #[error("the store is closed")]
    Closed,
    /// The store was closed, or had no leader for too long, while the write was in flight.
    #[error("the write was not acknowledged: it may or may not have happened")]
    Unknown,
}

/// Why a membership change failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// There is no such member.
    #[error("there is no member {member}")]
    NotAMember {
        /// The target member.
        member: MemberId,
    },
    /// The member is already a voter, and voters cannot be demoted to learners.
    #[error("member {member} is already a voter")]
    IsAVoter {
        /// The target member.
        member: MemberId,
    },
    /// The only voter cannot be removed.
    #[error("member {member} is the only voter: promote another one first")]
    LastVoter {
        /// The target member.
        member: MemberId,
    },
    /// The learner has not caught up; as a voter it would delay every write.
    #[error("member {member} is {entries} entries behind: wait until it has caught up")]
    Behind {
        /// The target member.
        member: MemberId,
        /// Number of entries that it lacks.
        entries: u64,
    },
    /// After the change, the reachable voters would not be a majority.
    #[error("the change would leave no reachable majority of voters")]
    QuorumAtRisk,
    /// No leader was found in time, or it was busy with another change; nothing changed.
    #[error("there is no leader to change the membership")]
    NoLeader,
    /// The store is closed; nothing changed.
    #[error("the store is closed")]
    Closed,
    /// The change was proposed and not acknowledged in time.
    #[error("the change was not acknowledged: it may or may not have happened")]
    Unknown,
}

/// Why a leadership transfer failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The target is a learner or not a member.
    #[error("member {member} is not a voter")]
    NotAVoter {
        /// The target member.
        member: MemberId,
    },
    /// No other voter is reachable.
    #[error("no other voter is reachable")]
    NoOtherVoter,
    /// There is no leader.
    #[error("there is no leader")]
    NoLeader,
    /// The target did not take over in time: it is too far behind, or unreachable.
    #[error("member {to} did not take over in time")]
    TimedOut {
        /// The target member.
        to: MemberId,
    },
    /// The store is closed.
    #[error("the store is closed")]
    Closed,
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The revision has been compacted.
    #[error("revision {revision} is compacted; the oldest available is {oldest}")]
    Compacted {
        /// The requested revision.
        revision: Revision,
        /// The oldest available revision.
        oldest: Revision,
    },
    /// The revision has not been reached yet.
    #[error("revision {revision} is in the future; the latest is {latest}")]
    Future {
        /// The requested revision.
        revision: Revision,
        /// The latest revision that this member has applied.
        latest: Revision,
    },
    /// There is no leader that could confirm the read.
    #[error("there is no leader")]
    NoLeader,
    /// The store is closed.
    #[error("the store is closed")]
    Closed,
}

/// Why a driver ended. Applied state remains readable; writes are rejected.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The disk failed. Unacknowledged writes may or may not be on it; the store must be reopened, which reads
    /// everything again.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// This release cannot apply a committed entry.
    #[error("entry {index} of the log cannot be applied by this release")]
    UnknownEntry {
        /// Its Raft index.
        index: u64,
    },
    /// The other members removed this one.
    #[error("member {member} was removed from the cluster; its data directory can no longer be used")]
    Removed {
        /// This member's ID.
        member: MemberId,
    },
    /// The state differs from the majority's: it must not be served, and has to be fetched again from the other
    /// members.
    #[error("the state in {} differs from the majority's after entry {index}: it must be refetched from the other members", dir.display())]
    Diverged {
        /// The directory.
        dir: PathBuf,
        /// The Raft index after which the difference was detected.
        index: u64,
    },
    /// The log lacks entries that this member acknowledged: its directory was restored from an older copy, or its disk
    /// lost synced writes.
    #[error("the log in {} lacks entries that this member acknowledged: its data must be refetched from the other members", dir.display())]
    Forgot {
        /// The directory.
        dir: PathBuf,
    },
    /// The in-memory state is corrupt. The disk is unaffected, so reopening the directory recovers the state.
    #[error("the in-memory state does not match its hash: this machine's memory may be faulty")]
    Unsound,
    /// The Raft library returned an unexpected error.
    #[error("the raft library failed")]
    Raft {
        /// The library's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The driver's thread could not be started.
    #[error("cannot start the store's thread")]
    Thread {
        /// The cause.
        source: std::io::Error,
    },
    /// The driver's thread ended in a panic: an invariant is broken.
    #[error("the store's thread panicked")]
    Panicked,
}
