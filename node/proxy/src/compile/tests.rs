//! Table tests from Services and EndpointSlices to routes.

use std::fmt::Write;

use expect_test::{Expect, expect};
use isopod_node_net::local::LocalPods;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};

use super::*;
use crate::data_path::endpoint::Endpoints;
use crate::data_path::routes::{Routes, Side};
use crate::metrics::Metrics;

/// Compiles a Service with this spec and these slices on node `here`, and compares the rendered routes.
fn check(spec: Value, slices: &[Value], expected: Expect) {
    let routes = table([compiled("web", spec, json!({}), slices)], [127, 0, 0, 1].into());
    expected.assert_eq(&render(&routes));
}

fn table<const N: usize>(services: [Arc<ServiceRoute>; N], node: std::net::IpAddr) -> Routes {
    Routes::default().updated(services.map(|service| (Arc::clone(&service.name), Some(service))), node).0
}

fn compiled(name: &str, spec: Value, status: Value, slices: &[Value]) -> Arc<ServiceRoute> {
    let service: Service = serde_json::from_value(json!({
        "metadata": {"namespace": "shop", "name": name, "uid": "u1"}, "spec": spec, "status": status,
    }))
    .unwrap();
    let slices: Vec<SliceFacts> = slices
        .iter()
        .map(|slice| SliceFacts::of(&serde_json::from_value::<EndpointSlice>(slice.clone()).unwrap(), "here"))
        .collect();
    let name = Arc::new(ServiceName::new("shop", name));
    let endpoints = Endpoints::new(LocalPods::default());
    let route = compile(
        &name,
        &ServiceFacts::of(&service),
        &slices.iter().collect::<Vec<_>>(),
        None,
        &Metrics::default().service(&name),
        &mut |addr, place| endpoints.intern(addr, place),
    );
    Arc::new(route)
}

fn render(routes: &Routes) -> String {
    let mut text = String::new();
    for service in routes.services() {
        for port in &service.ports {
            let list = |backends: &Backends| {
                let addrs: Vec<_> =
                    backends.endpoints.iter().map(|endpoint| endpoint.addr.to_string()).collect();
                format!("{} of {}", addrs.join(" "), backends.of)
            };
            let (inside, outside) = (list(&port.inside), list(&port.outside));
            let _ = write!(text, "{:?} {:?} {:?}: {inside}", port.name, port.protocol, port.affinity);
            let _ = writeln!(
                text,
                "{}",
                if inside == outside { String::new() } else { format!("; outside: {outside}") }
            );
        }
        let hosts: Vec<_> = service
            .hosts
            .iter()
            .map(|host| format!("{}={}", host.hostname.as_deref().unwrap_or_default(), host.addr))
            .collect();
        let _ = writeln!(text, "hosts: {}", hosts.join(" "));
        if let Addressing::Alias(name) = &service.reach {
            let _ = writeln!(text, "alias of {name}");
        }
    }
    let mut addresses: Vec<_> = routes
        .addresses()
        .map(|(addr, route)| format!("{addr} {:?} {:?}", route.side, route.port.name))
        .collect();
    addresses.sort_unstable();
    let _ = write!(text, "listens: {}", addresses.join(", "));
    let mut datagrams: Vec<_> = routes
        .datagrams()
        .map(|(addr, port, side)| {
            let udp_backends = if side == Side::Inside { &port.inside } else { &port.outside };
            let udp_backends: Vec<_> = udp_backends.iter().map(|(addr, _)| addr.to_string()).collect();
            format!("\ndatagrams: {addr} {side:?} to {}", udp_backends.join(" "))
        })
        .collect();
    datagrams.sort_unstable();
    text.extend(datagrams);
    text
}

fn slice(ports: Value, endpoints: Value) -> Value {
    json!({"metadata": {"namespace": "shop", "name": "web-1"}, "addressType": "IPv4", "ports": ports, "endpoints": endpoints})
}

/// An endpoint 127.42.0.`last` on node `node` with these conditions: ready, serving, terminating.
fn endpoint(last: u8, node: &str, conditions: [bool; 3]) -> Value {
    let [ready, serving, terminating] = conditions;
    json!({
        "addresses": [format!("127.42.0.{last}")],
        "nodeName": node,
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
    })
}

const READY: [bool; 3] = [true, true, false];
const STARTING: [bool; 3] = [false, false, false];
const DRAINING: [bool; 3] = [false, true, true];
const GONE: [bool; 3] = [false, false, true];

