//! Limits on the egress rules of pods: the addresses that a confined namespace must not reach, and a namespace's ceiling.
//!
//! Admission applies them to the text of a rule. Nodes apply them again to each address that a name resolves to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use isopod_spec::core::pod::annotations::{self, EGRESS};
use isopod_spec::core::pod::egress::{Egress, EgressRule, is_node_host};
use isopod_spec::field_error::{FieldErrors, Path};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::pod::{Violation, quoted, violation};

/// On a Namespace: the most that its pods' egress rules may allow, or `none`.
pub const CEILING: &str = "isopod.dev/egress-ceiling";

/// Cloud metadata services that are not link-local: Alibaba's, and those of AWS and Google over IPv6.
const METADATA_ADDRESSES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Whether the address leads to the sender's own machine or link, whichever machine that is.
pub fn is_node_local(addr: IpAddr) -> bool {
    let addr = addr.to_canonical();
    !Egress::allows_resolved(addr) || addr.is_multicast() || METADATA_ADDRESSES.contains(&addr)
}

/// Whether the Service is the API's, whose endpoints are members' addresses even if `default` is confined.
pub fn is_api_service(namespace: &str, name: &str) -> bool {
    (namespace, name) == ("default", "kubernetes")
}

/// Like [`is_node_local`], for a host name or textual address, without resolving it.
pub fn is_node_local_host(host: &str) -> bool {
    let host = host.to_ascii_lowercase();
    is_node_host(&host)
        || matches!(host.as_str(), "localhost" | "metadata.google.internal")
        || host.ends_with(".localhost")
        || host.parse().is_ok_and(is_node_local)
}

/// The pod's egress rules that name a node or a link-local address.
pub fn node_grants(pod: &ObjectMeta, is_node: &dyn Fn(&str) -> bool) -> Option<Violation> {
    let rules = rules_where(pod, |rule| is_node_local_host(&rule.host()) || is_node(&rule.host()))?;
    violation(
        "egress to the node or link-local addresses",
        format!("annotation {EGRESS} must not include {rules}"),
    )
}

fn rules_where(pod: &ObjectMeta, is_bad: impl Fn(&EgressRule) -> bool) -> Option<String> {
    let egress = annotations::egress(pod.annotations.as_ref()).ok()?;
    let bad = egress.rules().iter().filter(|rule| is_bad(rule)).map(ToString::to_string);
    Some(quoted(bad)).filter(|text| !text.is_empty())
}

/// Parses the value of [`CEILING`].
pub fn parse_ceiling(text: &str) -> Result<Egress, String> {
    match text.trim() {
        "" | "none" => Ok(Egress::default()),
        text => text.parse().map_err(|error| format!(r#"{error}; "none" allows nothing"#)),
    }
}

/// The namespace's ceiling, if it has one. An invalid one allows nothing.
pub fn ceiling(namespace: &ObjectMeta) -> Option<Egress> {
    Some(parse_ceiling(namespace.annotations.as_ref()?.get(CEILING)?).unwrap_or_default())
}

/// Checks the namespace's ceiling.
pub fn validate_ceiling(namespace: &ObjectMeta, errors: &mut FieldErrors) {
    if let Some(text) = namespace.annotations.as_ref().and_then(|all| all.get(CEILING))
        && let Err(detail) = parse_ceiling(text)
    {
        errors.invalid(&Path::new("metadata").child("annotations").key(CEILING), text, &detail);
    }
}

/// Why the pod's egress rules exceed the ceiling of its namespace, if they do.
pub fn beyond_ceiling(pod: &ObjectMeta, namespace: &ObjectMeta) -> Option<String> {
    let ceiling = ceiling(namespace)?;
    // Only a wider wildcard matches a wildcard's text, and only a rule for all ports matches port 0.
    let rules = rules_where(pod, |rule| !ceiling.allows(&rule.host(), rule.port().unwrap_or(0)))?;
    let allowed = if ceiling.is_empty() {
        "nothing".to_owned()
    } else {
        quoted(ceiling.rules().iter().map(ToString::to_string))
    };
    Some(format!(
        "annotation {EGRESS} must not include {rules}: the namespace's annotation {CEILING} allows {allowed}"
    ))
}
