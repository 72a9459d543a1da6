//! The PersistentVolume controller: maps changes to keys, reads the cache and applies plans.

use std::sync::Arc;

use http::StatusCode;
use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_reconcile::volumes::{claim_ref, volume_name};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::{Action, Observed, plan};
use crate::pods::PodControl;
use crate::volumes::node_of;

/// Maintains the phases of volumes, and deletes released ones.
#[derive(Debug, Default)]
pub(crate) struct VolumeController;

/// A volume and its actions.
#[derive(Debug)]
pub(crate) struct Task {
    volume: Arc<PersistentVolume>,
    actions: Vec<Action>,
}

impl Controller for VolumeController {
    const NAME: &'static str = "persistentvolume-reclaimer";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::PersistentVolume(delta) => wake(delta.key.clone()),
            Change::PersistentVolumeClaim(delta) => {
                let named = delta.both().filter_map(|claim| volume_name(claim));
                named.for_each(|name| wake(ObjectKey::new("", name)));
                // A volume may be reserved for a claim that does not name it yet.
                let class = delta.latest().map(|claim| isopod_reconcile::volumes::class_of(claim));
                for volume in class.into_iter().flat_map(|class| view.persistent_volumes.by_index(class)) {
                    let reference = claim_ref(volume);
                    if reference.is_some_and(|own| own.name.as_deref() == Some(delta.key.name()))
                        && delta.new.is_none()
                    {
                        wake(ObjectKey::of(&volume.metadata));
                    }
                }
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Task> {
        let Some(volume) = view.persistent_volumes.get(key) else { return Planned::nothing() };
        let claim = claim_ref(volume).and_then(|reference| {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let key = ObjectKey::new(&text(&reference.namespace), &text(&reference.name));
            view.persistent_volume_claims.get(&key).cloned()
        });
        let node = node_of(volume).and_then(|node| view.nodes.get(&ObjectKey::new("", node))).cloned();
        let actions = plan(volume, &Observed { claim, node });
        let plan = (!actions.is_empty()).then(|| Task { volume: volume.clone(), actions });
        Planned { plan, again_after: None }
    }

    async fn apply(context: Context, Task { volume, actions }: Task) -> Result<(), Status> {
        let control = PodControl::of(&context, "persistentvolume-controller", &*volume);
        for action in actions {
            match action {
                Action::PutStatus(volume) => drop(context.objects.update_status(&*volume).await?),
                Action::Put(volume) => drop(context.objects.update(&*volume).await?),
                Action::RecordEvent(reason, message) => control.record_event(Level::Warning, reason, message),
                Action::RemoveDirectory(node) => {
                    let removed = remove_directory(&context, &volume, node.as_deref()).await;
                    if let Err(why) = removed {
                        control.record_event(Level::Warning, "VolumeFailedDelete", why.clone());
                        return Err(Status::unavailable(why));
                    }
                }
                Action::Delete => {
                    let meta = &volume.metadata;
                    let options = DeleteOptions { uid: meta.uid.clone(), ..DeleteOptions::default() };
                    let name = helpers::name(meta);
                    let deleted = context.objects.delete::<PersistentVolume>("", name, &options).await;
                    outcome::settled(deleted)?;
                }
            }
        }
        Ok(())
    }
}

/// Requests that the node remove the directory. Does nothing if the node has left the cluster.
async fn remove_directory(
    context: &Context,
    volume: &PersistentVolume,
    node: Option<&Node>,
) -> Result<(), String> {
    let Some(node) = node else { return Ok(()) };
    let path = format!("/volumes/{}", helpers::name(&volume.metadata));
    match context.nodes.delete(node, &path).await {
        Ok(StatusCode::OK | StatusCode::NOT_FOUND) => Ok(()),
        Ok(code) => Err(format!("node {} responded with {code}", helpers::name(&node.metadata))),
        Err(error) => Err(error.to_string()),
    }
}
