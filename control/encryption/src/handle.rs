//! An open file whose content can move to a differently encrypted copy while the store uses it.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use isopod_raft_store::disk::{Action, DiskError, DiskFile};

use crate::sealed::PAYLOAD;

/// Bytes copied per sync, so that the log's own syncs wait for no more than this.
const COPY_BYTES: usize = 2048 * PAYLOAD;

/// The store's handle for an open file. All opens of one file share it.
pub(crate) struct Handle(Mutex<Backing>);

pub(crate) struct Backing {
    pub(crate) file: Arc<dyn DiskFile>,
    /// Covers everything written since it was last taken.
    pub(crate) written: Option<Range<u64>>,
    /// Set if the copy's name may not be durable. No later write may then be acknowledged.
    pub(crate) unsynced_name: Option<PathBuf>,
}

impl Handle {
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> Arc<Handle> {
        Arc::new(Handle(Mutex::new(Backing { file, written: None, unsynced_name: None })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Backing> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Copies a range durably. Returns false if `stop` interrupted it.
pub(crate) fn copy(
    from: &dyn DiskFile,
    to: &dyn DiskFile,
    range: Range<u64>,
    stop: &dyn Fn() -> bool,
) -> Result<bool, DiskError> {
    let mut buffer = vec![0; COPY_BYTES];
    for offset in range.clone().step_by(COPY_BYTES) {
        if stop() {
            return Ok(false);
        }
        let length = (range.end - offset).min(COPY_BYTES as u64) as usize;
        let read = from.read_at(offset, &mut buffer[..length])?;
        to.write_at(offset, &buffer[..read])?;
        to.sync()?;
    }
    Ok(true)
}

impl DiskFile for Handle {
    fn size_bytes(&self) -> Result<u64, DiskError> {
        self.lock().file.size_bytes()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.lock().file.read_at(offset, into)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let (mut backing, end) = (self.lock(), offset + bytes.len() as u64);
        let old = backing.written.take().unwrap_or(offset..end);
        backing.written = Some(old.start.min(offset)..old.end.max(end));
        backing.file.write_at(offset, bytes)
    }

    fn sync(&self) -> Result<(), DiskError> {
        let backing = self.lock();
        if let Some(path) = &backing.unsynced_name {
            let cause = io::Error::other("its directory could not be synced after re-encryption");
            return Err(DiskError::new(Action::Sync, path, cause));
        }
        // Writes continue meanwhile. If a copy takes over, it has synced all of them itself.
        let file = Arc::clone(&backing.file);
        drop(backing);
        file.sync()
    }

    fn sector_bytes(&self) -> usize {
        self.lock().file.sector_bytes()
    }
}
