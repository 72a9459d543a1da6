//! Checks custom objects against their current CRD, so that none is pruned by an outdated schema, and records changes of a
//! CRD's storage version.
//!
//! A stored object does not name its version. Instead, the transaction that changes the storage version writes a key that
//! holds the former one: objects that were last written before that key are still in that version.

use isopod_raft_store::{Compare, KeyRange, Op, Snapshot};
use isopod_spec::apiextensions::stored_kind;
use isopod_spec::registry;
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use super::Additions;
use crate::stored::MetadataView;

/// The compare that restricts a write to the CRD that its kind was compiled from. Rejects creates while the CRD is
/// terminating. `None` for built-in kinds.
pub(super) fn unchanged(
    snapshot: &Snapshot,
    kind: &Kind,
    object: &dyn Object,
    old: Option<&dyn Object>,
) -> Result<Option<Compare>, Status> {
    let Some(name) = &kind.defined_by else { return Ok(None) };
    let key = registry::kind_of::<CustomResourceDefinition>().key("", name);
    let entry = snapshot.get(&key).ok_or_else(Status::no_such_resource)?;
    let compare = Compare::Modified(key.into(), entry.modified);
    // Fast path that skips the metadata, which may contain a copy of the whole CRD as an annotation.
    if old.is_some() && kind.defined_in == Some(entry.modified.0) {
        return Ok(Some(compare));
    }
    let MetadataView { uid, generation, deletion_timestamp, .. } = MetadataView::of(&entry.value);
    if old.is_none() && deletion_timestamp.is_some() {
        let mut status = Status::method_not_allowed(kind, "create");
        status.message = "create not allowed while custom resource definition is terminating".to_owned();
        return Err(status);
    }
    if kind.defined_at.as_ref().is_some_and(|at| *at != (uid, generation)) {
        let why = "its CustomResourceDefinition was modified concurrently; please try again";
        return Err(Status::conflict(kind, object.name(), why));
    }
    Ok(Some(compare))
}

/// The keys that hold the former storage versions of a CRD, oldest first.
pub(crate) fn storage_changes(definition: &str) -> KeyRange {
    KeyRange::prefix(changes_prefix(definition))
}

fn changes_prefix(definition: &str) -> String {
    format!("/isopod/crd-storage-versions/v1/{definition}/")
}

/// Records a change of the storage version, and drops the records that no object is older than.
pub(super) fn record_storage_change(snapshot: &Snapshot, object: &dyn Object, old: &dyn Object) -> Additions {
    fn storage(object: &dyn Object) -> Option<&str> {
        let versions = &object.get::<CustomResourceDefinition>()?.spec.versions;
        versions.iter().find(|version| version.storage).map(|version| version.name.as_str())
    }
    let changed = old.get::<CustomResourceDefinition>().filter(|_| storage(object) != storage(old));
    let Some(former) = changed.and_then(stored_kind) else { return Additions::default() };
    let objects = snapshot.range(&KeyRange::prefix(former.prefix(None)));
    let oldest = objects.map(|(_, entry)| entry.modified).min().unwrap_or(snapshot.revision());
    let unused = snapshot.range(&storage_changes(old.name())).filter(|(_, record)| record.modified < oldest);
    let mut ops: Vec<Op> = unused.map(|(key, _)| Op::Delete(key.clone())).collect();
    let key = format!("{}{:020}", changes_prefix(old.name()), snapshot.revision().0);
    ops.push(Op::Put(key.into(), former.version.clone().into()));
    Additions { compares: Vec::new(), ops }
}

/// Drops the records of a CRD that is removed.
pub(super) fn forget_storage_changes(snapshot: &Snapshot, object: &dyn Object) -> Additions {
    let name = object.get::<CustomResourceDefinition>().map_or("", |_| object.name());
    let ops = snapshot.range(&storage_changes(name)).map(|(key, _)| Op::Delete(key.clone())).collect();
    Additions { compares: Vec::new(), ops }
}
