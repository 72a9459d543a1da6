//! Keeps blobs out of the disk space that the store needs.

use std::path::Path;

use isopod_raft_store::Store;

use crate::error::Error;

/// Bounds of the default reserve, which is a tenth of the file system.
const RESERVE_MIN: u64 = 64 << 20;
const RESERVE_MAX: u64 = 4 << 30;

pub(crate) struct Reserve {
    pub(crate) store: Store,
    /// Replaces the default reserve.
    pub(crate) bytes: Option<u64>,
}

impl Reserve {
    /// Refuses to write `more` bytes if the disk would then lack the reserve plus room for two snapshots of the store.
    pub(crate) fn check(&self, directory: &Path, more: u64) -> Result<(), Error> {
        let disk =
            rustix::fs::statvfs(directory).map_err(|e| Error::internal("read the free disk space", &e))?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let reserve = self.bytes.unwrap_or((total / 10).clamp(RESERVE_MIN, RESERVE_MAX));
        let reserve = reserve.saturating_add(2 * self.store.status().data_bytes);
        // Some network file systems report no size at all.
        if total == 0 || free >= reserve.saturating_add(more) {
            return Ok(());
        }
        Err(Error::no_space(format!(
            "cannot store the blob: {} MiB of the disk are free and {} MiB are reserved for the cluster's store. Run \
             `isopod image prune`, delete images, or enlarge the disk",
            free >> 20,
            reserve >> 20
        )))
    }
}
