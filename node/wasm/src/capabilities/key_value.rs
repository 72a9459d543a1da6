//! `wasi:keyvalue` and Spin's key-value stores.

use isopod_capabilities::key_value::{Bucket, Error, NoSuchStore, Page, Snapshot};
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

use self::fermyon::spin::key_value as spin2;
use self::spin::key_value::key_value as spin3;
use self::wasi::{keyvalue0_2_0_draft as draft, keyvalue0_2_0_draft2 as draft2};
use super::handles::{self, Access, Outcome, Streamed, cloned, outcome};
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({
    path: "wit/key-value.wit",
    imports: { default: async | trappable },
    with: {
        "wasi:keyvalue/store.bucket": OpenStore,
        "wasi:keyvalue/atomics.cas": isopod_capabilities::key_value::Snapshot,
        "fermyon:spin/key-value.store": OpenStore,
        "spin:key-value/key-value.store": OpenStore,
    },
});

pub(super) fn add_to_linker(linker: &mut Linker<Guest>, concurrent: bool) -> Result<()> {
    KeyValue::add_to_linker::<Guest, HasGuest>(
        linker,
        LinkOptions::default().concurrent(concurrent),
        |guest| guest,
    )
}

/// The target of a guest's store handle.
#[derive(Clone)]
pub struct OpenStore {
    bucket: Bucket,
    /// The number and cursor of the page that follows the last one listed.
    next_page: Option<(u64, String)>,
}

type Handle = Resource<OpenStore>;

impl OpenStore {
    /// The first draft's cursor is a number, so it counts pages. Any but the next page is found by listing from the start.
    async fn page(&mut self, wanted: u64) -> Result<draft::store::KeyResponse, Error> {
        let known = self.next_page.take().filter(|(number, _)| *number <= wanted);
        let (mut number, mut cursor) = known.map_or((0, None), |(number, cursor)| (number, Some(cursor)));
        loop {
            let Page { keys, next } = self.bucket.list(cursor.as_deref()).await?;
            if number == wanted {
                self.next_page = next.map(|cursor| (number + 1, cursor));
                return Ok(draft::store::KeyResponse {
                    keys,
                    cursor: self.next_page.is_some().then_some(number + 1),
                });
            }
            if next.is_none() {
                return Ok(draft::store::KeyResponse { keys: Vec::new(), cursor: None });
            }
            (number, cursor) = (number + 1, next);
        }
    }
}

impl Guest {
    fn open_store<E: From<NoSuchStore>>(&mut self, name: &str) -> Outcome<Handle, E> {
        let opened = self.capabilities()?.key_value.open(name);
        self.push_opened(opened.map(|bucket| OpenStore { bucket, next_page: None }))
    }

    fn bucket(&mut self, store: &Handle) -> Result<&Bucket> {
        Ok(&self.table.get(store)?.bucket)
    }
}

macro_rules! convert_errors {
    ($($error:ty),*) => {$(
        impl From<NoSuchStore> for $error {
            fn from(_: NoSuchStore) -> Self {
                Self::NoSuchStore
            }
        }

        impl From<Error> for $error {
            fn from(error: Error) -> Self {
                if matches!(error, Error::Denied(_)) { Self::AccessDenied } else { Self::Other(error.to_string()) }
            }
        }
    )*};
}

convert_errors!(draft::store::Error, draft2::store::Error, spin2::Error);

/// The methods that a store has in every synchronous interface.
macro_rules! store_methods {
    ($error:ty) => {
        async fn get(&mut self, store: Handle, key: String) -> Outcome<Option<Vec<u8>>, $error> {
            outcome(self.bucket(&store)?.get(&key).await)
        }

        async fn set(&mut self, store: Handle, key: String, value: Vec<u8>) -> Outcome<(), $error> {
            outcome(self.bucket(&store)?.set(&key, value).await)
        }

        async fn delete(&mut self, store: Handle, key: String) -> Outcome<(), $error> {
            outcome(self.bucket(&store)?.delete(&key).await)
        }

        async fn exists(&mut self, store: Handle, key: String) -> Outcome<bool, $error> {
            outcome(self.bucket(&store)?.exists(&key).await)
        }

        async fn drop(&mut self, store: Handle) -> Result<()> {
            self.drop_handle(store)
        }
    };
}

/// The methods that both drafts share. `$entry` converts a key and its value into an entry of the result of `get-many`.
macro_rules! draft {
    ($draft:ident, $result:ty, $entry:expr) => {
        impl $draft::store::Host for Guest {
            async fn open(&mut self, name: String) -> Outcome<Handle, $draft::store::Error> {
                self.open_store(&name)
            }
        }

        impl $draft::batch::Host for Guest {
            async fn get_many(
                &mut self,
                store: Handle,
                keys: Vec<String>,
            ) -> Outcome<Vec<$result>, $draft::store::Error> {
                let found = self.bucket(&store)?.get_many(keys).await;
                outcome(found.map(|entries| entries.into_iter().map($entry).collect()))
            }

            async fn set_many(
                &mut self,
                store: Handle,
                entries: Vec<(String, Vec<u8>)>,
            ) -> Outcome<(), $draft::store::Error> {
                outcome(self.bucket(&store)?.set_many(entries).await)
            }

            async fn delete_many(
                &mut self,
                store: Handle,
                keys: Vec<String>,
            ) -> Outcome<(), $draft::store::Error> {
                outcome(self.bucket(&store)?.delete_many(&keys).await)
            }
        }
    };
}

