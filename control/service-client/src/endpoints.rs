//! Resolves a Service's port to its ready endpoints.

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::registry;
use isopod_storage::stored::{label_term, try_decode};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

use crate::connector::{DIRECT, POD};

const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// A port of a Service.
#[derive(Debug, Clone)]
pub struct ServicePort {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// The number of the port in the Service's spec.
    pub port: i32,
}

/// Why a Service has no endpoint.
#[derive(Debug)]
pub struct Unresolved {
    /// The reason of an APIService's condition.
    pub reason: &'static str,
    /// A message that names the Service.
    pub message: String,
}

impl ServicePort {
    /// The ready endpoints, at least one, as origins that the connector understands.
    pub fn resolve(&self, snapshot: &Snapshot) -> Result<Vec<String>, Unresolved> {
        let ServicePort { namespace, name, port } = self;
        let stored = snapshot.get(&registry::kind_of::<Service>().key(namespace, name));
        let Some(spec) = stored.and_then(|entry| try_decode::<Service>(entry).ok()?.spec) else {
            let message = format!("service {name:?} not found in namespace {namespace:?}");
            return Err(Unresolved { reason: "ServiceNotFound", message });
        };
        if let Some(host) = spec.external_name.filter(|_| spec.type_.as_deref() == Some("ExternalName")) {
            return Ok(vec![format!("{DIRECT}://{host}:{port}")]);
        }
        let Some(declared) = spec.ports.iter().flatten().find(|declared| declared.port == *port) else {
            let message =
                format!("no service port {port} found for service {name:?} in namespace {namespace:?}");
            return Err(Unresolved { reason: "ServicePortError", message });
        };
        let port_name = declared.name.as_deref().unwrap_or_default();
        let range = KeyRange::prefix(registry::kind_of::<EndpointSlice>().prefix(Some(namespace)));
        let mut origins = Vec::new();
        for (_, entry) in snapshot.range_of(label_term(SERVICE_LABEL, name), &range) {
            let Ok(slice) = try_decode::<EndpointSlice>(entry) else { continue };
            let target =
                slice.ports.iter().flatten().find(|own| own.name.as_deref().unwrap_or_default() == port_name);
            if let Some(target) = target.and_then(|own| own.port) {
                origins
                    .extend(slice.endpoints.iter().flatten().filter_map(|endpoint| origin(endpoint, target)));
            }
        }
        if origins.is_empty() {
            let message = format!("no endpoints available for service {name:?} in namespace {namespace:?}");
            return Err(Unresolved { reason: "MissingEndpoints", message });
        }
        Ok(origins)
    }
}

/// A pod is named with its uid, so that a pooled connection is never used for its successor.
fn origin(endpoint: &Endpoint, port: i32) -> Option<String> {
    if endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(false)) {
        return None;
    }
    let pod = endpoint.target_ref.as_ref().filter(|target| target.kind.as_deref() == Some("Pod"));
    let address = endpoint.addresses.first()?;
    Some(match pod.and_then(|pod| pod.uid.as_ref().zip(pod.name.as_ref())) {
        Some((uid, name)) => format!("{POD}://{uid}.{name}:{port}"),
        None if address.contains(':') => format!("{DIRECT}://[{address}]:{port}"),
        None => format!("{DIRECT}://{address}:{port}"),
    })
}
