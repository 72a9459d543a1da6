//! Builds the Node object, its status and its conditions, as pure functions.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_images::Image;
use isopod_node_pod::machine::Machine;
use isopod_node_volumes::FOLDER;
use isopod_spec::component::{OFFERED, offered};
use isopod_spec::node::LINK_PORT_ANNOTATION;
use isopod_spec::node::runtime_class::{DOCKER, WASM};
use isopod_wasm::WASMTIME_VERSION;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerImage, Node, NodeCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::NodeInfo;
use crate::health::Health;

/// The number of images to list, largest first, as in the kubelet.
const IMAGES: usize = 50;

/// The labels and annotations that the node sets on an existing object.
pub(super) fn labels(facts: &NodeInfo, link_port: Option<u16>) -> Value {
    let mut annotations = json!({FOLDER: facts.volumes, OFFERED: offered()});
    if let Some(port) = link_port {
        annotations[LINK_PORT_ANNOTATION] = json!(port.to_string());
    }
    json!({"metadata": {"annotations": annotations, "labels": {
        "kubernetes.io/hostname": facts.name,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": facts.machine.architecture,
        "beta.kubernetes.io/os": "linux",
        "beta.kubernetes.io/arch": facts.machine.architecture,
    }}})
}

/// The object to create.
pub(super) fn node(facts: &NodeInfo, link_port: Option<u16>) -> Node {
    let mut node = labels(facts, link_port);
    node["metadata"]["name"] = json!(facts.name);
    node["spec"] = json!({"podCIDR": facts.pod_cidr, "podCIDRs": [facts.pod_cidr]});
    serde_json::from_value(node).expect("built with the fields of a Node")
}

/// The status without its conditions.
pub(super) fn status(facts: &NodeInfo, images: &[Arc<Image>]) -> Value {
    let machine = &facts.machine;
    let resources = json!({
        "cpu": machine.cpus.to_string(),
        "memory": format!("{}Ki", machine.memory_bytes / 1024),
        "ephemeral-storage": format!("{}Ki", machine.storage_bytes / 1024),
        "pods": facts.pods.to_string(),
        "isopod.dev/instances": facts.instances.to_string(),
    });
    let runtimes = [WASM].into_iter().chain(facts.has_docker.then_some(DOCKER));
    let runtimes: Vec<_> = runtimes.map(|name| json!({"name": name})).collect();
    json!({
        "runtimeHandlers": runtimes,
        "capacity": resources,
        "allocatable": resources,
        "addresses": [
            {"type": "InternalIP", "address": facts.address},
            {"type": "Hostname", "address": facts.name},
        ],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": facts.server.port()}},
        "nodeInfo": {
            "architecture": machine.architecture,
            "bootID": machine.boot_id,
            "containerRuntimeVersion": format!("wasmtime://{}", WASMTIME_VERSION),
            "kernelVersion": machine.kernel,
            "kubeProxyVersion": "",
            "kubeletVersion": isopod_spec::component::NODE_VERSION,
            "machineID": machine.machine_id,
            "operatingSystem": "linux",
            "osImage": machine.os_image,
            "systemUUID": machine.machine_id,
        },
        "images": image_list(images, &facts.docker_images),
    })
}

/// The largest images of both stores, in a stable order so that the object is not rewritten needlessly.
fn image_list(own: &[Arc<Image>], of_docker: &[ContainerImage]) -> Vec<ContainerImage> {
    let own = own.iter().map(|image| ContainerImage {
        names: Some(vec![image.id.clone(), image.reference.clone()]),
        size_bytes: i64::try_from(image.size).ok(),
    });
    let mut images: Vec<_> = own.chain(of_docker.iter().cloned()).collect();
    images.sort_by(|one, other| {
        other.size_bytes.cmp(&one.size_bytes).then_with(|| one.names.cmp(&other.names))
    });
    images.truncate(IMAGES);
    images
}

