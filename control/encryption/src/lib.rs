//! Encryption at rest for a member's store: a [`Disk`](isopod_raft_store::disk::Disk) that encrypts every file with the
//! member's own key.
//!
//! The store sees only plaintext, so its state hashes, its messages and the snapshots that it sends or saves do not
//! depend on the key. See `docs/decisions/0020-encryption-at-rest.md`.

mod disk;
mod error;
mod handle;
mod keyring;
mod rotation;
mod sealed;
#[cfg(test)]
mod tests;

pub use disk::{EncryptedDisk, KeyFiles};
pub use error::Error;
pub use keyring::{DEFAULT_KEY_FILE, KeyId, Keyring};
pub use rotation::{FileStatus, rotate, status};