draft!(draft, Option<(String, Vec<u8>)>, |(key, value)| Some(key).zip(value));
draft!(draft2, (String, Option<Vec<u8>>), std::convert::identity);

impl draft::store::HostBucket for Guest {
    store_methods!(draft::store::Error);

    async fn list_keys(
        &mut self,
        store: Handle,
        page: Option<u64>,
    ) -> Outcome<draft::store::KeyResponse, draft::store::Error> {
        outcome(self.table.get_mut(&store)?.page(page.unwrap_or(0)).await)
    }
}

impl draft::atomics::Host for Guest {
    async fn increment(
        &mut self,
        store: Handle,
        key: String,
        delta: u64,
    ) -> Outcome<u64, draft::store::Error> {
        let out_of_range =
            |_| draft::store::Error::Other(format!("counter or delta is outside 0 to {}", i64::MAX));
        let sum = match i64::try_from(delta) {
            Ok(delta) => self.bucket(&store)?.increment(&key, delta).await.map_err(Into::into),
            Err(error) => Err(out_of_range(error)),
        };
        Ok(sum.and_then(|sum| u64::try_from(sum).map_err(out_of_range)))
    }
}

impl draft2::store::HostBucket for Guest {
    store_methods!(draft2::store::Error);

    async fn list_keys(
        &mut self,
        store: Handle,
        cursor: Option<String>,
    ) -> Outcome<draft2::store::KeyResponse, draft2::store::Error> {
        let page = self.bucket(&store)?.list(cursor.as_deref()).await;
        outcome(page.map(|Page { keys, next }| draft2::store::KeyResponse { keys, cursor: next }))
    }
}

impl draft2::atomics::Host for Guest {
    async fn increment(
        &mut self,
        store: Handle,
        key: String,
        delta: i64,
    ) -> Outcome<i64, draft2::store::Error> {
        outcome(self.bucket(&store)?.increment(&key, delta).await)
    }

    async fn swap(
        &mut self,
        snapshot: Resource<Snapshot>,
        value: Vec<u8>,
    ) -> Outcome<(), draft2::atomics::CasError> {
        Ok(match self.table.delete(snapshot)?.swap(value).await {
            Ok(None) => Ok(()),
            Ok(Some(current)) => Err(draft2::atomics::CasError::CasFailed(self.table.push(current)?)),
            Err(error) => Err(draft2::atomics::CasError::StoreError(error.into())),
        })
    }
}

impl draft2::atomics::HostCas for Guest {
    async fn new(&mut self, store: Handle, key: String) -> Outcome<Resource<Snapshot>, draft2::store::Error> {
        let snapshot = self.bucket(&store)?.snapshot(key).await;
        self.push_opened(snapshot)
    }

    async fn current(
        &mut self,
        snapshot: Resource<Snapshot>,
    ) -> Outcome<Option<Vec<u8>>, draft2::store::Error> {
        Ok(Ok(self.table.get(&snapshot)?.value().map(Vec::from)))
    }

    async fn drop(&mut self, snapshot: Resource<Snapshot>) -> Result<()> {
        self.drop_handle(snapshot)
    }
}

impl spin2::Host for Guest {}

impl spin2::HostStore for Guest {
    store_methods!(spin2::Error);

    async fn open(&mut self, name: String) -> Outcome<Handle, spin2::Error> {
        self.open_store(&name)
    }

    async fn get_keys(&mut self, store: Handle) -> Outcome<Vec<String>, spin2::Error> {
        outcome(self.bucket(&store)?.keys().await)
    }
}

impl spin3::Host for Guest {}

impl spin3::HostStore for Guest {
    async fn drop(&mut self, store: Handle) -> Result<()> {
        self.drop_handle(store)
    }
}

impl spin3::HostStoreWithStore<Guest> for HasGuest {
    async fn open(access: &Access, name: String) -> Outcome<Handle, spin2::Error> {
        access.with(|mut guest| guest.get().open_store(&name))
    }

    async fn get(access: &Access, store: Handle, key: String) -> Outcome<Option<Vec<u8>>, spin2::Error> {
        outcome(cloned(access, &store)?.bucket.get(&key).await)
    }

    async fn set(access: &Access, store: Handle, key: String, value: Vec<u8>) -> Outcome<(), spin2::Error> {
        outcome(cloned(access, &store)?.bucket.set(&key, value).await)
    }

    async fn delete(access: &Access, store: Handle, key: String) -> Outcome<(), spin2::Error> {
        outcome(cloned(access, &store)?.bucket.delete(&key).await)
    }

    async fn exists(access: &Access, store: Handle, key: String) -> Outcome<bool, spin2::Error> {
        outcome(cloned(access, &store)?.bucket.exists(&key).await)
    }

    async fn get_keys(access: &Access, store: Handle) -> Result<Streamed<String, spin2::Error>> {
        let capabilities = handles::capabilities(access)?;
        let keys = cloned(access, &store)?.bucket.keys().await.map_err(Into::into).and_then(|keys| {
            let reservation =
                capabilities.reserve(keys.iter().map(|key| size_of::<String>() + key.len()).sum());
            Ok((keys, reservation.map_err(|error| spin2::Error::Other(error.to_string()))?))
        });
        handles::stream(access, keys)
    }
}
