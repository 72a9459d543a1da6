//! Plans the EndpointSlices of Services with a selector.
//!
//! [`plan`] changes as few slices as possible, because every node's proxy processes each change.

pub(crate) mod controller;
pub(crate) mod desired;
mod pack;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// Label that names a slice's manager; slices of other managers are left alone.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Our value of [`MANAGED_BY`], the same as in Kubernetes.
pub(crate) const MANAGER: &str = "endpointslice-controller.k8s.io";
/// Label of the slices of a headless Service.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// The inputs to [`plan`] other than the Service.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The pods of the Service's namespace that its selector matches.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Zones of nodes, by node name.
    pub(crate) zones: BTreeMap<String, String>,
    /// The Service's slices that this controller manages.
    pub(crate) slices: Vec<Arc<EndpointSlice>>,
}

/// One write that reconciles the slices with the Service's pods.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Creates a slice, to be named by the server.
    Create { slice: Box<EndpointSlice> },
    /// Replaces a slice's labels, ports and endpoints.
    Update { slice: Box<EndpointSlice> },
    /// Deletes a slice that is no longer needed.
    Delete { slice: Arc<EndpointSlice> },
}

/// The slices that have to change so that they list exactly the Service's pods.
pub(crate) fn plan(service: &Service, observed: &Observed) -> Vec<Action> {
    if !is_managed(service) {
        return Vec::new();
    }
    let wanted = desired::groups(service, &observed.pods, &observed.zones);
    let mut actions = pack::pack(service, wanted, &observed.slices);
    // A terminating Service may be waiting for its slices to be deleted, so create none; existing ones stay up to date.
    actions.retain(|action| {
        !(helpers::is_terminating(&service.metadata) && matches!(action, Action::Create { .. }))
    });
    actions
}

/// True for a Service whose slices are derived from its selector. Without a selector, the user manages them.
pub(crate) fn is_managed(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    spec.type_.as_deref() != Some("ExternalName")
        && spec.selector.as_ref().is_some_and(|pairs| !pairs.is_empty())
}
