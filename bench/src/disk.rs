//! The synchronous write rate of the disk, which bounds every durable write.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

/// How long it is measured.
const TIME: Duration = Duration::from_millis(500);
/// A file as logs are: allocated before it is written.
const FILE_BYTES: u64 = 64 << 20;
/// One small entry of a log.
const WRITE_BYTES: usize = 256;

/// A file that grows by entries, each on the disk before the next. It begins anew at its end, and goes when it is dropped.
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

    /// Returns when the entry is on the disk.
    pub(crate) fn append(&mut self, entry: &[u8]) -> std::io::Result<()> {
        let length = entry.len() as u64;
        let at = if self.end + length > FILE_BYTES { 0 } else { self.end };
        self.file.write_all_at(entry, at)?;
        self.end = at + length;
        self.file.sync_data()
    }
}

/// Small writes per second, one after the other, each on the disk before the next.
pub(crate) fn syncs_per_second(dir: &Path) -> anyhow::Result<f64> {
    let mut log = Log::create(dir)?;
    let (started, mut count) = (Instant::now(), 0u64);
    while started.elapsed() < crate::smoke::time(TIME) {
        log.append(&[0x5a; WRITE_BYTES])?;
        count += 1;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}
