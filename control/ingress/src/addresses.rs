//! The public addresses of ready nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use isopod_routes::annotations::{HTTP_LISTEN, HTTPS_LISTEN};
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::Node;

/// Maximum addresses in one status, as the Gateway API allows.
const ADDRESSES_MAX: usize = 16;

/// The ports at each address.
pub(crate) type Addresses = BTreeMap<IpAddr, BTreeSet<u16>>;

pub(crate) fn of_nodes<'a>(nodes: impl Iterator<Item = &'a Node>) -> Addresses {
    let mut addresses = Addresses::new();
    for listener in nodes.flat_map(listeners) {
        addresses.entry(listener.ip()).or_default().insert(listener.port());
    }
    addresses.into_iter().take(ADDRESSES_MAX).collect()
}

/// The public listeners of a node, if it is ready. One on all interfaces counts as on the node's address.
pub(crate) fn listeners(node: &Node) -> Vec<SocketAddr> {
    let Some(status) = &node.status else { return Vec::new() };
    if !status.conditions.iter().flatten().any(|own| own.type_ == "Ready" && own.status == "True") {
        return Vec::new();
    }
    let of_type = |kind: &str| {
        status.addresses.iter().flatten().find(|own| own.type_ == kind)?.address.parse::<IpAddr>().ok()
    };
    let listener = |key: &str| {
        let mut address: SocketAddr = helpers::annotation(&node.metadata, key)?.parse().ok()?;
        if address.ip().is_unspecified() {
            address.set_ip(of_type("ExternalIP").or_else(|| of_type("InternalIP"))?);
        }
        Some(address)
    };
    [HTTP_LISTEN, HTTPS_LISTEN].into_iter().filter_map(listener).collect()
}
