//! The DaemonSet controller: maps changes to keys, reads the cache and applies plans.

use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers::{self, StringMap};
use isopod_spec::selector::Selector;
use isopod_spec::status::Status;
use jiff::Timestamp;
use k8s_openapi::Resource as _;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};

use super::{Action, Observed, Plan, plan};
use crate::pods::PodControl;
use crate::revisions;

/// Reconciles the pods of DaemonSets.
#[derive(Debug, Default)]
pub(crate) struct DaemonSetController;

/// A plan, and the DaemonSet it was made for.
#[derive(Debug)]
pub(crate) struct Task {
    set: Arc<DaemonSet>,
    plan: Plan,
}

impl Controller for DaemonSetController {
    const NAME: &'static str = "daemonset-controller";
    type Plan = Task;

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::DaemonSet(delta) => wake(delta.key.clone()),
            Change::Pod(delta) => delta.both().for_each(|pod| wake_owners(pod, view, wake)),
            Change::ControllerRevision(delta) => {
                let owner = delta.latest().and_then(|own| helpers::controller_of(&own.metadata));
                let owner = owner.filter(|owner| owner.kind == DaemonSet::KIND);
                owner.into_iter().for_each(|owner| wake(ObjectKey::new(delta.key.namespace(), &owner.name)));
            }
            Change::Node(delta) if traits(delta.old.as_deref()) != traits(delta.new.as_deref()) => {
                view.daemon_sets.iter().for_each(|(key, _)| wake(key.clone()));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Task> {
        let Some(set) = view.daemon_sets.get(key) else { return Planned::nothing() };
        let uid = helpers::uid(&set.metadata);
        let pods = view.pods.controlled_by(uid).chain(view.pods.orphans(key.namespace()));
        let revisions = view.controller_revisions.controlled_by(uid);
        let revisions = revisions.chain(view.controller_revisions.orphans(key.namespace()));
        let observed = Observed {
            pods: pods.cloned().collect(),
            revisions: revisions.cloned().collect(),
            nodes: view.nodes.iter().map(|(_, node)| node.clone()).collect(),
        };
        let plan = plan(set, observed, now);
        let again_after = plan.again_after;
        let is_met = plan.actions.is_empty() && plan.status.is_none();
        let plan = (!is_met).then(|| Task { set: set.clone(), plan });
        Planned { plan, again_after }
    }

    async fn apply(context: Context, Task { set, plan }: Task) -> Result<(), Status> {
        let done = execute(&context, &set, plan.actions).await;
        if let Some(status) = if done.is_ok() { plan.status } else { plan.if_failed } {
            let set = DaemonSet { status: Some(status), ..(*set).clone() };
            context.objects.update_status(&set).await?;
        }
        done
    }
}

async fn execute(context: &Context, set: &DaemonSet, actions: Vec<Action>) -> Result<(), Status> {
    let control = PodControl::of(context, DaemonSetController::NAME, set);
    for action in actions {
        match action {
            Action::Adopt { pod } => control.adopt(&*pod).await?,
            Action::Release { pod } => control.release(&*pod).await?,
            Action::Revise(change) => revisions::apply(context, &control, change).await?,
            Action::Create { pods } => control.create(pods).await?,
            Action::Delete { pods } => control.delete(&pods).await?,
        }
    }
    Ok(())
}

/// The node fields that affect DaemonSets. They change rarely, unlike the node's status.
fn traits(node: Option<&Node>) -> Option<(Option<&StringMap>, Option<&Vec<Taint>>)> {
    node.map(|node| (node.metadata.labels.as_ref(), node.spec.as_ref().and_then(|spec| spec.taints.as_ref())))
}

fn wake_owners(pod: &Pod, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    let namespace = helpers::namespace(&pod.metadata);
    match helpers::controller_of(&pod.metadata) {
        Some(owner) if owner.kind == DaemonSet::KIND => wake(ObjectKey::new(namespace, &owner.name)),
        Some(_) => {}
        None => {
            let sets = view.daemon_sets.in_namespace(namespace);
            let matching = sets.filter(|set| {
                let selector = set.spec.as_ref().map(|spec| &spec.selector);
                Selector::of(selector).matches(pod.metadata.labels.as_ref())
            });
            matching.for_each(|set| wake(ObjectKey::of(&set.metadata)));
        }
    }
}
