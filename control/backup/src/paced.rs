//! Writes large files without stalling a store's log on the same disk.

use std::fs::File;
use std::io::{self, Write};

/// A sync of the log waits for other files' syncs, so those have to be short.
pub(crate) const SYNC_BYTES: usize = 1 << 20;

/// A file that is synced after every mebibyte.
#[derive(Debug)]
pub struct PacedFile {
    file: File,
    unsynced: usize,
}

impl PacedFile {
    /// Wraps a file that is open for writing.
    pub fn new(file: File) -> PacedFile {
        PacedFile { file, unsynced: 0 }
    }

    /// Syncs the rest.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Write for PacedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