fn one_port() -> Value {
    json!({"type": "ClusterIP", "clusterIP": "127.43.0.9", "clusterIPs": ["127.43.0.9"], "ports": [{"port": 80, "targetPort": 8080}]})
}

fn with(mut spec: Value, field: &str, value: Value) -> Value {
    spec[field] = value;
    spec
}

#[test]
fn cluster_address_leads_to_ready_endpoints() {
    let slices = [slice(
        json!([{"name": "", "port": 8080}]),
        json!([
            endpoint(2, "here", READY),
            endpoint(1, "there", READY),
            endpoint(3, "here", STARTING),
            endpoint(4, "here", DRAINING)
        ]),
    )];
    check(
        one_port(),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.1:8080 127.42.0.2:8080 of 4
            hosts: =127.42.0.1 =127.42.0.2
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn conditions_left_out_mean_ready() {
    let slices = [slice(json!([{"port": 8080}]), json!([{"addresses": ["127.42.0.1"]}]))];
    check(
        one_port(),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.1:8080 of 1
            hosts: =127.42.0.1
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn draining_endpoints_serve_only_where_none_is_ready() {
    let slices = [slice(
        json!([{"name": "", "port": 8080}]),
        json!([endpoint(1, "here", GONE), endpoint(2, "here", DRAINING), endpoint(3, "here", STARTING)]),
    )];
    check(
        one_port(),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.2:8080 of 3
            hosts: 
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn published_endpoints_need_not_be_ready() {
    let slices = [slice(json!([{"name": "", "port": 8080}]), json!([endpoint(3, "here", STARTING)]))];
    check(
        with(one_port(), "publishNotReadyAddresses", json!(true)),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.3:8080 of 1
            hosts: =127.42.0.3
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn endpoint_in_two_slices_counts_once_in_its_better_state() {
    let slices = [
        slice(json!([{"name": "", "port": 8080}]), json!([endpoint(1, "here", STARTING)])),
        slice(json!([{"name": "", "port": 8080}]), json!([endpoint(1, "here", READY)])),
    ];
    check(
        one_port(),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.1:8080 of 1
            hosts: =127.42.0.1
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn named_ports_meet_by_name_and_may_differ_by_slice() {
    let spec = json!({
        "clusterIP": "127.43.0.9",
        "ports": [
            {"name": "http", "port": 80, "targetPort": "web", "appProtocol": "http"},
            {"name": "grpc", "port": 9000},
            {"name": "dns", "port": 53, "protocol": "UDP"},
        ],
    });
    let slices = [
        slice(
            json!([{"name": "http", "port": 8080}, {"name": "grpc", "port": 9000, "appProtocol": "kubernetes.io/h2c"}]),
            json!([endpoint(1, "here", READY)]),
        ),
        slice(
            json!([{"name": "http", "port": 8081}, {"name": "dns", "port": 53, "protocol": "UDP"}]),
            json!([endpoint(2, "here", READY)]),
        ),
    ];
    check(
        spec,
        &slices,
        expect![[r#"
            "http" Http None: 127.42.0.1:8080 127.42.0.2:8081 of 2
            "grpc" Http2 None: 127.42.0.1:9000 of 1
            hosts: =127.42.0.1 =127.42.0.2
            listens: 127.43.0.9:80 Inside "http", 127.43.0.9:9000 Inside "grpc"
            datagrams: 127.43.0.9:53 Inside to 127.42.0.2:53"#]],
    );
}

#[test]
fn one_number_may_be_a_port_of_both_protocols() {
    let spec = json!({
        "type": "NodePort",
        "clusterIP": "127.43.0.9",
        "externalTrafficPolicy": "Local",
        "ports": [{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP", "nodePort": 30053}],
    });
    let slices = [slice(
        json!([{"name": "tcp", "port": 5300}, {"name": "udp", "port": 5301, "protocol": "UDP"}]),
        json!([endpoint(1, "here", READY), endpoint(2, "there", READY), endpoint(3, "here", STARTING)]),
    )];
    check(
        spec,
        &slices,
        expect![[r#"
            "tcp" Unspecified None: 127.42.0.1:5300 127.42.0.2:5300 of 3; outside: 127.42.0.1:5300 of 3
            hosts: =127.42.0.1 =127.42.0.2
            listens: 127.43.0.9:53 Inside "tcp"
            datagrams: 127.0.0.1:30053 Outside to 127.42.0.1:5301
            datagrams: 127.43.0.9:53 Inside to 127.42.0.1:5301 127.42.0.2:5301"#]],
    );
}

#[test]
fn node_port_listens_and_has_its_own_policy() {
    let spec = json!({
        "type": "NodePort",
        "clusterIP": "127.43.0.9",
        "externalTrafficPolicy": "Local",
        "sessionAffinity": "ClientIP",
        "ports": [{"port": 80, "nodePort": 30080}],
    });
    let slices = [slice(
        json!([{"name": "", "port": 80}]),
        json!([endpoint(1, "here", READY), endpoint(2, "there", READY)]),
    )];
    check(
        spec,
        &slices,
        expect![[r#"
            "" Unspecified ClientIp(10800s): 127.42.0.1:80 127.42.0.2:80 of 2; outside: 127.42.0.1:80 of 2
            hosts: =127.42.0.1 =127.42.0.2
            listens: 127.0.0.1:30080 Outside "", 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn local_policy_never_leaves_the_node() {
    let slices = [slice(json!([{"name": "", "port": 80}]), json!([endpoint(2, "there", READY)]))];
    check(
        with(one_port(), "internalTrafficPolicy", json!("Local")),
        &slices,
        expect![[r#"
            "" Unspecified None:  of 1; outside: 127.42.0.2:80 of 1
            hosts: =127.42.0.2
            listens: 127.43.0.9:80 Inside """#]],
    );
}

#[test]
fn headless_service_has_hosts_and_no_address() {
    let mut db = endpoint(1, "here", READY);
    db["hostname"] = json!("db-0");
    let slices = [slice(json!([{"name": "", "port": 80}]), json!([db, endpoint(2, "here", READY)]))];
    check(
        json!({"clusterIP": "None", "ports": [{"port": 80}]}),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.1:80 127.42.0.2:80 of 2
            hosts: db-0=127.42.0.1 =127.42.0.2
            listens: "#]],
    );
}

#[test]
fn external_name_is_an_alias() {
    check(
        json!({"type": "ExternalName", "externalName": "db.example.com", "ports": [{"port": 80}]}),
        &[],
        expect![[r#"
            hosts: 
            alias of db.example.com
            listens: "#]],
    );
}

#[test]
fn what_cannot_be_used_is_left_out() {
    let slices = [slice(
        json!([{"name": "", "port": 80}, {"name": "other", "port": 81}]),
        json!([{"addresses": ["db.example.com"]}, {"addresses": []}, endpoint(1, "here", READY)]),
    )];
    check(
        json!({"clusterIP": "", "ports": [{"port": 80}, {"name": "huge", "port": 70_000}]}),
        &slices,
        expect![[r#"
            "" Unspecified None: 127.42.0.1:80 of 1
            hosts: =127.42.0.1
            listens: "#]],
    );
}

#[test]
fn a_load_balancer_has_its_ports_at_the_node_s_address_but_for_those_of_endpoints() {
    let ports = json!([{"name": "a", "port": 6443}, {"name": "b", "port": 80},
        {"name": "c", "port": 5353, "protocol": "UDP"}, {"name": "d", "port": 5354, "protocol": "UDP"}]);
    let spec = json!({"type": "LoadBalancer", "clusterIP": "127.43.0.8", "clusterIPs": ["127.43.0.8"], "ports": ports});
    let balancer = compiled("web", spec, json!({"loadBalancer": {"ingress": [{"ip": "127.0.0.1"}]}}), &[]);
    let ports = json!([{"name": "a", "port": 6443}, {"name": "d", "port": 5354, "protocol": "UDP"}]);
    let slices = [slice(ports.clone(), json!([{"addresses": ["127.0.0.1"]}]))];
    let api = compiled("api", with(one_port(), "ports", ports), json!({}), &slices);
    let node = [127, 0, 0, 1].into();
    let routes = table([balancer, api], node);
    let at = |port| SocketAddr::new(node, port);
    assert!(routes.by_addr(at(80)).is_some() && routes.by_addr(at(6443)).is_none());
    assert!(routes.udp_backends(at(5353)).is_some() && routes.udp_backends(at(5354)).is_none());
    assert!(routes.addresses().all(|(addr, _)| addr != at(80)), "in a pod's network the port is the pod's");
}
