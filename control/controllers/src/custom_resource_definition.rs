//! The CustomResourceDefinition controller: accepts names, and deletes the objects of terminating definitions.

use std::collections::BTreeMap;

use futures::future::join_all;
use isopod_raft_store::{Entry, KeyRange};
use isopod_reconcile::cache::{Batch, Change, ObjectKey, Raw, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::apiextensions::names::Outline;
use isopod_spec::apiextensions::{CLEANUP_FINALIZER, stored_kind};
use isopod_spec::resource::{Kind, Target, plain_metadata};
use isopod_spec::status::Status;
use isopod_spec::{helpers, registry};
use isopod_storage::custom::prefix;
use isopod_storage::objects::{self, Commit, DeleteOptions};
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::debounce::Debounce;

/// Maximum number of concurrent deletions.
const CONCURRENT_DELETES: usize = 256;

/// Maintains the status of CustomResourceDefinitions.
#[derive(Debug, Default)]
pub(crate) struct DefinitionController {
    definitions: BTreeMap<ObjectKey, DefinitionSummary>,
}

/// The cached part of a definition, without its schemas.
#[derive(Debug)]
struct DefinitionSummary {
    outline: Outline,
    resource_version: String,
    is_terminating: bool,
    has_finalizer: bool,
    /// Used while the definition is terminating.
    debounce: Debounce,
}

/// The action to take on a definition.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Write this status, if the definition is still at this resourceVersion.
    Status(ObjectKey, String, Box<CustomResourceDefinitionStatus>),
    /// Delete its objects, then remove its finalizer.
    Empty(ObjectKey),
}

impl DefinitionController {
    fn observe_definition(&mut self, key: ObjectKey, entry: Option<&Entry>, wake: &mut dyn FnMut(ObjectKey)) {
        let mut known = entry.and_then(|entry| DefinitionSummary::read(&key, entry));
        let group = |known: &DefinitionSummary| known.outline.spec.group.clone();
        let groups = [known.as_ref().map(group), self.definitions.get(&key).map(group)];
        let before = self.definitions.remove(&key);
        if let (Some(known), Some(before)) = (&mut known, before) {
            known.debounce = before.debounce;
        }
        self.definitions.extend(known.map(|known| (key.clone(), known)));
        // Names that were taken may be free now.
        let waiting = self.definitions.iter().filter(|(_, own)| {
            !own.outline.is_accepted()
                && groups.iter().flatten().any(|group| own.outline.spec.group == *group)
        });
        waiting.for_each(|(key, _)| wake(key.clone()));
        wake(key);
    }
}

impl DefinitionSummary {
    fn read(key: &ObjectKey, entry: &Entry) -> Option<DefinitionSummary> {
        let outline = serde_json::from_slice(&entry.value);
        let meta = serde_json::from_slice::<ObjectMeta>(&plain_metadata(&entry.value));
        let (outline, meta) = match (outline, meta) {
            (Ok(outline), Ok(meta)) => (outline, meta),
            (Err(error), _) | (_, Err(error)) => {
                tracing::error!(%key, %error, "stored CustomResourceDefinition is damaged");
                return None;
            }
        };
        Some(DefinitionSummary {
            outline,
            resource_version: entry.modified.to_string(),
            is_terminating: helpers::is_terminating(&meta),
            has_finalizer: meta.finalizers.iter().flatten().any(|own| own == CLEANUP_FINALIZER),
            debounce: Debounce::default(),
        })
    }
}

impl Controller for DefinitionController {
    const NAME: &'static str = "customresourcedefinition-controller";
    type Plan = Plan;

    fn observe(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        match &batch.raw {
            Raw::Whole(snapshot) => {
                self.definitions.clear();
                let prefix = prefix();
                for (key, entry) in snapshot.range(&KeyRange::prefix(prefix.clone())) {
                    if let Some(key) = ObjectKey::from_store(&key[prefix.len()..]) {
                        self.observe_definition(key, Some(entry), wake);
                    }
                }
            }
            Raw::Events(events) => {
                let own = registry::kind_of::<CustomResourceDefinition>();
                for event in events {
                    if event.kind.serial() == own.serial() {
                        self.observe_definition(event.key.clone(), event.entry.as_deref(), wake);
                    } else if let (Some(name), None) = (&event.kind.defined_by, &event.entry) {
                        let key = ObjectKey::new("", name);
                        if let Some(known) =
                            self.definitions.get_mut(&key).filter(|known| known.is_terminating)
                        {
                            known.debounce.disturb();
                            wake(key);
                        }
                    }
                }
            }
        }
    }

