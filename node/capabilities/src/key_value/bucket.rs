//! The key-value stores of one component: opens them by name, checks the limits and logs failures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::redis::RedisStore;
use super::{BuiltInStores, Error, MAX_BATCH_KEYS, MAX_KEY_BYTES, Page, Store, Swap};
use crate::context::{Context, MAX_RESULT_BYTES, Reservation, result_too_large};
use crate::redis::Server;

/// The backend of a store.
#[derive(Clone)]
pub enum Binding {
    /// The built-in store of this name in the pod's namespace.
    BuiltIn(String),
    /// A Redis or Valkey server.
    Redis(Server),
}

/// The component has no store of this name.
#[derive(Debug, thiserror::Error)]
#[error("no such store; name it in the pod's annotation isopod.dev/key-value-stores")]
pub struct NoSuchStore;

/// The stores of one component.
pub struct Stores {
    bound: BTreeMap<String, (Binding, OnceLock<Bucket>)>,
    namespace: String,
    built_in: Option<Arc<dyn BuiltInStores>>,
    context: Arc<Context>,
}

impl Stores {
    pub(crate) fn new(
        bindings: BTreeMap<String, Binding>,
        namespace: String,
        built_in: Option<Arc<dyn BuiltInStores>>,
        context: Arc<Context>,
    ) -> Self {
        let bound = bindings.into_iter().map(|(name, binding)| (name, (binding, OnceLock::new()))).collect();
        Self { bound, namespace, built_in, context }
    }

    /// Opens a store, without I/O. The empty name means `default`.
    pub fn open(&self, name: &str) -> Result<Bucket, NoSuchStore> {
        let name = if name.is_empty() { "default" } else { name };
        let Some((binding, bucket)) = self.bound.get(name) else {
            self.context.report(format_args!("key-value store {name:?}"), &NoSuchStore);
            return Err(NoSuchStore);
        };
        let open = || {
            let store: Option<Arc<dyn Store>> = match binding {
                Binding::BuiltIn(name) => {
                    self.built_in.as_ref().map(|stores| stores.open(&self.namespace, name))
                }
                Binding::Redis(server) => {
                    Some(Arc::new(RedisStore::new(server.clone(), self.context.pod.clone())))
                }
            };
            Bucket { name: name.into(), store, context: self.context.clone() }
        };
        Ok(bucket.get_or_init(open).clone())
    }
}

/// An open store. Its methods are those of [`Store`].
#[derive(Clone)]
pub struct Bucket {
    name: Arc<str>,
    store: Option<Arc<dyn Store>>,
    context: Arc<Context>,
}

/// The value that a key had at some moment, for a later [`Snapshot::swap`].
pub struct Snapshot {
    bucket: Bucket,
    key: String,
    value: Option<Bytes>,
    _reservation: Reservation,
}

