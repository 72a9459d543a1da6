//! The synchronous write rate of the disk, which bounds every durable write.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

/// Duration of the measurement.
const TIME: Duration = Duration::from_millis(500);
/// The file is preallocated, as a write-ahead log is.
const FILE_BYTES: u64 = 64 << 20;
/// Size of a small log entry.
const WRITE_BYTES: usize = 256;

/// A log file that syncs every entry. It wraps around at its end, and is deleted on drop.
pub(crate) struct Log {
    file: File,
    end: u64,
}

impl Log {
    pub(crate) fn create(dir: &Path) -> anyhow::Result<Log> {
        let file = tempfile::tempfile_in(dir)
            .with_context(|| format!("cannot create a file in {}", dir.display()))?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, FILE_BYTES)?;
        file.sync_all()?;
        Ok(Log { file, end: 0 })
    }

    /// Returns once the entry is synced to disk.
    pub(crate) fn append(&mut self, entry: &[u8]) -> std::io::Result<()> {
        let length = entry.len() as u64;
        let at = if self.end + length > FILE_BYTES { 0 } else { self.end };
        self.file.write_all_at(entry, at)?;
        self.end = at + length;
        self.file.sync_data()
    }
}

/// Sequential small writes per second, each synced before the next.
pub(crate) fn syncs_per_second(dir: &Path) -> anyhow::Result<f64> {
    let mut log = Log::create(dir)?;
    let (started, mut count) = (Instant::now(), 0u64);
    while started.elapsed() < crate::smoke::time(TIME) {
        log.append(&[0x5a; WRITE_BYTES])?;
        count += 1;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}
