//! Host ports of pods. Two pods on one node cannot use the same one.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodSpec;

/// A port on the host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The bind address; empty for all addresses.
    pub address: String,
    /// The port number.
    pub port: i32,
}

impl HostPort {
    /// True when the two cannot be bound at the same time.
    pub fn collides(&self, other: &HostPort) -> bool {
        let same_address =
            self.address.is_empty() || other.address.is_empty() || self.address == other.address;
        self.port == other.port && self.protocol == other.protocol && same_address
    }
}

/// The host ports that the pod's containers and sidecars declare.
pub fn of(spec: &PodSpec) -> BTreeSet<HostPort> {
    let first = spec.init_containers.iter().flatten();
    let sidecars = first.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let containers = spec.containers.iter().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let wanted = ports.filter_map(|port| {
        Some(HostPort {
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            address: port
                .host_ip
                .clone()
                .filter(|address| address != "0.0.0.0" && address != "::")
                .unwrap_or_default(),
            port: port.host_port.filter(|port| *port > 0)?,
        })
    });
    wanted.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sidecars_have_ports_too_and_other_init_containers_have_none() {
        let ports = |number: i32| json!([{"containerPort": 80, "hostPort": number}]);
        let spec = json!({
            "containers": [{"name": "app", "ports": ports(1)}],
            "initContainers": [
                {"name": "first", "ports": ports(2)},
                {"name": "sidecar", "ports": ports(3), "restartPolicy": "Always"},
            ],
        });
        let spec: PodSpec = serde_json::from_value(spec).expect("a pod's spec");
        let numbers: Vec<i32> = of(&spec).into_iter().map(|port| port.port).collect();
        assert_eq!(numbers, [1, 3]);
    }
}
