//! The operations that a blob store needs of its backend, and the errors of blob stores.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

use crate::context::OverBudget;

pub(super) const MAX_NAME_BYTES: usize = 1024;
/// The buffer limit of an upload without a destination, and the maximum memory of any upload.
pub(super) const MAX_BUFFER_BYTES: usize = 16 << 20;

/// The content of an object.
pub type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// [`Chunks`] with typed errors.
pub(super) type Content = BoxStream<'static, Result<Bytes, Error>>;
pub(super) type Names = BoxStream<'static, Result<String, Error>>;

/// Why an operation failed. The public functions return its text, as `wasi:blobstore` does.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("no such store; name it in the pod's annotation isopod.dev/blob-stores")]
    NoSuchStore,
    #[error("the bucket does not exist; create it, or correct the store's Secret and restart the pod")]
    NoSuchBucket,
    #[error(
        "access denied; check the keys in the store's Secret and the bucket's policy, then restart the pod"
    )]
    Denied,
    #[error(
        "invalid object name: use at most {} bytes, no control characters, and no empty, \".\" or \"..\" \
         part between slashes",
        MAX_NAME_BYTES
    )]
    InvalidName,
    #[error("object {0:?} does not exist")]
    NotFound(String),
    /// The guest made the calls of an upload in the wrong order.
    #[error("{0}")]
    Order(&'static str),
    #[error("call write-data before writing more than {} MiB", MAX_BUFFER_BYTES >> 20)]
    BufferFull,
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
    /// The volume or the server failed, or cannot be reached.
    #[error("{0}")]
    Backend(String),
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// The metadata of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Its length in bytes.
    pub size: u64,
    /// When it was written, in seconds since 1970.
    pub modified: u64,
}

/// Names have been validated: they are relative paths without `.` or `..`.
#[async_trait]
pub(super) trait Backend: Send + Sync {
    /// A string that is equal for two names of the same object, even in different stores.
    fn location(&self, name: &str) -> String;

    async fn info(&self, name: &str) -> Result<Option<ObjectInfo>, Error>;

    /// Returns the length and content of the part of `range` that the object has, if the object exists.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<(u64, Content)>, Error>;

    /// Replaces the object atomically when `chunks` ends. After an error in `chunks` nothing has changed.
    async fn write(&self, name: &str, chunks: Content) -> Result<(), Error>;

    async fn delete(&self, name: &str) -> Result<(), Error>;

    async fn list(&self) -> Result<Names, Error>;
}
