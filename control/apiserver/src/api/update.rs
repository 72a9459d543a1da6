//! The update verb (PUT), for objects and subresources.

use isopod_spec::resource::Target;
use isopod_spec::status::{Reason, Status};
use isopod_storage::objects::{Change, Current};

use super::call::Call;
use super::create::{view, written_reply};
use super::reply::Reply;
use super::{Api, ObjectRef, apply, body};

/// Replaces the `target` part of an object with the body.
pub(crate) async fn update(
    api: &Api,
    on: &ObjectRef<'_>,
    target: Target,
    call: &mut Call,
) -> Result<Reply, Status> {
    let (commit, view) = (call.commit()?, view(on.kind, call)?);
    let decoded = body::object(call, on.kind).await?;
    let object = decoded.object;
    let change = Change { kind: on.kind, namespace: on.namespace, name: on.name, target, commit };
    let creates = on.kind.create_on_update && target == Target::Main;
    let make = |current: &Current<'_>| {
        api.caller(call).may_replace((on.kind, target), current.object, object.as_ref())?;
        Ok(object.clone())
    };
    let objects = api.writer(call)?;
    let written = match objects.update_object(&change, make).await {
        Err(status) if creates && status.reason == Reason::NotFound => {
            if object.name() != on.name {
                return Err(Status::bad_request(format!(
                    "the name of the object ({}) does not match the name on the URL ({})",
                    object.name(),
                    on.name
                )));
            }
            apply::may_create(api, on, call).await?;
            let mut object = object;
            let meta = object.meta_mut();
            meta.resource_version = None;
            if let Some(uid) = meta.uid.as_deref().filter(|uid| !uid.is_empty()) {
                return Err(Status::precondition_failed(&**on.kind, on.name, "UID", uid, ""));
            }
            api.caller(call).may_create(on.kind, on.namespace, object.as_mut())?;
            objects.create_object(on.kind, on.namespace, object, commit).await?
        }
        outcome => outcome?,
    };
    Ok(written_reply(api, &view, &written)?.warn(decoded.warnings))
}
