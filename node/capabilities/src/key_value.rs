//! Key-value stores as guests see them: the operations of a store, their errors and their limits.
//!
//! A store is either built in (replicated by the members and opened through [`BuiltInStores`]) or an external Redis or
//! Valkey server. Both behave alike, so a component can move from one to the other unchanged.

mod bucket;
mod redis;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

pub use self::bucket::{Binding, Bucket, NoSuchStore, Snapshot, Stores};

/// The longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// The most keys in one batch operation or one page of a listing.
pub const MAX_BATCH_KEYS: usize = 1000;

/// A key-value store. Every operation is atomic, batches included, and a read sees every write acknowledged before it.
///
/// Callers have checked [`MAX_KEY_BYTES`] and [`MAX_BATCH_KEYS`]; the store checks the size of values. A future may be
/// dropped at any point, after which a write has been applied once or not at all.
#[async_trait]
pub trait Store: Send + Sync {
    /// Returns the value of `key`, if it has one.
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Error>;

    /// Sets the value of `key`.
    async fn set(&self, key: &str, value: Bytes) -> Result<(), Error>;

    /// Removes `key`. A missing key is not an error.
    async fn delete(&self, key: &str) -> Result<(), Error>;

    /// Returns whether `key` has a value.
    async fn exists(&self, key: &str) -> Result<bool, Error>;

    /// Returns one page of keys: the first, or the one that `cursor`, the [`Page::next`] of an earlier page, points to.
    async fn list(&self, cursor: Option<&str>) -> Result<Page, Error>;

    /// Returns the value of each of `keys`, in the same order.
    async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Bytes>>, Error>;

    /// Sets all of `entries`. If a key is repeated, the last value wins.
    async fn set_many(&self, entries: Vec<(String, Bytes)>) -> Result<(), Error>;

    /// Removes all of `keys`. Missing keys are not an error.
    async fn delete_many(&self, keys: &[String]) -> Result<(), Error>;

    /// Adds `delta` to the counter at `key` and returns the sum. A missing key counts as 0.
    ///
    /// A counter is stored as a signed 64-bit number in decimal ASCII (`42`, `-7`), as by Redis' `INCRBY`, so `get`
    /// reads it and `set` resets it. Fails with [`Error::NotACounter`] for any other value and on overflow.
    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error>;

    /// Sets `key` to `value` if its current value is `expected` (`None`: the key is missing).
    async fn compare_and_swap(&self, key: &str, expected: Option<Bytes>, value: Bytes)
    -> Result<Swap, Error>;
}

/// Opens the built-in stores. The node holds one.
pub trait BuiltInStores: Send + Sync {
    /// Returns the store `name` of `namespace`, without I/O: a store exists from its first write.
    ///
    /// `name` is either a name without dots, for a store shared in the namespace, or `KIND.NAME` in lower case
    /// (`deployment.web`), for the default store of a workload. It is called on a container's first use of the store.
    fn open(&self, namespace: &str, name: &str) -> Arc<dyn Store>;
}

/// One page of a listing. A key that exists throughout the listing is on at least one page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys. There may be none on a page that is not the last.
    pub keys: Vec<String>,
    /// The cursor of the next page, opaque to the caller. `None` on the last page.
    pub next: Option<String>,
}

/// The outcome of [`Store::compare_and_swap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Swap {
    /// The value was as expected and has been replaced.
    Done,
    /// The value was not as expected, and nothing changed. Holds the current value.
    Conflict(Option<Bytes>),
}

/// Why an operation failed. The text goes to the guest and to the pod's log: it names the cause and the remedy, and
/// never contains credentials or values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store is full. Nothing was written.
    #[error("store is full: {0}")]
    Full(String),
    /// A key, value, batch or cursor is too large or malformed. Nothing was written.
    #[error("{0}")]
    Invalid(String),
    /// The value is not a counter, or the sum overflows. Nothing was written.
    #[error(
        "value is not a decimal 64-bit integer, or the sum overflows; set the key to a number such as \"0\""
    )]
    NotACounter,
    /// The backend rejected the caller's credentials or denied permission.
    #[error("access denied: {0}")]
    Denied(String),
    /// The backend did not respond. A write may or may not have been applied.
    #[error("store is unavailable: {0}")]
    Unavailable(String),
}
