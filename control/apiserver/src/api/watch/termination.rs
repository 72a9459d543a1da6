//! Conditions that end a watch before its timeout, because continuing would mislead the client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use isopod_raft_store::{Entry, KeyRange, Leadership, Revision, Store};
use isopod_spec::registry;
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use isopod_storage::stored::try_decode;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use tokio::sync::watch;

/// A member without a leader for this long is considered partitioned from the others, which may continue without it.
const LEADERLESS: Duration = Duration::from_secs(10);

/// Returns when this member may be missing changes.
pub(super) async fn partitioned(mut leadership: watch::Receiver<Leadership>) {
    while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
        let found = async { leadership.wait_for(|now| now.leader.is_some()).await.is_ok() };
        if tokio::time::timeout(LEADERLESS, found).await.is_err() {
            return;
        }
    }
    // The store is closed, which the store's watch reports itself.
    std::future::pending().await
}

/// The CRD with which a watch renders the objects of a custom kind. With a stale CRD they would lack new fields, and a
/// client that writes them back would erase those fields.
#[derive(Clone)]
pub(super) struct Definition {
    store: Store,
    key: Bytes,
    entry: Entry,
    /// The revision at which it was read.
    found_at: Revision,
}

impl Definition {
    /// The kind as currently defined, and its CRD unless it is built in.
    pub(super) fn of(objects: &Objects, kind: &Arc<Kind>) -> Result<(Arc<Kind>, Option<Definition>), Status> {
        let Some(name) = &kind.defined_by else { return Ok((Arc::clone(kind), None)) };
        let (store, key) =
            (objects.store().clone(), registry::kind_of::<CustomResourceDefinition>().key("", name));
        let state = store.snapshot();
        let kinds = objects.kinds_at(&state);
        let found = kinds.by_plural(&kind.group, &kind.version, &kind.plural).zip(state.get(&key));
        let (kind, entry) = found.ok_or_else(Status::no_such_resource)?;
        let definition =
            Definition { store, key: key.into(), entry: entry.clone(), found_at: state.revision() };
        Ok((Arc::clone(kind), Some(definition)))
    }

    /// Whether a CRD with a different spec has replaced it. False if it was only deleted, since it still applies to the
    /// last events.
    pub(super) fn is_replaced(&mut self) -> bool {
        let state = self.store.snapshot();
        let Some(now) = state.get(&self.key).filter(|now| now.modified != self.entry.modified) else {
            return false;
        };
        let spec = |entry| try_decode::<CustomResourceDefinition>(entry).map(|whole| whole.spec).ok();
        if spec(now) != spec(&self.entry) {
            return true;
        }
        self.entry = now.clone();
        false
    }

    /// Returns when the CRD is replaced or deleted.
    pub(super) async fn ended(mut self) {
        let Ok(mut changes) = self.store.watch(KeyRange::key(self.key.clone()), self.found_at) else {
            return;
        };
        while let Ok(events) = changes.next().await {
            if events.iter().any(|event| event.entry.is_none()) || self.is_replaced() {
                return;
            }
        }
    }
}