/// The kubelet's wording for a condition.
struct ConditionText {
    kind: &'static str,
    /// The condition's status on a healthy node.
    well: &'static str,
    /// The reason, the message and the event reason, for a healthy node and for an unhealthy one.
    when_well: [&'static str; 3],
    when_not: [&'static str; 3],
}

const CONDITIONS: [ConditionText; 4] = [
    ConditionText {
        kind: "MemoryPressure",
        well: "False",
        when_well: [
            "KubeletHasSufficientMemory",
            "kubelet has sufficient memory available",
            "NodeHasSufficientMemory",
        ],
        when_not: [
            "KubeletHasInsufficientMemory",
            "kubelet has insufficient memory available",
            "NodeHasInsufficientMemory",
        ],
    },
    ConditionText {
        kind: "DiskPressure",
        well: "False",
        when_well: ["KubeletHasNoDiskPressure", "kubelet has no disk pressure", "NodeHasNoDiskPressure"],
        when_not: ["KubeletHasDiskPressure", "kubelet has disk pressure", "NodeHasDiskPressure"],
    },
    ConditionText {
        kind: "PIDPressure",
        well: "False",
        when_well: [
            "KubeletHasSufficientPID",
            "kubelet has sufficient PID available",
            "NodeHasSufficientPID",
        ],
        when_not: [
            "KubeletHasInsufficientPID",
            "kubelet has insufficient PID available",
            "NodeHasInsufficientPID",
        ],
    },
    ConditionText {
        kind: "Ready",
        well: "True",
        when_well: ["KubeletReady", "the node agent is ready", "NodeReady"],
        when_not: ["KubeletNotReady", "node is shutting down", "NodeNotReady"],
    },
];

/// The conditions for `health`. An unchanged condition retains its transition time.
pub(super) fn conditions(known: &Node, health: Health, now: Timestamp) -> Vec<NodeCondition> {
    let before = known.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let fails = [health.memory_pressure, health.disk_pressure, health.pid_pressure, health.leaving];
    let each = CONDITIONS.iter().zip(fails).map(|(words, fails)| {
        let [reason, message, _] = if fails { words.when_not } else { words.when_well };
        let status = if fails == (words.well == "True") { "False" } else { "True" };
        let same = before.iter().find(|before| before.type_ == words.kind && before.status == status);
        NodeCondition {
            type_: words.kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: same.and_then(|same| same.last_transition_time.clone()).or(Some(Time(now))),
        }
    });
    each.collect()
}

/// The event reasons for conditions that changed. A new node reports only `Ready`.
pub(super) fn changed(known: &Node, conditions: &[NodeCondition]) -> Vec<&'static str> {
    let before = known.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let each = CONDITIONS.iter().zip(conditions).filter_map(|(words, now)| {
        let before = before.iter().find(|before| before.type_ == words.kind);
        let same = before.map_or(words.kind != "Ready", |before| before.status == now.status);
        let [_, _, event] = if now.status == words.well { words.when_well } else { words.when_not };
        (!same).then_some(event)
    });
    each.collect()
}

/// Whether the machine has rebooted since the node's last status.
pub(super) fn was_rebooted(known: &Node, machine: &Machine) -> bool {
    let before = known.status.as_ref().and_then(|status| status.node_info.as_ref());
    before.is_some_and(|before| !before.boot_id.is_empty() && before.boot_id != machine.boot_id)
}

/// The address that the Node reports.
pub(super) fn address(node: &Node) -> Option<IpAddr> {
    let mut all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

/// Whether the Node points to a process other than the one at this address and server port.
pub(super) fn has_other_endpoint(node: &Node, (own, server_port): (IpAddr, u16)) -> bool {
    let port = || Some(node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port);
    address(node).is_some_and(|address| address != own || port() != Some(server_port.into()))
}

/// Whether the Node's `Ready` condition is true.
pub(super) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::NodeStatus;

    use super::*;

    fn facts() -> NodeInfo {
        let machine = Machine { cpus: 2, memory_bytes: 2048, architecture: "amd64", ..Machine::default() };
        NodeInfo {
            name: "n".into(),
            address: "127.0.0.1".parse().unwrap(),
            server: "127.0.0.1:4321".parse().unwrap(),
            pod_cidr: "127.42.0.0/16".into(),
            pods: 10_000,
            instances: 2_000,
            volumes: "/data/claims".into(),
            machine,
            has_docker: true,
            docker_images: vec![of_docker("small:1", 3), of_docker("large:1", 9)],
        }
    }

    fn of_docker(name: &str, size: i64) -> ContainerImage {
        ContainerImage { names: Some(vec![name.to_owned()]), size_bytes: Some(size) }
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn the_status_is_one_that_the_api_knows() {
        let image = Image {
            reference: "registry.local/a:v1".into(),
            id: "registry.local/a@sha256:0".into(),
            digest: "sha256:1".into(),
            size: 7,
            entrypoint: vec![],
            cmd: vec![],
            env: vec![],
            secrets: vec![],
        };
        let status: NodeStatus = serde_json::from_value(status(&facts(), &[Arc::new(image)])).unwrap();
        let allocatable = status.allocatable.unwrap();
        assert_eq!((allocatable["cpu"].0.as_str(), allocatable["memory"].0.as_str()), ("2", "2Ki"));
        assert_eq!(allocatable["pods"].0, "10000");
        assert_eq!(status.daemon_endpoints.unwrap().kubelet_endpoint.unwrap().port, 4321);
        assert_eq!(status.capacity.unwrap()["isopod.dev/instances"].0, "2000");
        let sizes = status.images.unwrap().into_iter().filter_map(|image| image.size_bytes);
        assert_eq!(sizes.collect::<Vec<_>>(), [9, 7, 3]);
        let runtimes = status.runtime_handlers.unwrap().into_iter().filter_map(|runtime| runtime.name);
        assert_eq!(runtimes.collect::<Vec<_>>(), ["wasm", "docker"]);
        assert_eq!(node(&facts(), None).spec.unwrap().pod_cidr.as_deref(), Some("127.42.0.0/16"));
    }

    #[test]
    fn a_node_says_which_interfaces_it_offers() {
        assert_eq!(node(&facts(), None).metadata.annotations.unwrap()[OFFERED], offered());
    }

    #[test]
    fn a_node_is_created_with_its_link_port() {
        assert_eq!(node(&facts(), Some(7)).metadata.annotations.unwrap()[LINK_PORT_ANNOTATION], "7");
    }

    #[test]
    fn the_largest_images_are_listed_in_whatever_order_they_come() {
        let mut images: Vec<_> = (0..80).map(|n| of_docker(&format!("i:{n}"), n / 2)).collect();
        let listed = image_list(&[], &images);
        assert_eq!((listed.len(), &listed[0]), (IMAGES, &of_docker("i:78", 39)));
        images.reverse();
        assert_eq!(image_list(&[], &images), listed);
    }

    #[test]
    fn conditions_keep_the_time_since_which_they_hold() {
        let known: Node =
            serde_json::from_value(json!({"metadata": {"name": "n"}, "status": {"conditions": [
            {"type": "MemoryPressure", "status": "False", "lastTransitionTime": "2026-01-01T00:00:00Z"},
            {"type": "Ready", "status": "Unknown", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}))
            .unwrap();
        assert!(!is_ready(&known));
        let now = at("2026-01-01T02:00:00Z");
        let all = conditions(&known, Health { disk_pressure: true, ..Health::default() }, now);
        let reported: Vec<_> = all
            .iter()
            .map(|one| {
                let since = one.last_transition_time.as_ref().unwrap().0;
                (one.type_.as_str(), one.status.as_str(), one.reason.as_deref().unwrap(), since)
            })
            .collect();
        let want = [
            ("MemoryPressure", "False", "KubeletHasSufficientMemory", at("2026-01-01T00:00:00Z")),
            ("DiskPressure", "True", "KubeletHasDiskPressure", now),
            ("PIDPressure", "False", "KubeletHasSufficientPID", now),
            ("Ready", "True", "KubeletReady", now),
        ];
        assert_eq!(reported, want);
        assert_eq!(changed(&known, &all), ["NodeReady"], "what was unknown is no change but for Ready");
        let leaving = conditions(&known, Health { leaving: true, ..Health::default() }, now);
        assert_eq!(
            (leaving[3].status.as_str(), leaving[3].message.as_deref()),
            ("False", Some("node is shutting down"))
        );
    }
}
