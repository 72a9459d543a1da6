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

/// Label with the program that keeps a slice; slices of others are left alone.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Our value of [`MANAGED_BY`]; clients know it from Kubernetes.
pub(crate) const MANAGER: &str = "endpointslice-controller.k8s.io";
/// Label of slices of a Service without cluster address.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// What a plan is made from, besides the Service.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The pods of the Service's namespace that its selector matches.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Zones of nodes, by node name.
    pub(crate) zones: BTreeMap<String, String>,
    /// The slices that this controller keeps for the Service.
    pub(crate) slices: Vec<Arc<EndpointSlice>>,
}

/// One write that brings the slices nearer to the Service's pods.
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
    if !is_kept(service) {
        return Vec::new();
    }
    let wanted = desired::groups(service, &observed.pods, &observed.zones);
    let mut actions = pack::pack(service, wanted, &observed.slices);
    // One that is being deleted may wait for its slices to go; those that it has stay true.
    actions.retain(|action| {
        !(helpers::is_terminating(&service.metadata) && matches!(action, Action::Create { .. }))
    });
    actions
}

/// True for a Service whose slices come from its selector. Without one, its user keeps the slices.
pub(crate) fn is_kept(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    spec.type_.as_deref() != Some("ExternalName")
        && spec.selector.as_ref().is_some_and(|pairs| !pairs.is_empty())
}
