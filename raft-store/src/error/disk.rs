//! Errors of file operations.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// What was tried on a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Making the directory.
    MakeFolder,
    /// Taking the lock of the directory.
    Lock,
    /// Listing the directory.
    List,
    /// Opening an existing file.
    Open,
    /// Making an empty file.
    Create,
    /// Giving a file its name.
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

/// A file operation that the disk refused.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct DiskError {
    /// What was tried.
    pub action: Action,
    /// On which file or directory.
    pub path: PathBuf,
    /// The refusal.
    pub source: io::Error,
}

impl DiskError {
    /// An error of an operation on `path`.
    pub fn new(action: Action, path: &Path, source: io::Error) -> Self {
        Self { action, path: path.to_owned(), source }
    }

    /// Whether it is for lack of space, so that trying again later makes sense. Never for a failed sync, whatever its
    /// reason: nobody knows what reached the disk.
    pub fn is_full(&self) -> bool {
        let full = matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        full && self.action != Action::Sync
    }
}
