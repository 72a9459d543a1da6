//! Keeps blobs out of the disk space that the store needs.

use std::path::Path;

use isopod_raft_store::Store;

use crate::Registry;
use crate::error::Error;

/// Bounds of the default reserve, which is a tenth of the file system.
const RESERVE_MIN: u64 = 64 << 20;
const RESERVE_MAX: u64 = 4 << 30;

pub(crate) struct Reserve {
    pub(crate) store: Store,
    /// Replaces the default reserve.
    pub(crate) bytes: Option<u64>,
}

impl Registry {
    /// The free bytes on the directory's disk, and how many of them the store needs. `None` if the file system does not
    /// report them.
    #[doc(hidden)]
    pub fn disk_space(&self, directory: &Path) -> Option<(u64, u64)> {
        self.blobs.reserve.measure(directory).ok().flatten()
    }
}

impl Reserve {
    /// The free bytes, and the reserve plus room for two snapshots of the store.
    fn measure(&self, directory: &Path) -> rustix::io::Result<Option<(u64, u64)>> {
        let disk = rustix::fs::statvfs(directory)?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let reserve = self.bytes.unwrap_or((total / 10).clamp(RESERVE_MIN, RESERVE_MAX));
        // Some network file systems report no size at all.
        Ok((total > 0).then(|| (free, reserve.saturating_add(2 * self.store.status().data_bytes))))
    }

    /// Refuses to write `more` bytes if they would take space that the store needs.
    pub(crate) fn check(&self, directory: &Path, more: u64) -> Result<(), Error> {
        let space = self.measure(directory).map_err(|e| Error::internal("read the free disk space", &e))?;
        let Some((free, reserve)) = space.filter(|(free, reserve)| *free < reserve.saturating_add(more))
        else {
            return Ok(());
        };
        Err(Error::no_space(format!(
            "cannot store the blob: {} MiB of the disk are free and {} MiB are reserved for the cluster's store. Run \
             `isopod image prune`, delete images, or enlarge the disk",
            free >> 20,
            reserve >> 20
        )))
    }
}
