//! Read-only bind mounts as a second line of defence for WebAssembly containers.
//!
//! The runtime enforces read-only access. In case it ever lets a write through, the guest gets the directory through
//! an anonymous read-only mount that exists while its descriptor is open. That needs root; without it only the
//! runtime's check applies.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use isopod_node_pod::bind_mount::{self, BindMount};
use isopod_node_pod::mount::PinnedPath;
use rustix::fs::{CWD, Mode, openat};
use rustix::mount::{MountFlags, mount_remount};

use crate::empty_dir::is_mount;
use crate::sub_path::DIRECTORY_FLAGS;

/// Creates read-only bind mounts. A cheap handle.
#[derive(Clone)]
pub(crate) struct ReadOnly {
    /// The parent directory of all pods' volumes.
    root: Arc<PathBuf>,
    /// One shared mount of `root`, since nearly every pod has a read-only volume.
    all: Arc<OnceLock<Option<PinnedPath>>>,
}

impl ReadOnly {
    pub(crate) fn new(root: Arc<PathBuf>) -> Self {
        Self { root, all: Arc::default() }
    }

    /// Returns a read-only path to the directory, and the handle that keeps it valid. `None` if there is none.
    pub(crate) fn path_to(&self, directory: &Path) -> Option<(PathBuf, PinnedPath)> {
        self.all.get_or_init(|| self.open()).as_ref()?;
        match directory.strip_prefix(&*self.root) {
            Ok(_) if !is_mount(directory).unwrap_or(true) => self.path_inside(directory),
            // The bind mount would hide submounts.
            _ if fs::canonicalize(directory).and_then(|directory| has_mounts(&directory)).unwrap_or(true) => {
                None
            }
            _ => self.mount(directory).map(|held| (held.path(), held)),
        }
    }

    /// A read-only path to a volume directory that is not a mount point. The directory need not exist yet.
    pub(crate) fn path_inside(&self, directory: &Path) -> Option<(PathBuf, PinnedPath)> {
        let all = self.all.get_or_init(|| self.open()).as_ref()?;
        let inside = directory.strip_prefix(&*self.root).ok()?;
        Some((all.path().join(inside), all.clone()))
    }

    fn open(&self) -> Option<PinnedPath> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let ready = fs::create_dir_all(&*self.root).and_then(|()| bind_mount::forget_all(&self.root));
        if let Err(error) = ready {
            tracing::warn!(%error, "failed to remove bind mounts of an earlier run");
        }
        self.mount(&self.root)
    }

    fn mount(&self, directory: &Path) -> Option<PinnedPath> {
        let mounted = read_only(&self.root, directory);
        let directory = directory.display();
        let log_failure = |error: &io::Error| {
            tracing::warn!(folder = %directory, %error, "failed to create read-only mount; only the runtime enforces read-only access");
        };
        mounted.inspect_err(log_failure).ok()
    }
}

fn read_only(home: &Path, directory: &Path) -> io::Result<PinnedPath> {
    let named = BindMount::new(home, directory)?;
    // A guest needs neither devices nor executables.
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount_remount(named.path(), MountFlags::BIND | flags, c"")?;
    Ok(PinnedPath::new(openat(CWD, named.path(), DIRECTORY_FLAGS, Mode::empty())?))
}

fn has_mounts(directory: &Path) -> io::Result<bool> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(Path::new);
    Ok(points.any(|point| point != directory && point.starts_with(directory)))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn the_kernel_refuses_to_write_what_is_read_only() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let (root, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let directory = root.path().join("pod/volume");
        fs::create_dir_all(&directory).unwrap();
        let read_only = ReadOnly::new(Arc::new(root.path().to_owned()));
        for directory in [directory.as_path(), elsewhere.path()] {
            let (way, _held) = read_only.path_to(directory).unwrap();
            fs::write(directory.join("file"), "before").unwrap();
            fs::write(directory.join("file"), "after").unwrap();
            assert_eq!(fs::read_to_string(way.join("file")).unwrap(), "after");
            for name in ["file", "new"] {
                let error = fs::write(way.join(name), "x").unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
            }
        }
        assert!(!has_mounts(root.path()).unwrap(), "nothing has a name");
        assert!(has_mounts(Path::new("/")).unwrap());
    }
}
