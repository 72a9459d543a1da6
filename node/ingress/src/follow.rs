//! Applies watch events to the router, and publishes a snapshot after each batch.
//!
//! Certificates are loaded before the routes that name them are published, so switching to another Secret fails no handshake.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use isopod_node_client::cache::Cache;
use isopod_routes::{Document, Id, Kind, Router};
use kube::runtime::watcher::Event;

use crate::certificates::{self, Certificates};
use crate::state::{Shared, Snapshot, Target};
use crate::watches;

const BATCH_MAX: usize = 256;
/// The retry delay for Secrets that could not be read.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Follower {
    shared: Arc<Shared>,
    client: kube::Client,
    cache: Cache,
    router: Router,
    targets: imbl::HashMap<Id, Arc<Target>>,
    certificates: Certificates,
    /// For each kind that is being listed, the known objects that the list has not yet confirmed.
    unconfirmed: HashMap<&'static str, HashSet<Id>>,
    /// Kinds whose first list is incomplete. Routes compiled without one of them could expose too much.
    unlisted: Vec<Kind>,
}

impl Follower {
    pub(crate) fn new(shared: Arc<Shared>, client: kube::Client, cache: Cache) -> Follower {
        Follower {
            certificates: Certificates::new(client.clone(), cache.clone()),
            shared,
            client,
            cache,
            router: Router::default(),
            targets: imbl::HashMap::new(),
            unconfirmed: HashMap::new(),
            unlisted: Kind::WATCHED.to_vec(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut batches = watches::all(&self.client, &self.cache).ready_chunks(BATCH_MAX);
        loop {
            let batch = match self.certificates.has_pending() {
                true => tokio::time::timeout(RETRY_AFTER, batches.next()).await.unwrap_or(Some(Vec::new())),
                false => batches.next().await,
            };
            let Some(batch) = batch else { return };
            for (kind, event) in batch {
                self.apply(kind, event);
            }
            if self.unlisted.is_empty() {
                self.publish().await;
            }
            tokio::task::yield_now().await;
        }
    }

    fn apply(&mut self, kind: Kind, event: Event<Document>) {
        match event {
            Event::Init => {
                let known = match kind {
                    Kind::Secret => self.certificates.ids().cloned().collect(),
                    _ => self.router.ids(kind).cloned().collect(),
                };
                self.unconfirmed.insert(kind.name(), known);
            }
            Event::InitApply(document) | Event::Apply(document) => {
                let id = Id::of(kind, &document.metadata);
                if let Some(unconfirmed) = self.unconfirmed.get_mut(kind.name()) {
                    unconfirmed.remove(&id);
                }
                self.set(&id, Some(&document));
            }
            Event::Delete(document) => self.set(&Id::of(kind, &document.metadata), None),
            Event::InitDone => {
                for gone in self.unconfirmed.remove(kind.name()).unwrap_or_default() {
                    self.set(&gone, None);
                }
                self.unlisted.retain(|unlisted| *unlisted != kind);
            }
        }
    }

    fn set(&mut self, id: &Id, document: Option<&Document>) {
        match id.kind() {
            Kind::Secret => self
                .certificates
                .changed(id, document.and_then(|own| own.metadata.resource_version.as_deref())),
            _ => self.router.set(id, document),
        }
    }

    async fn publish(&mut self) {
        let changes = self.router.compile();
        for id in &changes.compiled {
            let previous = self.targets.remove(id);
            if let Some(compiled) = self.router.compiled(id) {
                self.targets.insert(id.clone(), Arc::new(Target::new(compiled, previous.as_deref())));
            }
        }
        for secret in &changes.secrets {
            self.certificates.want(secret, self.router.uses_secret(secret));
        }
        self.certificates.refresh().await;
        self.shared.snapshot.store(Arc::new(Snapshot {
            is_loaded: true,
            table: self.router.table().clone(),
            targets: self.targets.clone(),
            certificates: self.certificates.loaded().clone(),
            acme_thumbprint: self.router.acme_thumbprint().map(str::to_owned),
        }));
        if !self.shared.loaded.is_cancelled() {
            self.shared.loaded.cancel();
            certificates::prune(&self.cache, |secret| self.router.uses_secret(secret)).await;
        }
    }
}
