//! Paths on a pod's volumes.
//!
//! Containers can replace anything on a volume with a symbolic link at any moment. So a path is opened one component at a
//! time, no link is followed, and everything after that goes through the descriptor.

use std::any::Any;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

/// A file or directory on a writable volume.
#[derive(Clone, Debug)]
pub struct VolumePath {
    /// The root of the mount on the node.
    pub root: PathBuf,
    /// The path below the root, with `/` between its components. Empty for the root itself.
    pub relative: String,
    /// Keeps `root` valid, where that is a path below `/proc/self/fd`.
    pub keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

/// How to handle missing directories.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    Create,
    Fail,
}

impl VolumePath {
    /// Opens a directory by its path below the root. Blocks on the disk.
    pub(crate) fn open_directory(&self, path: &str, missing: Missing) -> io::Result<OwnedFd> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut directory = rustix::fs::open(&self.root, flags, Mode::empty())?;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            if part == ".." {
                return Err(io::Error::other("the path leaves the volume"));
            }
            if missing == Missing::Create {
                match rustix::fs::mkdirat(&directory, part, Mode::from_raw_mode(0o777)) {
                    Ok(()) => rustix::fs::fsync(&directory)?,
                    Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            directory = match rustix::fs::openat(&directory, part, flags | OFlags::NOFOLLOW, Mode::empty()) {
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    let message = format!("{part:?} is not a directory (symbolic links are not followed)");
                    return Err(io::Error::new(io::ErrorKind::NotADirectory, message));
                }
                opened => opened?,
            };
        }
        Ok(directory)
    }
}

/// Splits a path into its directory, which may be empty, and its last component.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
