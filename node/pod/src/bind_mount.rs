//! Temporary bind mounts that give a path to an open directory or file.
//!
//! The Docker daemon takes only paths, and some mount flags can be set only by path. So the descriptor is mounted in
//! the node's private directory for as long as the path is needed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

/// The subdirectory that holds the mount points. It cannot collide with a pod's uid.
pub const FOLDER: &str = "parts";

/// A bind mount that is removed on drop. It is not recursive: mounts below the source are not included.
pub struct BindMount {
    name: PathBuf,
}

impl BindMount {
    /// Bind-mounts the directory or file that `path` currently resolves to, at a new mount point under `home`.
    pub fn new(home: &Path, path: &Path) -> io::Result<BindMount> {
        let name = home.join(FOLDER).join(uuid::Uuid::new_v4().simple().to_string());
        if fs::metadata(path)?.is_dir() {
            fs::create_dir_all(&name)?;
        } else {
            fs::create_dir_all(home.join(FOLDER))?;
            fs::write(&name, "")?;
        }
        let named = BindMount { name };
        mount_bind(path, &named.name)?;
        Ok(named)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.name
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        if let Err(error) = forget(&self.name) {
            tracing::warn!(path = %self.name.display(), %error, "failed to remove temporary bind mount; it remains until the node restarts");
        }
    }
}

/// Removes the bind mounts that an earlier run of this node left in `home`.
pub fn forget_all(home: &Path) -> io::Result<()> {
    let names = match fs::read_dir(home.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for name in names {
        forget(&name?.path())?;
    }
    Ok(())
}

/// Unmounts and removes a mount point. Never recurses into mounted content: only an empty directory or a file is
/// removed.
fn forget(name: &Path) -> io::Result<()> {
    match unmount(name, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // Nothing is mounted there.
        Ok(()) | Err(Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }
    if fs::symlink_metadata(name)?.is_dir() { fs::remove_dir(name) } else { fs::remove_file(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_part_has_a_name_for_a_while_and_keeps_its_content() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let directory = tempfile::tempdir().unwrap();
        let (home, volume) = (directory.path().join("home"), directory.path().join("volume"));
        fs::create_dir(&volume).unwrap();
        fs::write(volume.join("file"), "content").unwrap();
        let dir = BindMount::new(&home, &volume).unwrap();
        let file = BindMount::new(&home, &volume.join("file")).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("file")).unwrap(), "content");
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "content");
        drop(file);
        // As after a kill.
        std::mem::forget(dir);
        forget_all(&home).unwrap();
        assert_eq!(fs::read_dir(home.join(FOLDER)).unwrap().count(), 0);
        assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "content");
    }
}
