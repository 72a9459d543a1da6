//! Describes the host directories and files that a container mounts.

mod lazy_fill;

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

pub use self::lazy_fill::LazyFill;

/// A host directory that is mounted in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The directory on the host.
    pub host_path: PathBuf,
    /// The path in the guest.
    pub guest_path: String,
    /// The guest's access mode.
    pub access: Access,
    /// Holds the directory at `host_path` open, for cases where the path may later resolve to another one.
    pub held: Option<PinnedPath>,
    /// Fills the directory before a guest first sees it. `None` if it is already complete.
    pub filling: Option<LazyFill>,
}

/// The access mode of a mounted directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read and list.
    ReadOnly,
    /// Also create, write and remove.
    ReadWrite,
}

/// A directory or file that is held open. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PinnedPath(Arc<OwnedFd>);

impl PinnedPath {
    /// Takes ownership of the descriptor.
    pub fn new(open: OwnedFd) -> Self {
        Self(Arc::new(open))
    }

    /// A path that resolves to this file within this process, even after it was renamed or removed.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

impl PartialEq for PinnedPath {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PinnedPath {}
