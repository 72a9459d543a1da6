//! The synchronous write rate of the disk, which bounds every durable write.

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

/// Sequential small writes per second, each synced before the next.
pub(crate) fn syncs_per_second(dir: &Path) -> anyhow::Result<f64> {
    let file =
        tempfile::tempfile_in(dir).with_context(|| format!("cannot create a file in {}", dir.display()))?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, FILE_BYTES)?;
    file.sync_all()?;
    let (started, mut count) = (Instant::now(), 0u64);
    while started.elapsed() < crate::smoke::time(TIME) {
        file.write_all_at(&[0x5a; WRITE_BYTES], count * WRITE_BYTES as u64 % FILE_BYTES)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}
