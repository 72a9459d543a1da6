//! Decides which Services use the nodes as their load balancer. Shared by the controller that assigns their addresses
//! and the nodes that open their ports.

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};

use super::{ServiceType, service_type};

/// The legacy, comma-separated form of `loadBalancerSourceRanges`.
const RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// How the nodes expose a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balancer {
    /// Not exposed: it is of another type, or names the class of another load balancer.
    NotOurs,
    /// Its ports are open to all clients.
    Open,
    /// Its ports are open to some clients only.
    Restricted,
}

/// Classifies a Service.
pub fn of(service: &Service) -> Balancer {
    let Some(spec) = &service.spec else { return Balancer::NotOurs };
    if service_type(spec) != ServiceType::LoadBalancer || spec.load_balancer_class.is_some() {
        return Balancer::NotOurs;
    }
    let mut ranges: Vec<&str> =
        spec.load_balancer_source_ranges.iter().flatten().map(String::as_str).collect();
    if ranges.is_empty() {
        let annotated = service.metadata.annotations.as_ref().and_then(|all| all.get(RANGES_ANNOTATION));
        ranges.extend(annotated.into_iter().flat_map(|text| text.split_terminator(',')));
    }
    let is_open = ranges.is_empty() || ranges.iter().any(|range| range.trim() == "0.0.0.0/0");
    if is_open && internal_annotation(service).is_none() { Balancer::Open } else { Balancer::Restricted }
}

/// The Service's annotation, if any, that requests an internal cloud load balancer.
#[doc(hidden)]
pub fn internal_annotation(service: &Service) -> Option<&str> {
    let mut annotations = service.metadata.annotations.iter().flatten();
    annotations.find(|(key, value)| asks_for_internal(key, value)).map(|(key, _)| key.as_str())
}

/// Whether an annotation requests an internal cloud load balancer.
#[doc(hidden)]
pub fn asks_for_internal(key: &str, value: &str) -> bool {
    let (key, value) = (key.to_ascii_lowercase(), value.to_ascii_lowercase());
    (key.contains("load-balancer") || key.contains("loadbalancer"))
        && (matches!(value.as_str(), "internal" | "intranet" | "private")
            || (key.contains("internal") && !matches!(value.as_str(), "" | "false")))
}

/// The load balancer addresses in the Service's status.
pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}
