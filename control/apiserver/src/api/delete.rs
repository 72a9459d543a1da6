//! The delete and deletecollection verbs.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::join_all;
use http::StatusCode;
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::resource::Kind;
use isopod_spec::status::{self, GroupKind, Reason, Status};
use isopod_storage::objects::{Commit, DeleteOptions, Deleted, Propagation, decode_stored};
use isopod_storage::stored::MetadataView;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;

use super::call::Call;
use super::create::view;
use super::cursor::{Cursor, WalkEnd};
use super::query::Query;
use super::reply::Reply;
use super::restrict::Caller;
use super::selection::Selection;
use super::view::{ListHead, View};
use super::{Api, ObjectRef, body, list, options};

/// Concurrent deletions per `deletecollection`: enough to fill the store's batches.
const DELETES_AT_ONCE: usize = 64;

/// Deletes one object, or starts its deletion.
pub(crate) async fn delete(api: &Api, on: &ObjectRef<'_>, call: &mut Call) -> Result<Reply, Status> {
    let view = view(on.kind, call)?;
    let mut given = given(call).await?;
    add_preconditions(&mut given, &call.query);
    // As upstream, 202 for a pending deletion is returned only with the deprecated `orphanDependents: false`.
    let while_held =
        if given.orphan_dependents == Some(false) { StatusCode::ACCEPTED } else { StatusCode::OK };
    let (mut options, commit) = delete_options(on.kind, given, call)?;
    if call.identity.node().is_some() {
        let uid = may_delete(api, on, api.caller(call)).await?;
        options.uid = options.uid.or(uid);
    }
    let deleted =
        api.objects_for(call).delete_object(on.kind, on.namespace, on.name, &options, commit).await?;
    if deleted.gone && !on.kind.delete_returns_object {
        let uid = deleted.object.meta().uid.as_deref().unwrap_or_default();
        return Ok(Reply::json(StatusCode::OK, status::success(&**on.kind, on.name, uid)));
    }
    let code = if deleted.gone { StatusCode::OK } else { while_held };
    Ok(Reply::json(code, view.single(&deleted.value, Some(deleted.revision))?))
}

/// Checks that the caller may delete the object, and returns its UID. A pod's node never changes once set, but its name
/// may be reused.
async fn may_delete(api: &Api, on: &ObjectRef<'_>, caller: Caller<'_>) -> Result<Option<String>, Status> {
    let snapshot = api.objects.linearizable().await?;
    let entry = snapshot.get(&on.kind.key(on.namespace, on.name));
    let object = decode_stored(on.kind, entry.ok_or_else(|| Status::not_found(&**on.kind, on.name))?)?;
    caller.may_change(on.kind, object.as_ref())?;
    Ok(object.meta().uid.clone())
}

/// Deletes the selected objects of a namespace or of a cluster-scoped kind, or one page of them if requested. Responds
/// with the list of deleted objects.
pub(crate) async fn delete_collection(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    call: &mut Call,
) -> Result<Reply, Status> {
    let view = view(kind, call)?;
    let listed = options::list(&call.query)?;
    let selection = Selection::parse(kind, &call.query)?;
    let (options, commit) = delete_options(kind, given(call).await?, call)?;
    let (head, cursor) = list::page(api, kind, namespace, &listed, selection).await?;
    let names = names(cursor).await?;
    let objects = api.objects_for(call);
    let mut gone: Vec<Deleted> = Vec::new();
    for batch in names.chunks(DELETES_AT_ONCE) {
        let deletions = batch
            .iter()
            .map(|(namespace, name)| objects.delete_object(kind, namespace, name, &options, commit));
        for deletion in join_all(deletions).await {
            match deletion {
                Ok(deleted) => gone.push(deleted),
                Err(status) if status.reason == Reason::NotFound => {}
                Err(status) => return Err(status),
            }
        }
    }
    Ok(Reply::json(StatusCode::OK, list_of(api, &view, head, &gone)?))
}

/// The namespaces and names of the selected objects.
async fn names(mut cursor: Cursor) -> Result<Vec<(String, String)>, Status> {
    let mut names = Vec::new();
    loop {
        let walked = cursor.walk(|entry| {
            let own = MetadataView::of(&entry.value);
            names.push((own.namespace, own.name));
            Ok(ControlFlow::Continue(()))
        })?;
        match walked {
            WalkEnd::Finished | WalkEnd::Stopped(_) => return Ok(names),
            WalkEnd::Paused => cursor.resume().await?,
        }
    }
}

fn list_of(api: &Api, view: &View, head: ListHead, objects: &[Deleted]) -> Result<Vec<u8>, Status> {
    let revision = api.objects.store().snapshot().revision();
    let now = Timestamp::now();
    let mut out = Vec::new();
    view.write_list_head(&mut out, &ListHead { revision, ..head });
    for (index, deleted) in objects.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        view.write_item(&mut out, &deleted.value, deleted.revision, now)?;
    }
    View::write_list_tail(&mut out);
    Ok(out)
}

