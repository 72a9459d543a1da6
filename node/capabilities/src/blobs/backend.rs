//! The operations that a blob store needs of its backend.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

/// The content of an object.
pub type Chunks = BoxStream<'static, Result<Bytes, String>>;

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

    async fn info(&self, name: &str) -> Result<Option<ObjectInfo>, String>;

    /// Returns the length and content of the part of `range` that the object has, if the object exists.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<(u64, Chunks)>, String>;

    /// Replaces the object atomically when `chunks` ends. After an error in `chunks` nothing has changed.
    async fn write(&self, name: &str, chunks: Chunks) -> Result<(), String>;

    async fn delete(&self, name: &str) -> Result<(), String>;

    async fn list(&self) -> Result<BoxStream<'static, Result<String, String>>, String>;
}

pub(super) fn not_found(name: &str) -> String {
    format!("object {name:?} does not exist")
}

/// Whether no part between slashes is empty, `.` or `..`, or has a control character.
pub(super) fn has_valid_parts(name: &str) -> bool {
    !name.split('/').any(|part| matches!(part, "" | "." | "..") || part.contains(char::is_control))
}
