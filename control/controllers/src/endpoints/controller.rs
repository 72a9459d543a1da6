//! The Endpoints controller. It reacts to the same changes as the EndpointSlice controller.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::outcome;
use jiff::Timestamp;

use super::{Action, plan};
use crate::endpoint_slice::controller::{pods_of, wake_services};
use crate::endpoint_slice::{desired, is_managed};

/// Reconciles the Endpoints of Services.
#[derive(Debug, Default)]
pub(crate) struct EndpointsController;

impl Controller for EndpointsController {
    const NAME: &'static str = "endpoint-controller";
    type Plan = Action;
    // One object holds all addresses of a Service, and latency-sensitive clients read EndpointSlices.
    const REST: Duration = Duration::from_millis(200);

    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Endpoints(delta) => wake(delta.key.clone()),
            Change::Node(_) => {}
            change => wake_services(change, view, wake),
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Action> {
        let service = view.services.get(key).filter(|service| is_managed(service));
        let stored = view.endpoints.get(key);
        // A terminating Service may be waiting for its Endpoints to be deleted.
        let Some(service) =
            service.filter(|service| stored.is_some() || !helpers::is_terminating(&service.metadata))
        else {
            return Planned::nothing();
        };
        let groups = desired::groups(service, &pods_of(service, view), &BTreeMap::new());
        // Endpoints support one address family: the Service's first.
        let first = groups.first().map(|group| group.family);
        let groups: Vec<_> = groups.into_iter().filter(|group| Some(group.family) == first).collect();
        Planned { plan: plan(service, &groups, stored.map(|stored| &**stored)), again_after: None }
    }

    async fn apply(context: Context, action: Action) -> Result<(), Status> {
        match action {
            Action::Create(endpoints) => match context.objects.create(*endpoints).await {
                Err(status) if outcome::is_namespace_going(&status) => Ok(()),
                created => created.map(drop),
            },
            Action::Update(endpoints) => context.objects.update(&*endpoints).await.map(drop),
        }
    }
}
