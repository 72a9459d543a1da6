//! The `scale` subresource, for any kind that has one.

use http::StatusCode;
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::resource::{Object, Target};
use isopod_spec::schema;
use isopod_spec::status::{GroupKind, Status};
use isopod_storage::objects::Change;
use isopod_storage::stored::corrupt;
use k8s_openapi::api::autoscaling::v1::Scale;

use super::call::{Call, FieldValidation};
use super::patch::{self, Patch};
use super::reply::Reply;
use super::{Api, ObjectRef, apply, body, options};

const SCALE: GroupKind<'static> = GroupKind { group: "autoscaling", kind: "Scale" };

/// Responds with an object's scale.
pub(crate) async fn get(api: &Api, on: &ObjectRef<'_>, call: &Call) -> Result<Reply, Status> {
    let snapshot = api.state(options::get(&call.query)?).await?;
    let entry = snapshot.get(&on.kind.key(on.namespace, on.name));
    let entry = entry.ok_or_else(|| Status::not_found(&**on.kind, on.name))?;
    let entry = api.objects.convert_entry(on.kind, entry).await?;
    let object = on.kind.decode_stored(&entry.value, entry.modified.0).map_err(|error| corrupt(&error))?;
    reply(object.as_ref())
}

/// Sets the number of replicas to that of the body.
pub(crate) async fn update(api: &Api, on: &ObjectRef<'_>, call: &mut Call) -> Result<Reply, Status> {
    let scale: Option<Scale> = body::other(call).await?;
    let scale = scale.ok_or_else(|| Status::bad_request("the body must be a Scale"))?;
    write(api, on, call, |_| Ok(scale.clone())).await
}

/// Sets the number of replicas to that of the patched scale.
pub(crate) async fn patch(api: &Api, on: &ObjectRef<'_>, call: &mut Call) -> Result<Reply, Status> {
    if patch::is_apply(call) {
        return apply::scale(api, on, call).await;
    }
    let validation = call.field_validation()?;
    let patch = patch::read(call).await?;
    let (twice, mut unknown) = (patch.check(validation)?, Vec::new());
    let reply = write(api, on, call, |current| {
        let (scale, found) = patched(&patch, current, validation)?;
        unknown = found;
        Ok(scale)
    })
    .await?;
    Ok(reply.warn(twice).warn(unknown))
}

/// The patched scale, and warnings about its fields.
fn patched(
    patch: &Patch,
    current: Scale,
    validation: FieldValidation,
) -> Result<(Scale, Vec<String>), Status> {
    let current = serde_json::to_string(&current).map_err(|error| corrupt(&error))?;
    let patched = patch.apply(schema::message("autoscaling", "v1", "Scale"), &current)?;
    let warnings = body::check_other::<Scale>(patched.as_bytes(), validation)?;
    let scale = serde_json::from_str(&patched).map_err(|error| Status::bad_request(error.to_string()))?;
    Ok((scale, warnings))
}

async fn write(
    api: &Api,
    on: &ObjectRef<'_>,
    call: &Call,
    mut wanted: impl FnMut(Scale) -> Result<Scale, Status> + Send,
) -> Result<Reply, Status> {
    let commit = call.commit()?;
    let change =
        Change { kind: on.kind, namespace: on.namespace, name: on.name, target: Target::Scale, commit };
    let written = api
        .writer(call)?
        .update_object(&change, |current| {
            let mut object = current.object.boxed_clone();
            let scale = wanted(scale_of(current.object)?)?;
            let version = scale.metadata.resource_version.filter(|version| !version.is_empty());
            if version.is_some() && version != object.meta().resource_version {
                return Err(Status::modified(&**on.kind, on.name));
            }
            let stored = object.meta().uid.as_deref().unwrap_or_default();
            if let Some(uid) = scale.metadata.uid.filter(|uid| !uid.is_empty() && uid != stored) {
                return Err(Status::precondition_failed(&**on.kind, on.name, "UID", &uid, stored));
            }
            let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or(0);
            check_replicas(on.name, i64::from(replicas))?;
            object.set_replicas(replicas);
            Ok(object)
        })
        .await?;
    reply(written.object.as_ref())
}

/// Rejects a negative replica count.
pub(crate) fn check_replicas(name: &str, replicas: i64) -> Result<(), Status> {
    if replicas >= 0 {
        return Ok(());
    }
    let mut errors = FieldErrors::new();
    let path = Path::new("spec");
    errors.invalid(&path.child("replicas"), replicas, "must be greater than or equal to 0");
    Err(Status::invalid(SCALE, name, &errors))
}

fn scale_of(object: &dyn Object) -> Result<Scale, Status> {
    object.scale().ok_or_else(Status::no_such_resource)
}

fn reply(object: &dyn Object) -> Result<Reply, Status> {
    let scale = scale_of(object)?;
    Ok(Reply::json(StatusCode::OK, serde_json::to_vec(&scale).map_err(|error| corrupt(&error))?))
}
