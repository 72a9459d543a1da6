//! Slow file operations, run off the driver's thread one job at a time. Each job puts its outcome into the inbox.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{Disk, DiskError, DiskFile, write_part};
use crate::error::OpenError;
use crate::index::IndexFn;
use crate::log::{self, segment};
use crate::machine::Machine;
use crate::membership::MemberId;
use crate::snapshot_file::{self, Meta, RECEIVED_FILE};
use crate::transport::message::SnapshotId;

/// Size of a snapshot chunk: large enough to be worth a round trip, small enough not to delay heartbeats.
const CHUNK_BYTES: u64 = 256 << 10;

/// A job for the worker thread.
pub(crate) enum Job {
    /// Create the file of the next segment.
    PrepareSegment { segment_bytes: u64 },
    /// Write a snapshot. The machine is a cheap clone.
    WriteSnapshot { meta: Meta, machine: Box<Machine> },
    /// Read a chunk of a snapshot file for another member.
    ReadChunk { to: MemberId, snapshot: SnapshotId, file: Arc<dyn DiskFile>, offset: u64 },
    /// Write a chunk of a snapshot from another member; the first chunk creates the file.
    WriteChunk { offset: u64, bytes: Bytes },
    /// Read and verify the received snapshot.
    CheckReceived { terms: IndexFn },
    /// Recompute the hash of the in-memory state.
    Count { machine: Box<Machine> },
    /// Remove obsolete files, in this order.
    Remove { names: Vec<String> },
}

/// How a job ended.
pub(crate) enum Outcome {
    Segment(Result<Arc<dyn DiskFile>, DiskError>),
    Snapshot {
        meta: Meta,
        written: Result<u64, DiskError>,
    },
    ChunkRead {
        to: MemberId,
        snapshot: SnapshotId,
        offset: u64,
        read: Result<Bytes, OpenError>,
    },
    ChunkWritten(Result<(), DiskError>),
    Received(Box<Result<(Meta, Machine), OpenError>>),
    /// The in-memory state does not match its hash.
    Unsound,
    Sound,
    Removed(Result<(), DiskError>),
}

impl Job {
    /// Runs the job. Blocks.
    pub(crate) fn run(self, disk: &dyn Disk) -> Outcome {
        match self {
            Self::PrepareSegment { segment_bytes } => {
                Outcome::Segment(segment::create_zeroed(disk, log::SPARE_FILE, segment_bytes))
            }
            // Corrupt memory must not reach the disk.
            Self::WriteSnapshot { machine, .. } if !machine.is_sound() => Outcome::Unsound,
            Self::Count { machine } => {
                if machine.is_sound() {
                    Outcome::Sound
                } else {
                    Outcome::Unsound
                }
            }
            Self::WriteSnapshot { meta, machine } => {
                let written = snapshot_file::write(disk, &meta, &machine);
                Outcome::Snapshot { meta, written }
            }
            Self::ReadChunk { to, snapshot, file, offset } => {
                let path = disk.path(&snapshot_file::name_of(snapshot.position.index));
                let read = read_chunk(file, path, offset, snapshot.bytes);
                Outcome::ChunkRead { to, snapshot, offset, read }
            }
            Self::WriteChunk { offset, bytes } => {
                let file = match offset {
                    0 => disk.create(RECEIVED_FILE),
                    _ => disk.open(RECEIVED_FILE),
                };
                Outcome::ChunkWritten(file.and_then(|file| write_part(&*file, offset, &bytes)))
            }
            Self::CheckReceived { terms } => Outcome::Received(Box::new(check_received(disk, terms))),
            Self::Remove { names } => {
                let removed = names.iter().try_for_each(|name| disk.remove(name));
                Outcome::Removed(removed.and_then(|()| disk.sync_dir()))
            }
        }
    }
}

/// Verifies the whole file before the first chunk, because a receiver would reject a corrupt file and restart the
/// transfer.
fn read_chunk(
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    offset: u64,
    file_bytes: u64,
) -> Result<Bytes, OpenError> {
    if offset == 0 {
        snapshot_file::check(file.clone(), path)?;
    }
    let length = CHUNK_BYTES.min(file_bytes - offset);
    let mut bytes = vec![0; usize::try_from(length).expect("a chunk is small")];
    let read = file.read_at(offset, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes.into())
}

/// Makes the received file durable before anything relies on it, and reads it.
fn check_received(disk: &dyn Disk, terms: IndexFn) -> Result<(Meta, Machine), OpenError> {
    disk.open(RECEIVED_FILE)?.sync()?;
    disk.sync_dir()?;
    let (meta, machine) = snapshot_file::read_unnamed(disk, RECEIVED_FILE)?;
    Ok((meta, machine.indexed(terms)))
}