    fn wakes(&mut self, _change: &Change, _view: &View, _wake: &mut dyn FnMut(ObjectKey)) {}

    fn plan(&mut self, key: &ObjectKey, _view: &View, now: Timestamp) -> Planned<Plan> {
        let Some(known) = self.definitions.get_mut(key) else { return Planned::nothing() };
        if known.is_terminating {
            let wait = known.debounce.wait(now);
            if !wait.is_zero() {
                return Planned { plan: None, again_after: Some(wait) };
            }
            let plan = known.has_finalizer.then(|| Plan::Empty(key.clone()));
            return Planned { plan, again_after: None };
        }
        let known = &self.definitions[key];
        let group = &known.outline.spec.group;
        let others =
            self.definitions.iter().filter(|(other, own)| *other != key && own.outline.spec.group == *group);
        let others = others.map(|(_, own)| &own.outline);
        let next = known.outline.next(others, registry::builtin(), now);
        let plan =
            next.map(|status| Plan::Status(key.clone(), known.resource_version.clone(), Box::new(status)));
        Planned { plan, again_after: None }
    }

    async fn apply(context: Context, plan: Plan) -> Result<(), Status> {
        match plan {
            Plan::Status(key, version, status) => write_status(&context, &key, version, *status).await,
            Plan::Empty(key) => empty(&context, &key).await,
        }
    }
}

async fn write_status(
    context: &Context,
    key: &ObjectKey,
    version: String,
    status: CustomResourceDefinitionStatus,
) -> Result<(), Status> {
    let stored = context.objects.get::<CustomResourceDefinition>("", key.name()).await?;
    let Some(mut definition) = stored else { return Ok(()) };
    definition.metadata.resource_version = Some(version);
    definition.status = Some(status);
    // On a conflict, the newer version is soon observed and planned for.
    outcome::settled(context.objects.update_status(&definition).await.map(drop))
}

/// Deletes all objects of a terminating definition, and removes its finalizer once none is left.
async fn empty(context: &Context, key: &ObjectKey) -> Result<(), Status> {
    // No more objects of this kind can be created, so the snapshot is complete.
    let snapshot = context.objects.store().snapshot();
    let own = registry::kind_of::<CustomResourceDefinition>();
    let Some(entry) = snapshot.get(&own.key("", key.name())) else { return Ok(()) };
    let definition = isopod_storage::stored::try_decode::<CustomResourceDefinition>(entry)?;
    let Some(kind) = stored_kind(&definition).map(std::sync::Arc::new) else {
        return remove_finalizer(context, key).await;
    };
    let prefix = kind.prefix(None);
    let (mut leaving, mut staying) = (0, Vec::new());
    for (key, entry) in snapshot.range(&KeyRange::prefix(prefix.clone())) {
        let Some(key) = ObjectKey::from_store(&key[prefix.len()..]) else { continue };
        match isopod_storage::stored::MetadataView::of(&entry.value).deletion_timestamp {
            Some(_) => leaving += 1,
            None => staying.push(key),
        }
    }
    if leaving == 0 && staying.is_empty() {
        return remove_finalizer(context, key).await;
    }
    for keys in staying.chunks(CONCURRENT_DELETES) {
        let deletions = keys.iter().map(|key| delete(context, &kind, key));
        join_all(deletions).await.into_iter().collect::<Result<(), Status>>()?;
    }
    Ok(())
}

async fn delete(context: &Context, kind: &std::sync::Arc<Kind>, key: &ObjectKey) -> Result<(), Status> {
    let options = DeleteOptions::default();
    let deleted =
        context.objects.delete_object(kind, key.namespace(), key.name(), &options, Commit::Write).await;
    outcome::settled(deleted.map(drop))
}

/// Removes the cleanup finalizer.
async fn remove_finalizer(context: &Context, key: &ObjectKey) -> Result<(), Status> {
    let change = objects::Change {
        kind: registry::kind_of::<CustomResourceDefinition>(),
        namespace: "",
        name: key.name(),
        target: Target::Main,
        commit: Commit::Write,
    };
    let changed = context.objects.update_object(&change, |current| {
        let mut object = current.object.boxed_clone();
        if let Some(finalizers) = &mut object.meta_mut().finalizers {
            finalizers.retain(|own| own != CLEANUP_FINALIZER);
        }
        Ok(object)
    });
    outcome::settled(changed.await.map(drop))
}
