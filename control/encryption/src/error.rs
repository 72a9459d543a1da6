//! Errors of key files and encrypted directories.

use std::io;
use std::path::PathBuf;

use isopod_raft_store::OpenError;
use isopod_raft_store::disk::DiskError;

/// Why keys or encrypted files cannot be used. No data was changed or lost.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A key file or a directory cannot be read or written.
    #[error("cannot access {}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A key file that was named explicitly does not exist.
    #[error(
        "the encryption key file {path} does not exist: restore it, or create a first key with `(umask 077; head -c 32 /dev/urandom | base64 > {path})`"
    )]
    NoKeyFile {
        /// The key file.
        path: PathBuf,
    },
    /// A key file has invalid content.
    #[error("invalid encryption key file {}: {reason}; expected one key per line, 32 bytes in base64", path.display())]
    InvalidKeyFile {
        /// The key file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The key of a file is not available.
    #[error(
        "{} is encrypted with key {key}, but {} {problem}: restore the key or set --encryption-key-file. If the key is lost, start with --reseed to fetch the data from other members, or restore a snapshot",
        file.display(), key_file.display()
    )]
    MissingKey {
        /// The encrypted file.
        file: PathBuf,
        /// The ID of its key.
        key: String,
        /// Where the key was expected.
        key_file: PathBuf,
        /// Whether that file is missing or lacks the key.
        problem: &'static str,
    },
    /// There is nothing to rotate.
    #[error(
        "{} has no encrypted files: a member encrypts its store once all members run a release that supports it",
        dir.display()
    )]
    NotEncrypted {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The running member has not rewritten its files in time.
    #[error(
        "the running member has not finished re-encrypting {}: check its log and that it uses {}, then repeat this command. Both keys stay in that file meanwhile",
        dir.display(), key_file.display()
    )]
    Unfinished {
        /// The store's directory.
        dir: PathBuf,
        /// The key file.
        key_file: PathBuf,
    },
    /// The store's directory cannot be used.
    #[error(transparent)]
    Store(#[from] OpenError),
}

impl From<DiskError> for Error {
    fn from(error: DiskError) -> Error {
        Error::Store(error.into())
    }
}
