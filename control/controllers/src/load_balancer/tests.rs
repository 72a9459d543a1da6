//! Table tests of LoadBalancer address assignment.

use serde_json::{Value, json};

use super::*;

fn node(address: &str, ready: &str) -> Node {
    let status = json!({"addresses": [{"type": "InternalIP", "address": address}],
        "conditions": [{"type": "Ready", "status": ready}]});
    serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap()
}

/// A LoadBalancer Service with port 80, created at `second`, with `more` merged into its spec.
fn service(name: &str, second: u8, more: &Value) -> Service {
    let mut spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let born = format!("2026-01-01T00:00:{second:02}Z");
    let metadata = json!({"namespace": "n", "name": name, "creationTimestamp": born});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

/// Applies the plan and checks that nothing is left to do; returns the writes and the messages.
fn settle(services: &mut [Service], nodes: &[Node]) -> (Vec<String>, String) {
    let nodes: Vec<&Node> = nodes.iter().collect();
    let Plan { changed, pending } = plan(&services.iter().collect::<Vec<_>>(), &nodes, &[], &[]);
    let said = pending.into_iter().map(|(_, why)| why).collect();
    let mut written = Vec::new();
    for new in changed {
        let ips: Vec<&str> = balancer::ingress(&new).iter().filter_map(|entry| entry.ip.as_deref()).collect();
        written.push(format!("{}={}", helpers::name(&new.metadata), ips.join(",")));
        let index = services.iter().position(|old| old.metadata == new.metadata).unwrap();
        services[index] = new;
    }
    assert!(plan(&services.iter().collect::<Vec<_>>(), &nodes, &[], &[]).changed.is_empty(), "a fixed point");
    (written, said)
}

#[test]
fn the_addresses_are_those_of_ready_nodes_in_order_each_once_and_not_too_many() {
    let mut services = [service("a", 0, &json!({}))];
    assert!(settle(&mut services, &[]).0.is_empty());
    let nodes =
        [("127.0.0.10", "True"), ("127.0.0.9", "True"), ("127.0.0.9", "True"), ("127.0.0.2", "Unknown")];
    let nodes = nodes.map(|(address, ready)| node(address, ready));
    assert_eq!(settle(&mut services, &nodes).0, ["a=127.0.0.9,127.0.0.10"]);
    assert_eq!(settle(&mut services, &nodes[3..]).0, ["a="]);
    let many: Vec<Node> = (1..40).map(|last| node(&format!("127.0.0.{last}"), "True")).collect();
    settle(&mut services, &many);
    assert_eq!(balancer::ingress(&services[0]).len(), ADDRESSES_MAX);
}

#[test]
fn a_port_goes_to_the_oldest_service_that_can_have_it() {
    let (older, younger) = ("b=127.0.0.1", "a=127.0.0.1");
    let taken =
        "n/b already uses port 80/TCP on the nodes; choose another port. Its nodePort still works: 30001";
    for (of_older, written, said) in [
        (json!({}), vec![older], taken),
        (json!({"ports": [{"port": 443}]}), vec![older, younger], ""),
        (json!({"ports": [{"port": 80, "protocol": "UDP"}]}), vec![older, younger], ""),
        (json!({"ports": [{"port": 30002, "nodePort": 30002}]}), vec![older, younger], ""),
        (json!({"ports": [{"port": 80}, {"port": 30001}]}), vec![younger], "n/a already uses port 30001/TCP"),
        (json!({"type": "ClusterIP"}), vec![younger], ""),
        (json!({"loadBalancerClass": "example.com/other"}), vec![younger], ""),
        (json!({"loadBalancerSourceRanges": ["192.0.2.0/24"]}), vec![younger], "loadBalancerSourceRanges"),
        (json!({"loadBalancerSourceRanges": ["0.0.0.0/0"]}), vec![older], taken),
    ] {
        let of_younger = json!({"ports": [{"port": 80, "nodePort": 30001}]});
        let mut services = [service("a", 1, &of_younger), service("b", 0, &of_older)];
        let found = settle(&mut services, &[node("127.0.0.1", "True")]);
        assert_eq!(found.0, written, "{of_older}");
        assert!(found.1.contains(said) && found.1.is_empty() == said.is_empty(), "{of_older}: {}", found.1);
    }
}

#[test]
fn a_service_keeps_its_port_against_one_of_its_age_and_not_against_an_older_one() {
    let nodes = [node("127.0.0.1", "True")];
    let mut services = vec![service("b", 1, &json!({}))];
    settle(&mut services, &nodes);
    services.push(service("a", 1, &json!({})));
    assert!(settle(&mut services, &nodes).0.is_empty());
    services.push(service("c", 0, &json!({})));
    assert_eq!(settle(&mut services, &nodes).0, ["c=127.0.0.1", "b="]);
}

#[test]
fn a_port_of_the_machine_stays_with_a_pod_that_wants_it() {
    let (service, node) = (service("a", 0, &json!({})), node("127.0.0.1", "True"));
    for (host_port, phase, is_pending) in
        [(80, "Running", true), (80, "Failed", false), (81, "Running", false)]
    {
        let spec =
            json!({"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": host_port}]}]});
        let pod =
            json!({"metadata": {"namespace": "n", "name": "p"}, "spec": spec, "status": {"phase": phase}});
        let Plan { changed, pending } =
            plan(&[&service], &[&node], &[&serde_json::from_value(pod).unwrap()], &[]);
        assert_eq!(changed.is_empty(), is_pending);
        assert_eq!(
            pending.iter().any(|(_, why)| why.contains("the pod n/p already uses port 80/TCP")),
            is_pending
        );
    }
}

