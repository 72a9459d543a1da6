//! The file operations that the store needs, behind traits so that a simulation can replace the disk.
//!
//! The store relies on these guarantees: a write is durable only after `sync` of its file, and a created, renamed or
//! removed name only after `sync_dir`. Of unsynced writes, each aligned [sector](DiskFile::sector_bytes) survives a
//! crash completely or not at all, in any order. A `sync` error is final: data written since the last successful sync
//! may or may not be present, now or later.

mod local;
#[cfg(test)]
pub(crate) mod memory;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use local::{LocalDisk, file_to_read};

use crate::error::OpenError;
pub use crate::error::disk::{Action, DiskError};

/// The unit of atomic writes in a crash.
pub(crate) const SECTOR_BYTES: usize = 512;

/// A large file is synced each time this many bytes have been written.
pub(crate) const SYNC_BYTES: u64 = 4 << 20;

/// One directory with the files of one member, owned by this process alone.
pub trait Disk: Send + Sync {
    /// Names of all files.
    fn list(&self) -> Result<Vec<String>, DiskError>;
    /// Opens an existing file to read and write.
    fn open(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError>;
    /// Creates an empty file, truncating any existing one.
    fn create(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError>;
    /// Renames a file atomically, replacing any file at `to`.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;
    /// Removes a file.
    fn remove(&self, name: &str) -> Result<(), DiskError>;
    /// Makes names durable.
    fn sync_dir(&self) -> Result<(), DiskError>;
    /// A file's path, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Its length.
    fn size_bytes(&self) -> Result<u64, DiskError>;
    /// Fills `into` from `offset` and returns the bytes read, which are fewer than requested only at the end of the
    /// file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<usize, DiskError>;
    /// Writes all of `bytes` at `offset`; a gap before it reads as zeros.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;
    /// Makes everything written before durable, with the file's length.
    fn sync(&self) -> Result<(), DiskError>;
    /// The unit of atomic writes in a crash; a multiple of eight.
    fn sector_bytes(&self) -> usize {
        SECTOR_BYTES
    }
}

/// Locks a directory of this machine's file system, and creates it if it is missing. Blocks.
pub fn local(dir: &Path) -> Result<Arc<dyn Disk>, OpenError> {
    Ok(Arc::new(LocalDisk::open(dir)?))
}

/// Writes the next part of a large file, and syncs every [`SYNC_BYTES`]. One sync of the whole file would stall the log on the
/// same disk, possibly for longer than the election timeout.
pub(crate) fn write_part(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
    file.write_at(offset, bytes)?;
    if offset / SYNC_BYTES == (offset + bytes.len() as u64) / SYNC_BYTES { Ok(()) } else { file.sync() }
}

/// Reads a whole file.
pub(crate) fn read_all(file: &dyn DiskFile) -> Result<Vec<u8>, DiskError> {
    let size = usize::try_from(file.size_bytes()?).expect("files of the store fit in memory");
    let mut bytes = vec![0; size];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}
