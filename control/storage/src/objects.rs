//! Typed reads and writes of objects, under the same rules as the HTTP API.
//!
//! Controllers and the scheduler use the typed methods of [`Objects`], and the API's verbs its type-erased ones. Every
//! write is prepared, passes the admission [`chain`], and is committed in one transaction on the condition that its inputs are
//! unchanged.

mod apply;
mod bind;
pub mod chain;
mod convert;
mod create;
mod delete;
mod error;
mod evict;
mod managed_fields;
mod update;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use isopod_raft_store::{Compare, Entry, KeyRange, Revision, Snapshot, Store, Txn, TxnResponse};
use isopod_spec::registry::{self, Kinds};
use isopod_spec::resource::{Kind, Object, Resource, Target, Typed};
use isopod_spec::status::Status;
use tokio_util::sync::CancellationToken;

pub use self::apply::{Configuration, untyped};
pub use self::bind::Binding;
use self::chain::Chain;
pub use self::convert::ConversionWebhook;
use self::convert::Conversions;
pub use self::delete::{DeleteOptions, Deleted, Propagation};
pub use self::error::{propose_failed, read_failed};
pub(crate) use self::managed_fields::Ownership;
pub use self::update::{Change, Current, Reach};
pub use crate::admission::Policy;
use crate::admission::{Notes, Requester, ServiceRange};
use crate::custom::{Definitions, ServedKinds};
use crate::stored::corrupt;
pub use crate::stored::try_decode;

/// Maximum attempts of one write before the client must retry. Each retry is caused by a concurrent write.
const TRIES_MAX: usize = 64;
/// The number of attempts without backoff.
const TRIES_AT_ONCE: usize = 4;

/// Maximum size of a stored object: etcd's limit, which clients expect.
const OBJECT_BYTES_MAX: usize = 3 << 19;

/// Whether a write is persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    /// Persist the write.
    Write,
    /// Run all checks, but store nothing (`dryRun=All`).
    DryRun,
}

/// The state of an object after a write.
pub struct Written {
    /// The object, with its resourceVersion.
    pub object: Box<dyn Object>,
    /// Its stored form.
    pub value: Bytes,
    /// When it was last written; `None` when a dry run would have created it.
    pub revision: Option<Revision>,
    /// Whether the write created the object.
    pub created: bool,
}

/// Typed access to the store. Cheap to clone.
#[derive(Clone)]
pub struct Objects {
    store: Store,
    kinds: Arc<ServedKinds>,
    policy: Arc<Policy>,
    term: Option<u64>,
    manager: Arc<str>,
    /// The seed source for generated names.
    name_seed: fn() -> u64,
    chain: Arc<OnceLock<Chain>>,
    conversions: Arc<Conversions>,
    requester: Arc<Requester>,
    notes: Notes,
    skips_dynamic: bool,
}

impl Objects {
    /// Objects over `store`, with the cluster's settings that admission needs.
    pub fn new(store: Store, policy: Policy) -> Objects {
        let (kinds, manager) = (Arc::new(ServedKinds::new()), Arc::from("isopod"));
        Objects {
            store,
            kinds,
            policy: Arc::new(policy),
            term: None,
            manager,
            name_seed: rand::random,
            chain: Arc::default(),
            conversions: Arc::default(),
            requester: Arc::new(Requester::control_plane()),
            notes: Notes::default(),
            skips_dynamic: false,
        }
    }

    /// A handle whose writes commit only while the Raft term is still `term`. Singletons use it, so that a deposed
    /// leader's late write has no effect.
    #[must_use]
    pub fn in_term(&self, term: u64) -> Objects {
        Objects { term: Some(term), ..self.clone() }
    }

    /// A handle whose writes belong to the field manager `manager`.
    #[must_use]
    pub fn managed_by(&self, manager: &str) -> Objects {
        Objects { manager: Arc::from(manager), ..self.clone() }
    }

    /// The underlying store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The kinds that are served, as this member last saw them.
    pub fn kinds(&self) -> Arc<Kinds> {
        self.kinds.current()
    }

    /// The kinds of this state, or of a newer one.
    pub fn kinds_at(&self, snapshot: &Snapshot) -> Arc<Kinds> {
        self.kinds.at(snapshot)
    }

