//! The namespace controller: maps changes to keys, reads the cache and applies plans.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::join_all;
use isopod_raft_store::{KeyRange, Snapshot};
use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::registry::{self, Kinds};
use isopod_spec::resource::{Target, plain_metadata};
use isopod_spec::status::Status;
use isopod_storage::objects::{Commit, DeleteOptions};
use isopod_storage::outcome;
use isopod_storage::stored::try_decode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{Content, finalized, is_emptied, plan};
use crate::debounce::Debounce;

/// Maximum number of concurrent deletions.
const CONCURRENT_DELETES: usize = 256;

/// Empties namespaces that are being deleted.
#[derive(Debug, Default)]
pub(crate) struct NamespaceController {
    /// The terminating namespaces.
    leaving: HashMap<ObjectKey, Debounce>,
}

impl Controller for NamespaceController {
    const NAME: &'static str = "namespace-controller";
    type Plan = Arc<Namespace>;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        if let Change::Namespace(delta) = change {
            wake(delta.key.clone());
            return;
        }
        let key = ObjectKey::new("", change.key().namespace());
        if view.namespaces.get(&key).is_some_and(|namespace| helpers::is_terminating(&namespace.metadata)) {
            self.leaving.entry(key.clone()).or_default().disturb();
            wake(key);
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Arc<Namespace>> {
        let Some(namespace) = view.namespaces.get(key).filter(|namespace| is_emptied(namespace)) else {
            self.leaving.remove(key);
            return Planned::nothing();
        };
        let wait = self.leaving.entry(key.clone()).or_default().wait(now);
        if wait.is_zero() {
            return Planned { plan: Some(namespace.clone()), again_after: None };
        }
        Planned { plan: None, again_after: Some(wait) }
    }

    async fn apply(context: Context, namespace: Arc<Namespace>) -> Result<(), Status> {
        // No more objects can be created in the namespace, so the snapshot is complete.
        let snapshot = context.objects.store().snapshot();
        let kinds = context.objects.kinds_at(&snapshot);
        let content = content(&kinds, &snapshot, helpers::name(&namespace.metadata));
        let plan = plan(&namespace, content, Timestamp::now());
        if plan.is_empty {
            return context.objects.replace(&finalized(&namespace), Target::Finalize).await.map(drop);
        }
        for objects in plan.delete.chunks(CONCURRENT_DELETES) {
            let deleted = join_all(objects.iter().map(|object| delete(&context, object))).await;
            deleted.into_iter().collect::<Result<(), Status>>()?;
        }
        if let Some(status) = plan.status {
            let namespace = Namespace { status: Some(status), ..(*namespace).clone() };
            context.objects.update_status(&namespace).await?;
        }
        Ok(())
    }
}

/// Everything that is in a namespace.
fn content(kinds: &Kinds, snapshot: &Snapshot, namespace: &str) -> Vec<Content> {
    let mut content = Vec::new();
    for kind in kinds.iter().filter(|kind| kind.namespaced() && kind.is_stored()) {
        let range = KeyRange::prefix(kind.prefix(Some(namespace)));
        for (_, entry) in snapshot.range(&range) {
            let meta: ObjectMeta = serde_json::from_slice(&plain_metadata(&entry.value)).unwrap_or_default();
            let is_held_pod = Arc::ptr_eq(kind, registry::kind_of::<Pod>()) && meta.finalizers.is_some();
            let phase = is_held_pod.then(|| try_decode::<Pod>(entry).ok()?.status?.phase).flatten();
            content.push(Content {
                has_ended: matches!(phase.as_deref(), Some("Succeeded" | "Failed")),
                kind: kind.clone(),
                key: ObjectKey::of(&meta),
                is_leaving: helpers::is_terminating(&meta),
                finalizers: meta.finalizers.unwrap_or_default(),
            });
        }
    }
    content
}

async fn delete(context: &Context, object: &Content) -> Result<(), Status> {
    let (namespace, name) = (object.key.namespace(), object.key.name());
    let options = DeleteOptions::default();
    let deleted = context.objects.delete_object(&object.kind, namespace, name, &options, Commit::Write).await;
    outcome::settled(deleted.map(drop))
}
