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
use crate::sub_path::FOLDER;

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
    pub(crate) fn way_to(&self, folder: &Path) -> Option<(PathBuf, PinnedPath)> {
        self.all.get_or_init(|| self.open()).as_ref()?;
        match folder.strip_prefix(&*self.root) {
            Ok(_) if !is_mount(folder).unwrap_or(true) => self.way_inside(folder),
            // The bind mount would hide submounts.
            _ if fs::canonicalize(folder).and_then(|folder| has_mounts(&folder)).unwrap_or(true) => None,
            _ => self.mount(folder).map(|held| (held.path(), held)),
        }
    }

    /// A read-only path to a volume directory that is not a mount point. The directory need not exist yet.
    pub(crate) fn way_inside(&self, folder: &Path) -> Option<(PathBuf, PinnedPath)> {
        let all = self.all.get_or_init(|| self.open()).as_ref()?;
        let inside = folder.strip_prefix(&*self.root).ok()?;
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

    fn mount(&self, folder: &Path) -> Option<PinnedPath> {
        let mounted = read_only(&self.root, folder);
        let folder = folder.display();
        let told = |error: &io::Error| {
            tracing::warn!(%folder, %error, "failed to create read-only mount; only the runtime enforces read-only access");
        };
        mounted.inspect_err(told).ok()
    }
}

fn read_only(home: &Path, folder: &Path) -> io::Result<PinnedPath> {
    let named = BindMount::new(home, folder)?;
    // A guest needs neither devices nor executables.
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount_remount(named.path(), MountFlags::BIND | flags, c"")?;
    Ok(PinnedPath::new(openat(CWD, named.path(), FOLDER, Mode::empty())?))
}

fn has_mounts(folder: &Path) -> io::Result<bool> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(Path::new);
    Ok(points.any(|point| point != folder && point.starts_with(folder)))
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
        let folder = root.path().join("pod/volume");
        fs::create_dir_all(&folder).unwrap();
        let read_only = ReadOnly::new(Arc::new(root.path().to_owned()));
        for folder in [folder.as_path(), elsewhere.path()] {
            let (way, _held) = read_only.way_to(folder).unwrap();
            fs::write(folder.join("file"), "before").unwrap();
            fs::write(folder.join("file"), "after").unwrap();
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
