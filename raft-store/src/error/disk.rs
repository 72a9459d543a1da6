//! Errors of file operations.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// An operation on a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Creating the directory.
    MakeFolder,
    /// Locking the directory.
    Lock,
    /// Listing the directory.
    List,
    /// Opening an existing file.
    Open,
    /// Creating an empty file.
    Create,
    /// Renaming a file.
    Rename,
    /// Removing a file.
    Remove,
    /// Reading from a file.
    Read,
    /// Writing to a file.
    Write,
    /// Making a file's content or a directory's names durable.
    Sync,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MakeFolder => "create the directory",
            Self::Lock => "lock",
            Self::List => "list",
            Self::Open => "open",
            Self::Create => "create",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
        })
    }
}

/// A failed file operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct DiskError {
    /// The operation.
    pub action: Action,
    /// The file or directory.
    pub path: PathBuf,
    /// The I/O error.
    pub source: io::Error,
}

impl DiskError {
    /// An error of an operation on `path`.
    pub fn new(action: Action, path: &Path, source: io::Error) -> Self {
        Self { action, path: path.to_owned(), source }
    }

    /// Whether the cause is lack of space, so that a later retry can succeed. Always false for a failed sync, because
    /// it is unknown what reached the disk.
    pub fn is_full(&self) -> bool {
        let full = matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        full && self.action != Action::Sync
    }
}