impl Bucket {
    /// Checks the keys of an operation, and returns the store to run it on.
    fn check<'a>(&self, mut keys: impl ExactSizeIterator<Item = &'a str>) -> Result<&dyn Store, Error> {
        let checked = if keys.len() > MAX_BATCH_KEYS {
            Err(Error::Invalid(format!(
                "batch has {} keys; split it into at most {MAX_BATCH_KEYS}",
                keys.len()
            )))
        } else if let Some(key) = keys.find(|key| key.len() > MAX_KEY_BYTES) {
            Err(Error::Invalid(format!("key has {} bytes; the limit is {MAX_KEY_BYTES}", key.len())))
        } else {
            self.store
                .as_deref()
                .ok_or_else(|| Error::Unavailable("this node has no built-in stores".to_owned()))
        };
        self.logged(checked)
    }

    fn check_key(&self, key: &str) -> Result<&dyn Store, Error> {
        self.check([key].into_iter())
    }

    fn logged<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result
            .inspect_err(|error| self.context.report(format_args!("key-value store {:?}", self.name), error))
    }

    /// See [`Store::get`].
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.logged(self.check_key(key)?.get(key).await)?.map(Vec::from))
    }

    /// See [`Store::set`].
    pub async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), Error> {
        self.logged(self.check_key(key)?.set(key, value.into()).await)
    }

    /// See [`Store::delete`].
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        self.logged(self.check_key(key)?.delete(key).await)
    }

    /// See [`Store::exists`].
    pub async fn exists(&self, key: &str) -> Result<bool, Error> {
        self.logged(self.check_key(key)?.exists(key).await)
    }

    /// See [`Store::list`].
    pub async fn list(&self, cursor: Option<&str>) -> Result<Page, Error> {
        self.logged(self.check_key("")?.list(cursor).await)
    }

    /// Returns all keys, sorted.
    pub async fn keys(&self) -> Result<Vec<String>, Error> {
        let (mut keys, mut bytes, mut cursor) = (BTreeSet::new(), 0, None);
        loop {
            let page = self.list(cursor.as_deref()).await?;
            bytes += page.keys.iter().map(|key| size_of::<String>() + key.len()).sum::<usize>();
            if bytes > MAX_RESULT_BYTES {
                return self.logged(Err(Error::Invalid(result_too_large())));
            }
            keys.extend(page.keys);
            cursor = page.next;
            if cursor.is_none() {
                return Ok(keys.into_iter().collect());
            }
        }
    }

    /// Returns each key with its value.
    pub async fn get_many(&self, keys: Vec<String>) -> Result<Vec<(String, Option<Vec<u8>>)>, Error> {
        let store = self.check(keys.iter().map(String::as_str))?;
        let values = if keys.is_empty() { Vec::new() } else { self.logged(store.get_many(&keys).await)? };
        if values.iter().flatten().map(Bytes::len).sum::<usize>() > MAX_RESULT_BYTES {
            return self.logged(Err(Error::Invalid(result_too_large())));
        }
        Ok(keys.into_iter().zip(values.into_iter().map(|value| value.map(Vec::from))).collect())
    }

    /// See [`Store::set_many`].
    pub async fn set_many(&self, entries: Vec<(String, Vec<u8>)>) -> Result<(), Error> {
        let entries: Vec<_> = entries.into_iter().map(|(key, value)| (key, Bytes::from(value))).collect();
        let store = self.check(entries.iter().map(|(key, _)| key.as_str()))?;
        if entries.is_empty() { Ok(()) } else { self.logged(store.set_many(entries).await) }
    }

    /// See [`Store::delete_many`].
    pub async fn delete_many(&self, keys: &[String]) -> Result<(), Error> {
        let store = self.check(keys.iter().map(String::as_str))?;
        if keys.is_empty() { Ok(()) } else { self.logged(store.delete_many(keys).await) }
    }

    /// See [`Store::increment`].
    pub async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        self.logged(self.check_key(key)?.increment(key, delta).await)
    }

    /// Reads `key` for a compare-and-swap.
    pub async fn snapshot(&self, key: String) -> Result<Snapshot, Error> {
        let value = self.logged(self.check_key(&key)?.get(&key).await)?;
        self.hold(key, value)
    }

    fn hold(&self, key: String, value: Option<Bytes>) -> Result<Snapshot, Error> {
        let reservation = self.context.reserve(key.len() + value.as_ref().map_or(0, Bytes::len));
        let _reservation = self.logged(reservation.map_err(|error| Error::Invalid(error.to_string())))?;
        Ok(Snapshot { bucket: self.clone(), key, value, _reservation })
    }
}

impl Snapshot {
    /// The value that was read.
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    /// Sets the key if it still has the value that was read. If not, returns a snapshot of its current value.
    pub async fn swap(self, value: Vec<u8>) -> Result<Option<Snapshot>, Error> {
        let Self { bucket, key, value: expected, .. } = self;
        match bucket.logged(bucket.check_key(&key)?.compare_and_swap(&key, expected, value.into()).await)? {
            Swap::Done => Ok(None),
            Swap::Conflict(current) => bucket.hold(key, current).map(Some),
        }
    }
}
