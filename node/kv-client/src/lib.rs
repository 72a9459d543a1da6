//! The node's client of the built-in key-value store, which the members serve.
//!
//! Concurrent calls on one store share requests (`batch`). A request goes to any member, and after a failure to the next,
//! under an id that makes a write apply at most once (`members`).

mod batch;
mod members;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use isopod_capabilities::key_value::{BuiltInStores, Error, Page, Store, Swap};
use isopod_spec::key_value::{self, Invalid, Read, ReadResult, Write, WriteResult};
use k8s_openapi::ByteString;
use tokio::runtime::Handle;

use self::batch::Batcher;
use self::members::Members;
pub use self::members::Transport;

/// How often a compare-and-swap starts over because the key changed back to the expected value.
const MAX_SWAP_ATTEMPTS: usize = 16;

/// Opens built-in stores. It starts no task and no connection before the first is used.
pub struct Client {
    members: Arc<Members>,
    runtime: Handle,
    /// By namespace and name. Containers that use the same store share its batches.
    stores: Mutex<HashMap<(String, String), Weak<RemoteStore>>>,
}

impl Client {
    /// Requests will run on the current Tokio runtime, whichever thread calls a store.
    pub fn new(transport: Transport) -> Client {
        Client {
            members: Arc::new(Members::new(transport)),
            runtime: Handle::current(),
            stores: Mutex::default(),
        }
    }
}

impl BuiltInStores for Client {
    fn open(&self, namespace: &str, name: &str) -> Arc<dyn Store> {
        let key = (namespace.to_owned(), name.to_owned());
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(store) = stores.get(&key).and_then(Weak::upgrade) {
            return store;
        }
        let (members, path) = (Arc::clone(&self.members), key_value::read_path(namespace, name));
        let reads =
            Batcher::spawn(&self.runtime, move |reads| Arc::clone(&members).read(path.clone(), reads));
        let (members, path) = (Arc::clone(&self.members), key_value::write_path(namespace, name));
        let writes =
            Batcher::spawn(&self.runtime, move |writes| Arc::clone(&members).write(path.clone(), writes));
        let store = Arc::new(RemoteStore { name: key_value::check_name(name), reads, writes });
        stores.retain(|_, store| store.strong_count() > 0);
        stores.insert(key, Arc::downgrade(&store));
        store
    }
}

struct RemoteStore {
    name: Result<(), Invalid>,
    reads: Batcher<Read, ReadResult>,
    writes: Batcher<Write, WriteResult>,
}

impl RemoteStore {
    async fn read(&self, read: Read) -> Result<ReadResult, Error> {
        let size = self.name.clone().and(read.size()).map_err(invalid)?;
        match self.reads.call(read, size).await? {
            ReadResult::TooLarge(bytes) => Err(invalid(Invalid::BatchBytes(bytes))),
            result => Ok(result),
        }
    }

    async fn write(&self, write: Write) -> Result<WriteResult, Error> {
        let size = self.name.clone().and(write.size()).map_err(invalid)?;
        match self.writes.call(write, size).await? {
            WriteResult::NotACounter => Err(Error::NotACounter),
            WriteResult::Full(message) => Err(Error::Full(message)),
            result => Ok(result),
        }
    }
}

#[async_trait]
impl Store for RemoteStore {
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        self.get_many(&[key.to_owned()]).await?.pop().ok_or_else(unexpected)
    }

    async fn set(&self, key: &str, value: Bytes) -> Result<(), Error> {
        self.set_many(vec![(key.to_owned(), value)]).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.delete_many(&[key.to_owned()]).await
    }

    async fn exists(&self, key: &str) -> Result<bool, Error> {
        match self.read(Read::Exists(key.to_owned())).await? {
            ReadResult::Exists(exists) => Ok(exists),
            _ => Err(unexpected()),
        }
    }

    async fn list(&self, cursor: Option<&str>) -> Result<Page, Error> {
        match self.read(Read::List { after: cursor.map(str::to_owned) }).await? {
            ReadResult::Page { keys, more } => Ok(Page { next: keys.last().filter(|_| more).cloned(), keys }),
            _ => Err(unexpected()),
        }
    }

    async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Bytes>>, Error> {
        match self.read(Read::Get(keys.to_vec())).await? {
            ReadResult::Values(values) if values.len() == keys.len() => {
                Ok(values.into_iter().map(|value| value.map(|value| value.0.into())).collect())
            }
            _ => Err(unexpected()),
        }
    }

    async fn set_many(&self, entries: Vec<(String, Bytes)>) -> Result<(), Error> {
        let pairs = entries.into_iter().map(|(key, value)| (key, ByteString(value.into())));
        self.write(Write::Set(pairs.collect())).await.map(drop)
    }

    async fn delete_many(&self, keys: &[String]) -> Result<(), Error> {
        self.write(Write::Delete(keys.to_vec())).await.map(drop)
    }

    async fn increment(&self, key: &str, delta: i64) -> Result<i64, Error> {
        match self.write(Write::Increment { key: key.to_owned(), delta }).await? {
            WriteResult::Counter(sum) => Ok(sum),
            _ => Err(unexpected()),
        }
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        expected: Option<Bytes>,
        value: Bytes,
    ) -> Result<Swap, Error> {
        let copy = |bytes: &Bytes| ByteString(bytes.to_vec());
        for _ in 0..MAX_SWAP_ATTEMPTS {
            let (expected_copy, value) = (expected.as_ref().map(copy), copy(&value));
            let swap = Write::CompareAndSwap { key: key.to_owned(), expected: expected_copy, value };
            if self.write(swap).await? == WriteResult::Done {
                return Ok(Swap::Done);
            }
            // Members do not store values in the results of writes, so the conflict takes effect at this read.
            let current = self.get(key).await?;
            if current != expected {
                return Ok(Swap::Conflict(current));
            }
        }
        Ok(Swap::Conflict(expected))
    }
}

fn invalid(invalid: Invalid) -> Error {
    Error::Invalid(invalid.to_string())
}

fn unexpected() -> Error {
    Error::Unavailable("a member sent a result of the wrong type".to_owned())
}
