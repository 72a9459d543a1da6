//! Mirrors the Endpoints of Services without a selector to EndpointSlices, which are all that proxies read.
//!
//! See "EndpointSlice mirroring" in the Kubernetes documentation.

use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, SERVICE_NAME, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::endpoint_slice::controller::write;
use crate::endpoint_slice::desired::Family;
use crate::endpoint_slice::{Action, MANAGED_BY};

/// Our value of [`MANAGED_BY`], the same as in Kubernetes.
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Label of Endpoints whose author also manages the slices.
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The API's limit for one slice.
const ENDPOINTS_PER_SLICE: usize = 1000;

/// Maintains the mirrored slices. Its keys are Services.
#[derive(Debug)]
pub(crate) struct EndpointMirror;

impl Controller for EndpointMirror {
    const NAME: &'static str = "endpoint-slice-mirroring-controller";
    type Plan = Vec<Action>;

    fn wakes(&mut self, change: &Change, _view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Service(delta) => wake(delta.key.clone()),
            Change::Endpoints(delta) => wake(delta.key.clone()),
            Change::EndpointSlice(delta) => {
                let ours = delta.both().filter(|slice| is_ours(slice));
                let services = ours.filter_map(|slice| helpers::label(&slice.metadata, SERVICE_NAME));
                services.for_each(|service| wake(ObjectKey::new(delta.key.namespace(), service)));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Vec<Action>> {
        let both = view.services.get(key).zip(view.endpoints.get(key));
        let wanted = both.map(|(service, endpoints)| wanted(service, endpoints)).unwrap_or_default();
        let place = key.to_string();
        let stored = view.endpoint_slices.by_index(&place).filter(|slice| is_ours(slice)).cloned();
        let actions = plan(wanted, stored.collect());
        Planned { plan: (!actions.is_empty()).then_some(actions), again_after: None }
    }

    async fn apply(context: Context, actions: Vec<Action>) -> Result<(), Status> {
        write(&context, actions).await
    }
}

fn is_ours(slice: &EndpointSlice) -> bool {
    helpers::label(&slice.metadata, MANAGED_BY) == Some(MANAGER)
}

/// The writes that turn the `stored` slices into the `wanted` ones. Creates and updates come before deletions.
fn plan(mut wanted: Vec<EndpointSlice>, mut stored: Vec<Arc<EndpointSlice>>) -> Vec<Action> {
    stored.retain(|slice| !helpers::is_terminating(&slice.metadata));
    let mut take = |fits: &dyn Fn(&EndpointSlice) -> bool| {
        Some(stored.remove(stored.iter().position(|slice| fits(slice))?))
    };
    wanted.retain(|wanted| take(&|slice| filled(slice, wanted) == *slice).is_none());
    let writes =
        wanted.into_iter().map(|wanted| match take(&|slice| slice.address_type == wanted.address_type) {
            Some(slice) => Action::Update { slice: Box::new(filled(&slice, &wanted)) },
            None => Action::Create { slice: Box::new(wanted) },
        });
    let mut actions: Vec<Action> = writes.collect();
    actions.extend(stored.into_iter().map(|slice| Action::Delete { slice }));
    actions
}

/// The stored slice with the contents, labels and owners of the desired one.
fn filled(stored: &EndpointSlice, wanted: &EndpointSlice) -> EndpointSlice {
    let ObjectMeta { labels, owner_references, .. } = wanted.metadata.clone();
    EndpointSlice {
        metadata: ObjectMeta { labels, owner_references, ..stored.metadata.clone() },
        ..wanted.clone()
    }
}

/// One slice per subset and address family; none if the Service's slices are managed elsewhere.
fn wanted(service: &Service, endpoints: &Endpoints) -> Vec<EndpointSlice> {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let meta = &endpoints.metadata;
    let is_skipped = helpers::label(meta, SKIP_MIRROR) == Some("true") || helpers::is_terminating(meta);
    if is_skipped || selector.is_some_and(|pairs| !pairs.is_empty()) {
        return Vec::new();
    }
    let mut labels = meta.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), helpers::name(meta).to_owned());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-", helpers::name(meta))),
        namespace: meta.namespace.clone(),
        labels: Some(labels),
        owner_references: Some(vec![helpers::controller_reference("v1", "Endpoints", meta)]),
        ..ObjectMeta::default()
    };
    let mut slices = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        for family in [Family::IPv4, Family::IPv6] {
            slices.extend(of_family(subset, family).chunks(ENDPOINTS_PER_SLICE).map(|some| EndpointSlice {
                metadata: metadata.clone(),
                address_type: family.name().to_owned(),
                endpoints: Some(some.to_vec()),
                ports: Some(ports(subset)),
            }));
        }
    }
    slices
}

fn of_family(subset: &EndpointSubset, family: Family) -> Vec<Endpoint> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    let all = ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address, false)));
    let endpoint = |(address, is_ready): (&EndpointAddress, bool)| Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(is_ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    };
    all.filter(|(address, _)| Family::of(&address.ip) == family).map(endpoint).collect()
}

fn ports(subset: &EndpointSubset) -> Vec<EndpointPort> {
    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: port.protocol.clone(),
        app_protocol: port.app_protocol.clone(),
    });
    ports.collect()
}
