//! Preserves a Service's allocated addresses and ports across an update, unless its new type has none.
//!
//! Follows `pkg/registry/core/service` (patchAllocatedValues, dropTypeDependentFields, normalizeClusterIPs): a client
//! that sends its original manifest again does not lose the allocated values.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};

use super::{ServiceType, is_external, needs_health_check_port, service_type, wants_node_ports};

/// Copies the allocated values from `old` to `new`, and drops the fields that the new type does not have.
pub(super) fn carry_over(new: &mut ServiceSpec, old: &ServiceSpec) {
    sync_addresses(new, Some(old));
    let had_ip = service_type(old) != ServiceType::ExternalName;
    let has_ip = service_type(new) != ServiceType::ExternalName;
    if had_ip && has_ip {
        if is_empty(new.cluster_ip.as_ref()) {
            new.cluster_ip.clone_from(&old.cluster_ip);
        }
        if new.cluster_ips.as_ref().is_none_or(Vec::is_empty) && new.cluster_ip == old.cluster_ip {
            new.cluster_ips.clone_from(&old.cluster_ips);
        }
    } else if had_ip {
        drop_addresses(new, old);
    }
    let may_have_ports =
        |spec: &ServiceSpec| matches!(service_type(spec), ServiceType::NodePort | ServiceType::LoadBalancer);
    if wants_node_ports(old) && wants_node_ports(new) {
        keep_node_ports(new, old);
    } else if may_have_ports(old) && !may_have_ports(new) {
        drop_node_ports(new, old);
    }
    if !is_external(new) && new.external_traffic_policy == old.external_traffic_policy {
        new.external_traffic_policy = None;
    }
    if !needs_health_check_port(new) && new.health_check_node_port == old.health_check_node_port {
        new.health_check_node_port = None;
    }
    if service_type(new) != ServiceType::LoadBalancer {
        let unchanged = new.allocate_load_balancer_node_ports == old.allocate_load_balancer_node_ports;
        if unchanged {
            new.allocate_load_balancer_node_ports = None;
        }
        if new.load_balancer_class == old.load_balancer_class {
            new.load_balancer_class = None;
        }
    }
}

/// Keeps `clusterIP` and the first of `clusterIPs` equal: setting one sets both.
pub(super) fn sync_addresses(new: &mut ServiceSpec, old: Option<&ServiceSpec>) {
    let first = new.cluster_ips.as_ref().and_then(|ips| ips.first()).cloned();
    match (is_empty(new.cluster_ip.as_ref()), first) {
        (true, None) => {}
        (false, None) => new.cluster_ips = new.cluster_ip.clone().map(|ip| vec![ip]),
        (empty, Some(first)) => {
            let old_ip = old.and_then(|old| old.cluster_ip.as_ref());
            let list_unchanged = old.is_some_and(|old| old.cluster_ips == new.cluster_ips);
            let ip_changed = old.is_some() && new.cluster_ip.as_ref() != old_ip;
            if list_unchanged && ip_changed && !empty {
                new.cluster_ips = new.cluster_ip.clone().map(|ip| vec![ip]);
            } else if empty && old.is_none() {
                new.cluster_ip = Some(first);
            } else if empty && list_unchanged {
                new.cluster_ips = None;
            }
        }
    }
}

fn is_empty(text: Option<&String>) -> bool {
    text.is_none_or(String::is_empty)
}

fn drop_addresses(new: &mut ServiceSpec, old: &ServiceSpec) {
    if new.cluster_ip == old.cluster_ip {
        new.cluster_ip = None;
    }
    if new.cluster_ips == old.cluster_ips {
        new.cluster_ips = None;
    }
    if new.ip_families == old.ip_families {
        new.ip_families = None;
    }
    if new.ip_family_policy == old.ip_family_policy {
        new.ip_family_policy = None;
    }
    if new.internal_traffic_policy == old.internal_traffic_policy {
        new.internal_traffic_policy = None;
    }
}

fn same_port(a: &ServicePort, b: &ServicePort) -> bool {
    a.port == b.port && a.protocol == b.protocol
}

fn keep_node_ports(new: &mut ServiceSpec, old: &ServiceSpec) {
    let numbered = |port: &ServicePort| Some((port.node_port?, port.protocol.clone()));
    let mut used: Vec<_> = new.ports.iter().flatten().filter_map(numbered).collect();
    for port in new.ports.iter_mut().flatten().filter(|port| port.node_port.unwrap_or(0) == 0) {
        let known = || old.ports.iter().flatten();
        let given = known()
            .find(|known| known.name == port.name)
            .or_else(|| known().find(|known| same_port(known, port)));
        let given = given
            .and_then(|known| known.node_port)
            .filter(|number| !used.contains(&(*number, port.protocol.clone())));
        if let Some(number) = given {
            port.node_port = Some(number);
            used.push((number, port.protocol.clone()));
        }
    }
}

/// Drops the node ports only if the client added none: an explicitly set one must be reported as an error.
fn drop_node_ports(new: &mut ServiceSpec, old: &ServiceSpec) {
    let numbers = |spec: &ServiceSpec| -> BTreeSet<i32> {
        spec.ports.iter().flatten().filter_map(|port| port.node_port).collect()
    };
    if numbers(new).is_subset(&numbers(old)) {
        new.ports.iter_mut().flatten().for_each(|port| port.node_port = None);
    }
}
