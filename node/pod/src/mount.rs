//! Describes the host directories and files that a container mounts.

mod lazy_fill;

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

pub use self::lazy_fill::LazyFill;

/// A folder of the host that a container sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The folder on this machine.
    pub host_path: PathBuf,
    /// Where the guest finds it.
    pub guest_path: String,
    /// What the guest may do there.
    pub access: Access,
    /// Keeps open the folder that `host_path` leads to, where its name may come to mean another one.
    pub held: Option<PinnedPath>,
    /// Fills the folder before a guest is first told of it. `None`: all is there.
    pub filling: Option<LazyFill>,
}

/// What a container may do in a mounted folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read and list.
    ReadOnly,
    /// Also create, write and remove.
    ReadWrite,
}

/// A folder or file that is held open. Cloning costs a pointer.
#[derive(Clone, Debug)]
pub struct PinnedPath(Arc<OwnedFd>);

impl PinnedPath {
    /// Takes ownership of the descriptor.
    pub fn new(open: OwnedFd) -> Self {
        Self(Arc::new(open))
    }

    /// A path that leads to this very thing in this process, whatever has become of its name.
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