    /// The kinds of the cluster's newest state, or of this member's state while there is no leader.
    pub async fn kinds_now(&self) -> Arc<Kinds> {
        let newest = self.store.linearizable().await;
        self.kinds.at(&newest.unwrap_or_else(|_| self.store.snapshot()))
    }

    /// The kinds, with those of the CRD `name` taken from the cluster's newest state.
    pub async fn kinds_defined_now(&self, name: &str) -> Result<Arc<Kinds>, Status> {
        Ok(self.kinds.with_definition_at(name, &self.linearizable().await?))
    }

    /// The definitions of custom kinds, as this member last saw them.
    pub fn definitions(&self) -> Definitions {
        self.kinds.definitions()
    }

    /// Keeps the kinds up to date with the store until `shutdown`, or until the store is closed.
    pub async fn follow_kinds(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(self.kinds.follow(&self.store)).await;
    }

    /// The object as this member has it now; `namespace` is empty for cluster-scoped kinds.
    pub async fn get<T: Resource>(&self, namespace: &str, name: &str) -> Result<Option<T>, Status> {
        let kind = registry::kind_of::<T>();
        let snapshot = self.store.snapshot();
        snapshot.get(&kind.key(namespace, name)).map(|entry| try_decode(entry)).transpose()
    }

    /// All objects of one or all namespaces, in key order. Objects that cannot be decoded are skipped and logged.
    pub fn list<T: Resource>(&self, snapshot: &Snapshot, namespace: Option<&str>) -> Vec<T> {
        let range = KeyRange::prefix(registry::kind_of::<T>().prefix(namespace));
        let decoded = snapshot.range(&range).filter_map(|(key, entry)| {
            try_decode(entry)
                .inspect_err(
                    |error| tracing::error!(key = %key.escape_ascii(), %error, "stored object is damaged"),
                )
                .ok()
        });
        decoded.collect()
    }

    /// Stores a new object and returns it as stored.
    pub async fn create<T: Resource>(&self, object: T) -> Result<T, Status> {
        let kind = registry::kind_of::<T>();
        let namespace = object.metadata().namespace.clone().unwrap_or_default();
        let written = self.create_object(kind, &namespace, Box::new(Typed(object)), Commit::Write).await?;
        Ok(typed(written))
    }

    /// Replaces an object; a `metadata.resourceVersion` that is no longer current is a Conflict. Status is kept
    /// as stored.
    pub async fn update<T: Resource>(&self, object: &T) -> Result<T, Status> {
        self.replace(object, Target::Main).await
    }

    /// Modifies an object if it is unchanged since it was `seen`. `seen` may be partial: the controllers' views omit
    /// fields that they do not use.
    pub async fn amend<T: Resource>(&self, seen: &T, change: impl FnOnce(&mut T)) -> Result<(), Status> {
        let meta = seen.metadata();
        let (namespace, name) = (meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref());
        let stored = self.get::<T>(namespace, name.unwrap_or_default()).await?;
        // If the object is missing, the write detects and reports that.
        let mut whole = stored.unwrap_or_else(|| seen.clone());
        // A modified object is rejected by its resource version, and a recreated one by its UID.
        whole.metadata_mut().resource_version.clone_from(&meta.resource_version);
        whole.metadata_mut().uid.clone_from(&meta.uid);
        change(&mut whole);
        self.update(&whole).await.map(drop)
    }

    /// Replaces an object's status, under the same rule.
    pub async fn update_status<T: Resource>(&self, object: &T) -> Result<T, Status> {
        self.replace(object, Target::Status).await
    }

    /// Replaces the part of an object that `target` names.
    pub async fn replace<T: Resource>(&self, object: &T, target: Target) -> Result<T, Status> {
        let meta = object.metadata();
        let change = Change {
            kind: registry::kind_of::<T>(),
            namespace: meta.namespace.as_deref().unwrap_or_default(),
            name: meta.name.as_deref().unwrap_or_default(),
            target,
            commit: Commit::Write,
        };
        let written = self.update_object(&change, |_| Ok(Box::new(Typed(object.clone())))).await?;
        Ok(typed(written))
    }

    /// Deletes an object, or starts its deletion where finalizers or a grace period hold it.
    pub async fn delete<T: Resource>(
        &self,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        self.delete_object(registry::kind_of::<T>(), namespace, name, options, Commit::Write).await.map(drop)
    }

