//! Replaces a file atomically and durably: writes `NAME.new`, syncs it, renames it and syncs the directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Replaces the file with one that has this content and this mode less the umask.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let replacement = Replacement::create(path, mode)?;
    replacement.file().write_all(content)?;
    replacement.commit()
}

/// The future content of a file. Dropping it without [`Replacement::commit`] leaves the file as it was.
pub struct Replacement {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
    is_committed: bool,
}

impl Replacement {
    /// Creates the temporary file, with this mode less the umask.
    pub fn create(path: &Path, mode: u32) -> io::Result<Replacement> {
        let temporary = path.with_added_extension("new");
        // A leftover may have another mode, or be a link. If it cannot be removed, the next step fails.
        drop(fs::remove_file(&temporary));
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(&temporary)?;
        Ok(Replacement { file, temporary, path: path.to_owned(), is_committed: false })
    }

    /// The temporary file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The path of the temporary file.
    pub fn temporary(&self) -> &Path {
        &self.temporary
    }

    /// Syncs the content and gives it the file's name.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        crate::rename(&self.temporary, &self.path).inspect(|()| self.is_committed = true)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_committed {
            drop(fs::remove_file(&self.temporary));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_file_has_its_old_or_its_new_content_and_no_leftover_stays() {
        let directory = tempfile::tempdir().unwrap();
        let (path, other) = (directory.path().join("key"), directory.path().join("other"));
        fs::write(&other, "other").unwrap();
        symlink(&other, directory.path().join("key.new")).unwrap();
        replace(&path, b"old", 0o600).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        Replacement::create(&path, 0o600).unwrap().file().write_all(b"abandoned").unwrap();
        assert_eq!([&path, &other].map(|path| fs::read_to_string(path).unwrap()), ["old", "other"]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
