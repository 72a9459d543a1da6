//! Resolves the pod and port that a proxied request targets.
//!
//! Only current pod addresses are accepted: permission to write Endpoints must not give access to everything that this
//! member can reach.

use isopod_raft_store::Snapshot;
use isopod_spec::core::pod::is_finished;
use isopod_spec::registry;
use isopod_spec::resource::{Resource, Subresource};
use isopod_spec::status::Status;
use isopod_storage::stored::try_decode;
use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, Node, Pod, Service};

use super::super::{ObjectRef, log};

/// A pod's port, and how to reach it through its node.
#[derive(Debug)]
pub(super) struct ProxyTarget {
    /// The pod's node.
    pub(super) node: Node,
    /// The path prefix on the node's server.
    pub(super) path: String,
    /// The pod's address and port, as its redirects may name it.
    pub(super) authority: String,
}

/// The target in a path: `name`, `name:port` or `https:name:port`.
#[derive(Debug, PartialEq, Eq)]
struct TargetRef<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

impl<'a> TargetRef<'a> {
    fn parse(text: &'a str) -> Option<TargetRef<'a>> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        let scheme = match scheme {
            "" | "http" => "http",
            "https" => "https",
            _ => return None,
        };
        (!name.is_empty()).then_some(TargetRef { scheme, name, port })
    }
}

/// Resolves the target of a path. `seed` chooses among the pods of a Service.
pub(super) fn find(snapshot: &Snapshot, on: &ObjectRef<'_>, seed: usize) -> Result<ProxyTarget, Status> {
    let asked = TargetRef::parse(on.name).ok_or_else(|| {
        let what = &on.kind.singular;
        Status::bad_request(format!(
            "invalid {what} request {:?}: expected {what}, {what}:port or https:{what}:port",
            on.name
        ))
    })?;
    let (pod, port) = if on.kind.subresources.contains(&Subresource::POD_PROXY) {
        let pod: Pod = read(snapshot, on.namespace, asked.name)?;
        let port = port_of_pod(&pod, &asked)?;
        (pod, port)
    } else {
        of_service(snapshot, on.namespace, &asked, seed)?
    };
    let address = address(&pod)?;
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    let authority =
        if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") };
    Ok(ProxyTarget {
        node: log::node(snapshot, node)?,
        path: format!("/podProxy/{}/{address}/{port}", asked.scheme),
        authority,
    })
}

fn read<T: Resource>(snapshot: &Snapshot, namespace: &str, name: &str) -> Result<T, Status> {
    let kind = registry::kind_of::<T>();
    try_decode(snapshot.get(&kind.key(namespace, name)).ok_or_else(|| Status::not_found(&**kind, name))?)
}

/// The pod's address. A terminated pod has none, since the address may have been reused.
fn address(pod: &Pod) -> Result<&str, Status> {
    let own = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
    own.filter(|own| !own.is_empty() && !is_finished(pod)).ok_or_else(|| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        Status::unavailable(format!("pod {name:?} is not running and has no address"))
    })
}

/// The port by number or by container port name; by default, the first that a container declares.
fn port_of_pod(pod: &Pod, asked: &TargetRef<'_>) -> Result<u16, Status> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let mut declared = containers.flat_map(|container| container.ports.iter().flatten());
    let found = if asked.port.is_empty() {
        let usual = if asked.scheme == "https" { 443 } else { 80 };
        Some(declared.next().map_or(usual, |port| port.container_port))
    } else if let Ok(number) = asked.port.parse() {
        Some(number)
    } else {
        declared.find(|port| port.name.as_deref() == Some(asked.port)).map(|port| port.container_port)
    };
    found.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0).ok_or_else(|| {
        Status::bad_request(format!("no port {:?} found for pod {:?}", asked.port, asked.name))
    })
}

/// Picks one of the pods that back a port of the Service.
fn of_service(
    snapshot: &Snapshot,
    namespace: &str,
    asked: &TargetRef<'_>,
    seed: usize,
) -> Result<(Pod, u16), Status> {
    let service: Service = read(snapshot, namespace, asked.name)?;
    let port = name_of_port(&service, asked)?;
    let nobody = || Status::unavailable(format!("no endpoints available for service {:?}", asked.name));
    let endpoints: Endpoints = read(snapshot, namespace, asked.name).map_err(|_| nobody())?;
    let places = places(&endpoints, &port);
    let from = if places.is_empty() { 0 } else { seed % places.len() };
    let mut in_turn = places[from..].iter().chain(&places[..from]);
    in_turn
        .find_map(|(address, port)| {
            let target =
                address.target_ref.as_ref().filter(|target| target.kind.as_deref() == Some("Pod"))?;
            let pod: Pod = read(snapshot, namespace, target.name.as_deref()?).ok()?;
            let is_there = self::address(&pod).is_ok_and(|own| own == address.ip);
            is_there.then_some((pod, *port))
        })
        .ok_or_else(nobody)
}