/// The options of the body, or of the query when there is no body.
async fn given(call: &mut Call) -> Result<meta::DeleteOptions, Status> {
    body::options(call, "DeleteOptions").await?.map_or_else(|| from_query(&call.query), Ok)
}

/// Resolves the given options for objects of `kind`.
fn delete_options(
    kind: &Kind,
    given: meta::DeleteOptions,
    call: &Call,
) -> Result<(DeleteOptions, Commit), Status> {
    let (mut options, commit) = resolve(given, call)?;
    options.propagation =
        options.propagation.or(kind.orphans_by_default.then_some(Propagation::OrphanUnlessSaid));
    Ok((options, commit))
}

/// Resolves delete options; a dry run may be requested in the options or in the query.
pub(crate) fn resolve(
    mut given: meta::DeleteOptions,
    call: &Call,
) -> Result<(DeleteOptions, Commit), Status> {
    let dry_run = given.dry_run.take().unwrap_or_default();
    let commit = match call.commit_by(dry_run.iter().map(String::as_str))? {
        Commit::DryRun => Commit::DryRun,
        Commit::Write => call.commit()?,
    };
    Ok((validated(given)?, commit))
}

fn from_query(query: &Query) -> Result<meta::DeleteOptions, Status> {
    let grace_period_seconds = query.integer("gracePeriodSeconds").map_err(|value| {
        Status::bad_request(format!(
            "invalid value {value:?} of the parameter gracePeriodSeconds: not an integer"
        ))
    })?;
    Ok(meta::DeleteOptions {
        grace_period_seconds,
        propagation_policy: query.text("propagationPolicy").map(str::to_owned),
        orphan_dependents: query.flag("orphanDependents"),
        ..meta::DeleteOptions::default()
    })
}

/// Takes preconditions from the query if the options have none. For single objects only: on a collection,
/// `resourceVersion` selects the state to list.
fn add_preconditions(given: &mut meta::DeleteOptions, query: &Query) {
    let own = given.preconditions.get_or_insert_default();
    for (field, name) in [(&mut own.uid, "uid"), (&mut own.resource_version, "resourceVersion")] {
        *field = field.take().or_else(|| query.text(name).map(str::to_owned));
    }
}

fn validated(given: meta::DeleteOptions) -> Result<DeleteOptions, Status> {
    let mut errors = FieldErrors::new();
    let policy = Path::new("propagationPolicy");
    let asked = given.propagation_policy.as_deref().filter(|policy| !policy.is_empty());
    let propagation = match (asked, given.orphan_dependents) {
        (Some(asked), Some(_)) => {
            errors.invalid(&policy, asked, "orphanDependents and deletionPropagation cannot be both set");
            None
        }
        (None, None) => None,
        (None, Some(true)) => Some(Propagation::Orphan),
        (None, Some(false)) | (Some("Background"), None) => Some(Propagation::Background),
        (Some("Foreground"), None) => Some(Propagation::Foreground),
        (Some("Orphan"), None) => Some(Propagation::Orphan),
        (Some(other), None) => {
            errors.not_supported(&policy, other, &["Foreground", "Background", "Orphan"]);
            None
        }
    };
    if !errors.is_empty() {
        return Err(Status::invalid(GroupKind { group: "meta.k8s.io", kind: "DeleteOptions" }, "", &errors));
    }
    let preconditions = given.preconditions.unwrap_or_default();
    Ok(DeleteOptions {
        grace_period_seconds: given.grace_period_seconds,
        propagation,
        keeps_earlier_policy: false,
        uid: preconditions.uid,
        resource_version: preconditions.resource_version,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(raw: &str) -> Result<DeleteOptions, Status> {
        from_query(&Query::parse(Some(raw))).and_then(validated)
    }

    #[test]
    fn options_come_from_the_query_when_there_is_no_body() {
        let read = options("gracePeriodSeconds=0&propagationPolicy=Foreground").expect("valid");
        assert_eq!(read.grace_period_seconds, Some(0));
        assert_eq!(read.propagation, Some(Propagation::Foreground));
        assert_eq!(options("orphanDependents=true").expect("valid").propagation, Some(Propagation::Orphan));
        assert_eq!(options("").expect("valid"), DeleteOptions::default());
    }

    #[test]
    fn unknown_and_contradicting_policies_are_refused() {
        for (raw, code) in [
            ("propagationPolicy=Later", 422),
            ("propagationPolicy=Orphan&orphanDependents=true", 422),
            ("gracePeriodSeconds=soon", 400),
        ] {
            assert_eq!(options(raw).expect_err(raw).code, code, "{raw}");
        }
    }
}
