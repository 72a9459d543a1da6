//! Records watches in the cache, under `PLURAL/NAMESPACE/NAME`, and replays them.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::stream::{self, StreamExt as _};
use isopod_spec::decode::from_json;
use kube::ResourceExt as _;
use kube::runtime::watcher::Event;
use serde::Serialize;

use super::{Cache, Inner};
use crate::watches::{Watch, Watched};

impl Cache {
    /// Stores the objects that pass through `events`. A kind has one recording watch at a time.
    pub fn record<K: Watched + Serialize>(&self, events: Watch<K>) -> Watch<K> {
        let Some(inner) = self.0.clone() else { return events };
        stream::unfold((events, inner, BTreeSet::new()), |(mut events, inner, mut listed)| async move {
            let mut event = events.next().await?;
            match &mut event {
                Event::Init => listed.clear(),
                Event::InitApply(object) => {
                    listed.insert(key(object));
                    inner.store(object);
                }
                Event::InitDone => {
                    for gone in inner.keys(prefix::<K>()).await.difference(&listed) {
                        inner.set(gone.clone(), None);
                    }
                    listed.clear();
                }
                Event::Apply(object) => inner.store(object),
                Event::Delete(object) => inner.set(key(object), None),
            }
            Some((event, (events, inner, listed)))
        })
        .boxed()
    }

    /// The watch that `open` returns, preceded by the cached list if an outage prevents its first one.
    pub fn or_restored<K: Watched>(&self, open: impl Fn() -> Watch<K>) -> Watch<K> {
        let Some(inner) = self.0.clone() else { return open() };
        self.with_fallback(open(), replay(inner).chain(open()).boxed())
    }

    /// `live`, unless the cache is needed before its first list is complete; then `fallback` replaces it.
    pub(super) fn with_fallback<K: Watched>(&self, live: Watch<K>, fallback: Watch<K>) -> Watch<K> {
        stream::unfold((live, Some((self.clone(), fallback))), |(mut events, waiting)| async move {
            let Some((cache, mut fallback)) = waiting else {
                return Some((events.next().await?, (events, None)));
            };
            // Cancel-safe: the live watch is dropped if it loses.
            let event = tokio::select! {
                biased;
                event = events.next() => event,
                () = cache.needed() => None,
            };
            Some(match event {
                Some(Event::InitDone) => (Event::InitDone, (events, None)),
                Some(event) => (event, (events, Some((cache, fallback)))),
                None => (fallback.next().await?, (fallback, None)),
            })
        })
        .boxed()
    }
}

impl Inner {
    fn store<K: Watched + Serialize>(&self, object: &mut K) {
        object.meta_mut().managed_fields = None;
        // Without a version, a restored object is older than any that the API sends, even after a snapshot restore.
        let version = object.meta_mut().resource_version.take();
        self.set(key(object), Some(serde_json::to_string(object).expect("API objects are JSON")));
        object.meta_mut().resource_version = version;
    }
}

/// The cached objects of a kind as one list, read one at a time.
pub(super) fn replay<K: Watched>(inner: Arc<Inner>) -> Watch<K> {
    let objects = async move {
        let keys = inner.keys(prefix::<K>()).await;
        tracing::info!(kind = %K::kind(&()), count = keys.len(), "restoring from the node's cache");
        stream::iter(keys).filter_map(move |key| {
            let inner = Arc::clone(&inner);
            async move {
                let object = from_json(inner.get(key.clone()).await?.as_bytes()).map(Event::InitApply);
                object.inspect_err(|error| tracing::warn!(key, %error, "skipping a cached object")).ok()
            }
        })
    };
    stream::once(ready(Event::Init))
        .chain(objects.flatten_stream())
        .chain(stream::once(ready(Event::InitDone)))
        .boxed()
}

fn prefix<K: Watched>() -> String {
    format!("{}/", K::plural(&()))
}

fn key<K: Watched>(object: &K) -> String {
    format!("{}{}/{}", prefix::<K>(), object.namespace().unwrap_or_default(), object.name_any())
}