/// The name of the Service's port: the one requested by name or number, or the only one.
fn name_of_port(service: &Service, asked: &TargetRef<'_>) -> Result<String, Status> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let ports: Vec<_> = ports.collect();
    let number = asked.port.parse::<i32>().ok();
    let found = match (asked.port, ports.as_slice()) {
        ("", [only]) => Some(*only),
        (name, ports) => ports
            .iter()
            .find(|port| port.name.as_deref().unwrap_or_default() == name || Some(port.port) == number)
            .copied(),
    };
    found.map(|port| port.name.clone().unwrap_or_default()).ok_or_else(|| {
        let declared = ports.iter().map(|port| port.name.clone().unwrap_or_else(|| port.port.to_string()));
        let declared = declared.collect::<Vec<_>>().join(", ");
        Status::unavailable(format!(
            "no service port {:?} found for service {:?}: it has {declared}",
            asked.port, asked.name
        ))
    })
}

/// All ready addresses that have the port.
fn places<'e>(endpoints: &'e Endpoints, port: &str) -> Vec<(&'e EndpointAddress, u16)> {
    let mut places = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        let mut ports = subset.ports.iter().flatten();
        let found = ports.find(|own| own.name.as_deref().unwrap_or_default() == port);
        if let Some(number) = found.and_then(|own| u16::try_from(own.port).ok()) {
            places.extend(subset.addresses.iter().flatten().map(|address| (address, number)));
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of<T: serde::de::DeserializeOwned>(json: serde_json::Value) -> T {
        serde_json::from_value(json).expect("an object")
    }

    #[test]
    fn a_name_may_have_a_port_and_a_scheme() {
        let asked = |scheme, name, port| Some(TargetRef { scheme, name, port });
        for (text, expected) in [
            ("web", asked("http", "web", "")),
            ("web:80", asked("http", "web", "80")),
            ("web:", asked("http", "web", "")),
            ("https:web:admin", asked("https", "web", "admin")),
            ("https:web:", asked("https", "web", "")),
            (":web:80", asked("http", "web", "80")),
            ("ftp:web:80", None),
            ("a:b:c:d", None),
            (":80", None),
        ] {
            assert_eq!(TargetRef::parse(text), expected, "{text}");
        }
    }

    #[test]
    fn ports_of_pods_are_found_by_number_name_or_order() {
        let pod: Pod = of(json!({"spec": {"containers": [
            {"name": "a"},
            {"name": "b", "ports": [{"containerPort": 8080}, {"name": "admin", "containerPort": 9000}]},
        ]}}));
        let bare: Pod = of(json!({"spec": {"containers": [{"name": "a"}]}}));
        for (pod, asked, expected) in [
            (&pod, "p", Some(8080)),
            (&pod, "p:81", Some(81)),
            (&pod, "p:admin", Some(9000)),
            (&pod, "p:other", None),
            (&pod, "p:70000", None),
            (&pod, "p:0", None),
            (&bare, "p", Some(80)),
            (&bare, "https:p:", Some(443)),
        ] {
            let found = port_of_pod(pod, &TargetRef::parse(asked).expect(asked));
            assert_eq!(found.ok(), expected, "{asked}");
        }
    }

    #[test]
    fn ports_of_services_are_found_by_number_or_name() {
        let service: Service =
            of(json!({"spec": {"ports": [{"name": "http", "port": 80}, {"name": "admin", "port": 90}]}}));
        let single: Service = of(json!({"spec": {"ports": [{"name": "http", "port": 80}]}}));
        for (service, asked, expected) in [
            (&service, "s:http", Some("http")),
            (&service, "s:90", Some("admin")),
            (&service, "s", None),
            (&service, "s:91", None),
            (&single, "s", Some("http")),
        ] {
            let found = name_of_port(service, &TargetRef::parse(asked).expect(asked));
            assert_eq!(found.ok().as_deref(), expected, "{asked}");
        }
        let endpoints: Endpoints = of(json!({"subsets": [
            {"addresses": [{"ip": "127.42.0.5"}], "ports": [{"name": "http", "port": 8080}]},
            {"addresses": [{"ip": "127.42.0.6"}], "ports": [{"name": "admin", "port": 9000}]},
            {"notReadyAddresses": [{"ip": "127.42.0.7"}], "ports": [{"name": "http", "port": 8080}]},
        ]}));
        let found: Vec<_> =
            places(&endpoints, "http").iter().map(|(address, port)| (address.ip.clone(), *port)).collect();
        assert_eq!(found, [("127.42.0.5".to_owned(), 8080)]);
    }
}