    /// Like [`Objects::create`], for a batch: the writes share Raft entries. Results are in input order.
    pub async fn create_many<T: Resource>(&self, objects: Vec<T>) -> Vec<Result<T, Status>> {
        join_all(objects.into_iter().map(|object| self.create(object))).await
    }

    /// Like [`Objects::update`], for a batch.
    pub async fn update_many<T: Resource>(&self, objects: &[T]) -> Vec<Result<T, Status>> {
        join_all(objects.iter().map(|object| self.update(object))).await
    }

    /// Like [`Objects::update_status`], for a batch.
    pub async fn update_status_many<T: Resource>(&self, objects: &[T]) -> Vec<Result<T, Status>> {
        join_all(objects.iter().map(|object| self.update_status(object))).await
    }

    /// Records the range of Service addresses if it is not stored yet, so that snapshots include it.
    pub async fn note_service_range(&self) -> Result<(), Status> {
        if ServiceRange::stored(&self.store.snapshot()).is_none() {
            self.propose(self.policy.service_range.note()).await?;
        }
        Ok(())
    }

    /// Proposes a transaction under this handle's term.
    async fn propose(&self, mut txn: Txn) -> Result<TxnResponse, Status> {
        let own = txn.compares.len();
        txn.compares.extend(self.term.map(Compare::Term));
        let response = self.store.propose(txn).await.map_err(|error| propose_failed(&error))?;
        match response.failed {
            Some(failed) if failed >= own => Err(Status::unavailable("this member is no longer the leader")),
            _ => Ok(response),
        }
    }

    /// The state after a transaction that lost to a concurrent write.
    async fn caught_up(&self, response: &TxnResponse) -> Result<Snapshot, Status> {
        self.store.wait_applied(response.revision, CATCH_UP).await.map_err(|error| read_failed(&error))
    }

    /// The state for the next attempt after attempt `tried` conflicted at `newer`. Only one of many concurrent writers
    /// wins each round, so later attempts back off for a random time.
    async fn back_off(&self, tried: usize, newer: Snapshot) -> Snapshot {
        if tried < TRIES_AT_ONCE {
            return newer;
        }
        let failures = u32::try_from(tried - TRIES_AT_ONCE + 1).unwrap_or(u32::MAX);
        let longest =
            isopod_retry::exponential(Duration::from_millis(2), Duration::from_millis(64), failures);
        tokio::time::sleep(longest.mul_f64(rand::random())).await;
        self.store.snapshot()
    }

    /// Checks that the key is still at revision `modified`; else returns the newest state. A no-op write proposes
    /// nothing, so only this check shows that the member was not lagging.
    async fn is_unchanged(&self, key: &[u8], modified: Revision) -> Result<Result<(), Snapshot>, Status> {
        let newest = self.linearizable().await?;
        Ok(if newest.get(key).is_some_and(|now| now.modified == modified) { Ok(()) } else { Err(newest) })
    }

    /// A state with every write that was acknowledged so far.
    pub async fn linearizable(&self) -> Result<Snapshot, Status> {
        self.store.linearizable().await.map_err(|error| read_failed(&error))
    }
}

/// How long a member waits for a revision that the leader has already committed.
const CATCH_UP: Duration = Duration::from_secs(3);

/// A random UUID from the thread-local generator, which the kernel reseeds periodically.
pub fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

fn typed<T: Resource>(written: Written) -> T {
    written.object.take::<T>().expect("a write returns an object of the kind it was given")
}

/// Sets the object's resourceVersion.
fn at_revision(mut object: Box<dyn Object>, revision: Option<Revision>) -> Box<dyn Object> {
    object.meta_mut().resource_version = revision.map(|revision| revision.0.to_string());
    object
}

/// A stored object of any kind, with its resourceVersion.
pub fn decode_stored(kind: &Kind, entry: &Entry) -> Result<Box<dyn Object>, Status> {
    kind.decode_stored(&entry.value, entry.modified.0).map_err(|error| corrupt(&error))
}

/// Decodes only the parts of a stored object that Table rows and field selectors need.
pub fn decode_row(kind: &Kind, entry: &Entry) -> Result<Box<dyn Object>, Status> {
    kind.decode_row(&entry.value, entry.modified.0).map_err(|error| corrupt(&error))
}

#[cfg(test)]
mod tests;
