//! Checks custom objects against their current CRD, so that none is pruned by an outdated schema.

use isopod_raft_store::{Compare, KeyRange, Snapshot};
use isopod_spec::apiextensions::{only_version, stored_kind};
use isopod_spec::registry;
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use crate::stored::MetadataView;

/// A custom object is written only under the definition that its kind was made of, and none is created while all are being
/// deleted. `None` for built-in kinds.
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
    // The metadata may hold the whole definition once more, as an annotation: the usual update does not read it.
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

/// Objects are read as of the storage version, so that stays while there are some that a webhook would have to convert.
pub(super) fn keeps_storage(
    snapshot: &Snapshot,
    kind: &Kind,
    object: &dyn Object,
    old: &dyn Object,
) -> Result<(), Status> {
    let Some(wanted) = object.get::<CustomResourceDefinition>().and_then(only_version) else { return Ok(()) };
    let moves = |old: &&CustomResourceDefinition| {
        old.spec.versions.iter().any(|version| version.storage && version.name != wanted)
    };
    let Some(stored) = old.get::<CustomResourceDefinition>().filter(moves).and_then(stored_kind) else {
        return Ok(());
    };
    if snapshot.range(&KeyRange::prefix(stored.prefix(None))).next().is_none() {
        return Ok(());
    }
    let why = format!(
        "its objects are stored as {0}, and {wanted} needs a conversion webhook, which Isopod does not call: keep {0} as \
         the storage version, or delete the objects first and create them again as {wanted}",
        stored.version
    );
    Err(Status::forbidden(kind, object.name(), &why))
}