#[test]
fn ports_of_members_and_of_the_machine_s_own_programs_go_to_no_service() {
    let member = json!({"name": "m", "apiAddress": "m.example:6443", "peerAddress": "[::1]:6444"});
    let (members, node) = ([serde_json::from_value(member).unwrap()], node("127.0.0.1", "True"));
    for (port, protocol, said) in [
        (6443, "TCP", Some("m already uses port 6443/TCP")),
        (6444, "TCP", Some("m already uses port 6444/TCP")),
        (6444, "UDP", None),
        (22, "TCP", Some("port 22 is reserved for the host")),
        (53, "UDP", Some("port 53 is reserved for the host")),
        (443, "TCP", None),
        (1024, "TCP", None),
    ] {
        let service = service("a", 0, &json!({"ports": [{"port": port, "protocol": protocol}]}));
        let Plan { changed, pending } = plan(&[&service], &[&node], &[], &members);
        assert_eq!(changed.is_empty(), said.is_some(), "{port}/{protocol}");
        assert!(said.is_none_or(|said| pending[0].1.contains(said)), "{pending:?}");
    }
}

#[test]
fn real_addresses_replace_loopback_and_the_link_keeps_its_port() {
    let mut nodes = [node("127.0.0.1", "True"), node("192.0.2.2", "True")];
    nodes[1].metadata.annotations = Some([(LINK_PORT_ANNOTATION.to_owned(), "15008".to_owned())].into());
    let mut services = [service("a", 0, &json!({})), service("b", 0, &json!({"ports": [{"port": 15008}]}))];
    let (written, said) = settle(&mut services, &nodes);
    assert_eq!(written, ["a=192.0.2.2"]);
    assert!(said.contains("the link of node"), "{said}");
}

#[test]
fn a_service_that_asks_for_an_internal_load_balancer_gets_no_address() {
    for (key, value, is_closed) in [
        ("service.beta.kubernetes.io/azure-load-balancer-internal", "true", true),
        ("service.beta.kubernetes.io/azure-load-balancer-internal", "false", false),
        ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internal", true),
        ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internet-facing", false),
        ("networking.gke.io/load-balancer-type", "Internal", true),
    ] {
        let mut services = [service("a", 1, &json!({"ports": [{"port": 80, "nodePort": 30001}]}))];
        services[0].metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
        let found = settle(&mut services, &[node("127.0.0.1", "True")]);
        assert_eq!((found.0.is_empty(), found.1.contains(key)), (is_closed, is_closed), "{key}={value}");
    }
}
