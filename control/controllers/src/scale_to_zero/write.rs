//! Writes the replica count of a Deployment that scales to or from zero.
//!
//! The writes change no field's manager, so a later server-side apply of `spec.replicas` does not conflict.

use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::Context;
use isopod_spec::apps::scale_to_zero::{AFTER, SAVED_REPLICAS, replicas, saved_replicas};
use isopod_spec::resource::{Object, Target};
use isopod_spec::status::Status;
use isopod_spec::{helpers, registry};
use isopod_storage::objects::{Change, Commit};
use isopod_storage::outcome;
use k8s_openapi::api::apps::v1::Deployment;

/// The controller's name in logs and events.
pub(crate) const NAME: &str = "scale-to-zero-controller";

pub(super) fn event(
    context: &Context,
    deployment: &Deployment,
    level: Level,
    reason: &'static str,
    message: String,
) {
    context.recorder.record(Occurrence {
        component: NAME,
        about: reference(deployment),
        level,
        reason,
        message,
    });
}

/// Fails with a conflict if the spec or the annotations have changed since `seen`.
async fn scale(
    context: &Context,
    seen: &Deployment,
    edit: impl Fn(&mut dyn Object) + Sync,
) -> Result<(), Status> {
    let (kind, meta) = (registry::kind_of::<Deployment>(), &seen.metadata);
    let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
    let change = Change { kind, namespace, name, target: Target::Main, commit: Commit::Write };
    let written = context.objects.update_unmanaged(&change, |current| {
        let mut object = current.object.boxed_clone();
        if (&object.meta().uid, object.meta().generation) != (&meta.uid, meta.generation) {
            object.meta_mut().resource_version.clone_from(&meta.resource_version);
        }
        edit(object.as_mut());
        Ok(object)
    });
    written.await.map(drop)
}

pub(super) async fn sleep(context: &Context, deployment: &Deployment) -> Result<(), Status> {
    let saved = replicas(deployment);
    let edit = |object: &mut dyn Object| {
        object.set_replicas(0);
        object
            .meta_mut()
            .annotations
            .get_or_insert_default()
            .insert(SAVED_REPLICAS.to_owned(), saved.to_string());
    };
    scale(context, deployment, edit).await?;
    let after = helpers::annotation(&deployment.metadata, AFTER).unwrap_or_default();
    let message = format!("Scaled from {saved} to 0 after {after} without traffic");
    event(context, deployment, Level::Normal, "ScaledToZero", message);
    Ok(())
}

/// Does nothing if the Deployment has changed: nodes repeat their demand.
pub(super) async fn wake(context: &Context, deployment: &Deployment) -> Result<(), Status> {
    let count = saved_replicas(&deployment.metadata).unwrap_or(1);
    let edit = |object: &mut dyn Object| {
        object.set_replicas(count);
        object.meta_mut().annotations.get_or_insert_default().remove(SAVED_REPLICAS);
    };
    match scale(context, deployment, edit).await {
        Err(error) if outcome::is_conflict(&error) || outcome::is_gone(&error) => return Ok(()),
        written => written?,
    }
    event(
        context,
        deployment,
        Level::Normal,
        "ScaledFromZero",
        format!("Scaled from 0 to {count} for a request"),
    );
    Ok(())
}
