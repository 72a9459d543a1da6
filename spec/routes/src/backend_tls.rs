//! Which Services a BackendTLSPolicy names. Nodes cannot use TLS to a backend, so routes must not use these Services.
//!
//! The kind is optional and its served version varies, so nodes do not watch it. The ingress controller lists the
//! Services in an annotation of their Namespace, which every [`crate::Router`] reads.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::claim::Problem;
use crate::object::{Id, Kind, items};

/// The name of the kind.
pub const KIND: &str = "BackendTLSPolicy";
/// The store key prefix of its objects; `NAMESPACE/NAME` follows.
pub const STORE_PREFIX: &str = "/registry/gateway.networking.k8s.io/backendtlspolicies/";
/// On a Namespace: names of Services, separated by commas, or `*` for all.
pub const ANNOTATION: &str = "isopod.dev/backend-tls-services";

/// With more Services than this, the annotation is `*`.
const SERVICES_MAX: usize = 1000;

/// The annotation's value for a namespace whose policies have these specs.
pub fn annotation(specs: &[Value]) -> Option<String> {
    // `targetRef` is the field of v1alpha2.
    let targets =
        specs.iter().flat_map(|spec| items(&spec["targetRefs"]).iter().chain(spec.get("targetRef")));
    let services =
        targets.filter(|target| target["kind"].as_str().is_none_or(|kind| kind == Kind::Service.name()));
    let is_name = |name: &&str| isopod_spec::meta::dns_1123_label_faults(name).is_empty();
    let names: BTreeSet<&str> =
        services.filter_map(|target| target["name"].as_str()).filter(is_name).collect();
    match names.len() {
        0 => None,
        1..=SERVICES_MAX => Some(Vec::from_iter(names).join(",")),
        _ => Some("*".to_owned()),
    }
}

/// Why a Service cannot be a backend, given the annotation of its Namespace.
pub(crate) fn problem(service: &Id, annotation: &str) -> Option<Problem> {
    annotation.split(',').any(|name| name == "*" || name == service.name()).then(|| {
        let message = format!(
            "{service} gets no requests: a {KIND} names it, and TLS to backends is not supported. To send plain HTTP, delete \
             the policy"
        );
        Problem::new("UnsupportedProtocol", message)
    })
}
