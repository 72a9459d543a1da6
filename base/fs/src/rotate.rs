//! Rotates logs by size.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Moves a full log aside. It is no error if another program has moved or deleted it.
pub fn rotate(path: &Path, to: &Path) -> io::Result<()> {
    match crate::rename_unsynced(path, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

/// A log that is renamed to `NAME.1` when the next write would exceed its limit. A write is never split between files. A
/// pipe or a device is never rotated.
pub struct RotatingFile {
    path: PathBuf,
    file: File,
    mode: u32,
    bytes_max: u64,
}

impl RotatingFile {
    /// Opens the file for appending. A new one gets this mode less the umask.
    pub fn open(path: &Path, mode: u32, bytes_max: u64) -> io::Result<RotatingFile> {
        let file = File::options().create(true).append(true).mode(mode).open(path)?;
        // Renaming a link such as /dev/stdout would not rotate the file behind it.
        let bytes_max = if path.symlink_metadata()?.is_file() { bytes_max } else { u64::MAX };
        Ok(RotatingFile { path: path.to_owned(), file, mode, bytes_max })
    }
}

impl Write for RotatingFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let size = self.file.metadata()?.len();
        if size > 0 && size + lines.len() as u64 > self.bytes_max {
            rotate(&self.path, &self.path.with_added_extension("1"))?;
            *self = RotatingFile::open(&self.path, self.mode, self.bytes_max)?;
        }
        self.file.write_all(lines).map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_full_log_replaces_the_previous_one_also_after_a_restart_or_a_deletion() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let read = || ["log.1", "log"].map(|name| fs::read_to_string(directory.path().join(name)).unwrap());
        for line in ["first\n", "second line\n", "third\n", "4\n"] {
            RotatingFile::open(&path, 0o600, 10).unwrap().write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(read(), ["second line\n", "third\n4\n"]);

        let mut log = RotatingFile::open(&path, 0o600, 10).unwrap();
        fs::remove_file(&path).unwrap();
        log.write_all(b"fifth\n").unwrap();
        assert_eq!(read(), ["second line\n", "fifth\n"]);
    }
}
