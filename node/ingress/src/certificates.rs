//! Loads the TLS Secrets that routes name, and keeps the last valid certificate of each in the node's cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use isopod_node_client::cache::Cache;
use isopod_node_client::retry::Retry;
use isopod_retry::chain;
use isopod_routes::{Id, certificate};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use rustls::sign::CertifiedKey;

const CONCURRENT_READS: usize = 32;
const CACHE_PREFIX: &str = "tls/";

pub(crate) struct Certificates {
    client: Client,
    cache: Cache,
    /// The Secrets that routes name, with the resource version that was last read.
    wanted: HashMap<Id, Option<String>>,
    /// The Secrets that still have to be read.
    pending: BTreeSet<Id>,
    loaded: imbl::HashMap<Id, Arc<CertifiedKey>>,
    retry: Retry,
}

impl Certificates {
    pub(crate) fn new(client: Client, cache: Cache) -> Certificates {
        let (wanted, pending, loaded, retry) = Default::default();
        Certificates { client, cache, wanted, pending, loaded, retry }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &Id> {
        self.wanted.keys()
    }

    pub(crate) fn loaded(&self) -> &imbl::HashMap<Id, Arc<CertifiedKey>> {
        &self.loaded
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Records whether any route refers to a Secret.
    pub(crate) fn want(&mut self, id: &Id, is_wanted: bool) {
        if !is_wanted {
            self.wanted.remove(id);
            self.pending.remove(id);
            self.forget(id);
        } else if !self.wanted.contains_key(id) {
            self.wanted.insert(id.clone(), None);
            self.pending.insert(id.clone());
        }
    }

    /// Records a Secret's new version, or its deletion.
    pub(crate) fn changed(&mut self, id: &Id, version: Option<&str>) {
        if self.wanted.get(id).is_some_and(|read| version.is_none() || read.as_deref() != version) {
            self.pending.insert(id.clone());
        }
    }

    /// Reads the pending Secrets. Those that cannot be read now come from the cache, and stay pending.
    pub(crate) async fn refresh(&mut self) {
        if self.has_pending() && !self.cache.is_offline() {
            self.read_pending().await;
        }
        let missing: Vec<Id> =
            self.pending.iter().filter(|id| !self.loaded.contains_key(*id)).cloned().collect();
        for id in missing {
            self.restore(&id).await;
        }
    }

    async fn read_pending(&mut self) {
        let (client, pending) = (self.client.clone(), Vec::from_iter(self.pending.iter().cloned()));
        let mut reads =
            stream::iter(pending).map(move |id| read(client.clone(), id)).buffer_unordered(CONCURRENT_READS);
        while let Some((id, result)) = reads.next().await {
            match result {
                Ok(secret) => self.update(id, secret).await,
                Err(error) => {
                    if self.retry.should_log() {
                        tracing::warn!(
                            secret = id.as_str(),
                            error = chain(&error),
                            "failed to read a TLS Secret; retrying"
                        );
                    }
                    // The other reads would wait for the same timeout.
                    if !matches!(error, kube::Error::Api(_)) {
                        return;
                    }
                }
            }
        }
    }

    async fn update(&mut self, id: Id, secret: Option<Box<Secret>>) {
        self.pending.remove(&id);
        self.wanted
            .insert(id.clone(), secret.as_ref().and_then(|secret| secret.metadata.resource_version.clone()));
        let Some(secret) = secret else { return self.forget(&id) };
        match certificate::load(&secret) {
            Ok(loaded) => {
                let mut data = secret.data.unwrap_or_default();
                data.retain(|name, _| [certificate::CHAIN, certificate::KEY].contains(&name.as_str()));
                let json = serde_json::to_string(&Secret { data: Some(data), ..Secret::default() }).ok();
                self.cache.set_entry(cache_key(&id), json);
                self.loaded.insert(id, Arc::new(loaded));
            }
            Err(why) => {
                tracing::warn!(
                    secret = id.as_str(),
                    why,
                    "TLS Secret is invalid; keeping its last valid certificate, if any"
                );
                self.restore(&id).await;
            }
        }
    }

    async fn restore(&mut self, id: &Id) {
        let Some(json) = self.cache.entry(cache_key(id)).await else { return };
        if let Some(loaded) =
            serde_json::from_str(&json).ok().and_then(|secret| certificate::load(&secret).ok())
        {
            self.loaded.insert(id.clone(), Arc::new(loaded));
        }
    }

    fn forget(&mut self, id: &Id) {
        self.loaded.remove(id);
        self.cache.set_entry(cache_key(id), None);
    }
}

async fn read(client: Client, id: Id) -> (Id, Result<Option<Box<Secret>>, kube::Error>) {
    let result = Api::<Secret>::namespaced(client, id.namespace()).get_opt(id.name()).await;
    (id, result.map(|secret| secret.map(Box::new)))
}

fn cache_key(id: &Id) -> String {
    format!("{CACHE_PREFIX}{}", id.as_str())
}

/// Removes the cached certificates of an earlier run that are no longer needed.
pub(crate) async fn prune(cache: &Cache, is_wanted: impl Fn(&Id) -> bool) {
    for key in cache.entry_keys(CACHE_PREFIX.to_owned()).await {
        if !Id::parse(&key[CACHE_PREFIX.len()..]).is_some_and(|id| is_wanted(&id)) {
            cache.set_entry(key, None);
        }
    }
}
