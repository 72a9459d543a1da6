//! The EndpointSlice controller: maps changes to keys, reads the cache and applies plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::{Change, Delta, ObjectKey, SERVICE_NAME, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::apps::scale_to_zero::{WAKE_LABEL, settings};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::{Action, MANAGED_BY, MANAGER, Observed, is_managed, plan};
use crate::pods::PodControl;

/// Label of a node with its zone.
const ZONE: &str = "topology.kubernetes.io/zone";

/// Reconciles the EndpointSlices of Services.
#[derive(Debug, Default)]
pub(crate) struct EndpointSliceController;

impl Controller for EndpointSliceController {
    const NAME: &'static str = "endpoint-slice-controller";
    type Plan = (Arc<Service>, Vec<Action>);
    // A hundred pods that become ready together cause one or two writes, and the first is barely delayed.
    const REST: Duration = Duration::from_millis(10);

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::EndpointSlice(delta) => delta.both().for_each(|slice| wake_service(slice, wake)),
            Change::Deployment(delta) => {
                let facts = [&delta.old, &delta.new].map(|own| {
                    let own = own.as_ref()?;
                    Some((settings(&own.metadata)?, &own.spec.as_ref()?.template.metadata))
                });
                if facts[0] != facts[1] {
                    let services = delta.both().flat_map(|own| view.services.selecting_template(own));
                    services.for_each(|service| wake(ObjectKey::of(&service.metadata)));
                }
            }
            change => wake_services(change, view, wake),
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Self::Plan> {
        let Some(service) = view.services.get(key).filter(|service| is_managed(service)) else {
            return Planned::nothing();
        };
        let pods = pods_of(service, view);
        let zones = zones_of(&pods, view);
        let place = key.to_string();
        let slices = view.endpoint_slices.by_index(&place).filter(|slice| is_ours(slice)).cloned().collect();
        let actions = plan(&with_wake_label(service, view), &Observed { pods, zones, slices });
        Planned { plan: (!actions.is_empty()).then(|| (Arc::clone(service), actions)), again_after: None }
    }

    async fn apply(context: Context, (service, actions): Self::Plan) -> Result<(), Status> {
        write(&context, actions).await.inspect_err(|status| {
            // A concurrent change to a slice needs no Event: the next plan handles it.
            if !outcome::is_conflict(status) && !outcome::is_gone(status) {
                let key = ObjectKey::of(&service.metadata);
                let message = format!("Error updating Endpoint Slices for Service {key}: {status}");
                let control = PodControl::of(&context, Self::NAME, &*service);
                control.record_event(Level::Warning, "FailedToUpdateEndpointSlices", message);
            }
        })
    }
}

/// Slices inherit their Service's labels. This adds the label that makes nodes hold requests while there is no pod.
fn with_wake_label(service: &Arc<Service>, view: &View) -> Arc<Service> {
    let all = view.deployments.scaling_to_zero_behind(service).filter_map(|own| settings(&own.metadata));
    let mut service = Arc::clone(service);
    if let Some(timeout) = all.map(|settings| settings.wake_timeout).max() {
        let labels = Arc::make_mut(&mut service).metadata.labels.get_or_insert_default();
        labels.insert(WAKE_LABEL.to_owned(), timeout.as_secs().to_string());
    }
    service
}

/// Applies the actions, stopping at the first failure.
pub(crate) async fn write(context: &Context, actions: Vec<Action>) -> Result<(), Status> {
    for action in actions {
        match action {
            Action::Create { slice } => match context.objects.create(*slice).await {
                Err(status) if outcome::is_namespace_going(&status) => {}
                created => drop(created?),
            },
            Action::Update { slice } => drop(context.objects.update(&*slice).await?),
            Action::Delete { slice } => {
                let meta = &slice.metadata;
                let options = DeleteOptions { uid: meta.uid.clone(), ..DeleteOptions::default() };
                let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
                outcome::settled(context.objects.delete::<EndpointSlice>(namespace, name, &options).await)?;
            }
        }
    }
    Ok(())
}

fn is_ours(slice: &EndpointSlice) -> bool {
    helpers::label(&slice.metadata, MANAGED_BY) == Some(MANAGER)
}

fn wake_service(slice: &EndpointSlice, wake: &mut dyn FnMut(ObjectKey)) {
    if let Some(service) = helpers::label(&slice.metadata, SERVICE_NAME).filter(|_| is_ours(slice)) {
        wake(ObjectKey::new(helpers::namespace(&slice.metadata), service));
    }
}

/// Wakes the Services whose endpoints may differ after a change of a Service, a pod or a node.
pub(crate) fn wake_services(change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
    match change {
        Change::Service(delta) => wake(delta.key.clone()),
        Change::Pod(delta) if matters(delta) => {
            let services: BTreeSet<_> = delta.both().flat_map(|pod| view.services.selecting(pod)).collect();
            services.into_iter().cloned().for_each(wake);
        }
        Change::Node(delta) => {
            let zone = |node: &Option<Arc<_>>| {
                node.as_ref().and_then(|node: &Arc<k8s_openapi::api::core::v1::Node>| {
                    helpers::label(&node.metadata, ZONE).map(str::to_owned)
                })
            };
            if zone(&delta.old) != zone(&delta.new) {
                view.services.iter().for_each(|(key, _)| wake(key.clone()));
            }
        }
        _ => {}
    }
}

/// True when a pod field that appears in endpoints has changed.
fn matters(delta: &Delta<Pod>) -> bool {
    let (Some(old), Some(new)) = (&delta.old, &delta.new) else { return true };
    let addresses =
        |pod: &Pod| pod.status.as_ref().map(|status| (status.pod_ip.clone(), status.pod_ips.clone()));
    old.metadata.uid != new.metadata.uid
        || old.metadata.labels != new.metadata.labels
        || helpers::is_terminating(&old.metadata) != helpers::is_terminating(&new.metadata)
        || helpers::is_finished(old) != helpers::is_finished(new)
        || helpers::is_ready(old) != helpers::is_ready(new)
        || helpers::node_name(old) != helpers::node_name(new)
        || addresses(old) != addresses(new)
}

/// The pods that the Service's selector matches.
pub(crate) fn pods_of(service: &Service, view: &View) -> Vec<Arc<Pod>> {
    view.pods.behind(service).cloned().collect()
}

/// The zones of the nodes that the pods run on, by node name.
pub(crate) fn zones_of(pods: &[Arc<Pod>], view: &View) -> BTreeMap<String, String> {
    let mut zones = BTreeMap::new();
    for name in pods.iter().filter_map(|pod| helpers::node_name(pod)) {
        let node = view.nodes.get(&ObjectKey::new("", name));
        if let Some(zone) = node.and_then(|node| helpers::label(&node.metadata, ZONE)) {
            zones.insert(name.to_owned(), zone.to_owned());
        }
    }
    zones
}
