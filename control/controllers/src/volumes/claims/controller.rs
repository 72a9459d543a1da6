//! The PersistentVolumeClaim controller: maps changes to keys, reads the cache and applies plans.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_reconcile::volumes::{
    Holder, SELECTED_NODE, claim_ref, claims_of, class_of, class_of_volume, holder, volume_name,
};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::{Action, Observed, User, plan};
use crate::pods::PodControl;

/// Binds claims to volumes.
#[derive(Debug, Default)]
pub(crate) struct ClaimController {
    /// The pods that use each claim, including finished ones.
    users: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
}

/// A claim and its actions.
#[derive(Debug)]
pub(crate) struct Task {
    claim: Arc<PersistentVolumeClaim>,
    actions: Vec<Action>,
}

impl Controller for ClaimController {
    const NAME: &'static str = "persistentvolume-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::PersistentVolumeClaim(delta) => wake(delta.key.clone()),
            Change::PersistentVolume(delta) => {
                for reference in delta.both().filter_map(|volume| claim_ref(volume)) {
                    let text = |text: &Option<String>| text.clone().unwrap_or_default();
                    wake(ObjectKey::new(&text(&reference.namespace), &text(&reference.name)));
                }
                let free = delta.new.as_ref().filter(|volume| claim_ref(volume).is_none());
                free.into_iter().for_each(|volume| wake_waiting(class_of_volume(volume), view, wake));
            }
            Change::StorageClass(delta) => wake_waiting(delta.key.name(), view, wake),
            Change::Pod(delta) => {
                let claims = |pod: &Pod| -> Vec<ObjectKey> {
                    claims_of(pod).map(|claim| ObjectKey::new(delta.key.namespace(), &claim)).collect()
                };
                for claim in delta.old.iter().flat_map(|pod| claims(pod)) {
                    self.forget_user(&claim, &delta.key);
                    wake(claim);
                }
                for claim in delta.new.iter().flat_map(|pod| claims(pod)) {
                    self.users.entry(claim.clone()).or_default().insert(delta.key.clone());
                    wake(claim);
                }
            }
            Change::Node(delta) if delta.new.is_none() => {
                for (key, claim) in view.persistent_volume_claims.iter() {
                    if helpers::annotation(&claim.metadata, SELECTED_NODE) == Some(delta.key.name()) {
                        wake(key.clone());
                    }
                }
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Task> {
        let Some(claim) = view.persistent_volume_claims.get(key) else { return Planned::nothing() };
        let actions = plan(claim, &self.look(claim, view));
        let plan = (!actions.is_empty()).then(|| Task { claim: claim.clone(), actions });
        Planned { plan, again_after: None }
    }

    async fn apply(context: Context, Task { claim, actions }: Task) -> Result<(), Status> {
        let control = PodControl::of(&context, Self::NAME, &*claim);
        for action in actions {
            match action {
                Action::PutVolume(volume) => drop(context.objects.update(&*volume).await?),
                Action::CreateVolume(volume) => match context.objects.create(*volume).await {
                    Err(status) if outcome::is_taken(&status) => {}
                    created => drop(created?),
                },
                Action::PutClaim(claim) => drop(context.objects.update(&*claim).await?),
                Action::PutStatus(claim) => drop(context.objects.update_status(&*claim).await?),
                Action::RecordEvent(level, reason, message) => control.record_event(level, reason, message),
            }
        }
        Ok(())
    }
}

fn wake_waiting(class: &str, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let waiting = view.persistent_volume_claims.by_index(class);
    waiting.for_each(|claim| wake(ObjectKey::of(&claim.metadata)));
}

impl ClaimController {
    fn forget_user(&mut self, claim: &ObjectKey, pod: &ObjectKey) {
        let Some(users) = self.users.get_mut(claim) else { return };
        users.remove(pod);
        if users.is_empty() {
            self.users.remove(claim);
        }
    }

    fn look(&self, claim: &PersistentVolumeClaim, view: &View) -> Observed {
        let users = self.users.get(&ObjectKey::of(&claim.metadata)).into_iter().flatten();
        let users = users.filter_map(|pod| view.pods.get(pod)).filter(|pod| !helpers::is_finished(pod));
        let users = users.map(|pod| User {
            name: helpers::name(&pod.metadata).to_owned(),
            has_node: helpers::node_name(pod).is_some(),
        });
        let (volumes, named) = (&view.persistent_volumes, volume_name(claim));
        let of_class = match named {
            Some(_) => Vec::new(),
            None => {
                let matters = |volume: &&Arc<PersistentVolume>| match holder(volume, claim) {
                    Holder::This | Holder::ByName => true,
                    Holder::Nobody => class_of_volume(volume) == class_of(claim),
                    Holder::Other => false,
                };
                volumes.iter().map(|(_, volume)| volume).filter(matters).cloned().collect()
            }
        };
        let selected = helpers::annotation(&claim.metadata, SELECTED_NODE);
        Observed {
            named: named.and_then(|name| volumes.get(&ObjectKey::new("", name))).cloned(),
            of_class,
            class: view.storage_classes.get(&ObjectKey::new("", class_of(claim))).cloned(),
            node: selected.and_then(|node| view.nodes.get(&ObjectKey::new("", node))).cloned(),
            user: users.min_by_key(|user| user.has_node != helpers::is_terminating(&claim.metadata)),
        }
    }
}
