//! Docker pods on separate hosts, each with a real dockerd: connectivity and source addresses.

use std::process::Command;

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::hosts::address;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::{eventually, run};
use serde_json::{Value, json};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python");
/// `python/peer.py` inside a pod.
pub(super) const PEER: &str = "/usr/bin/python3 /scripts/peer.py";
pub(super) const PRIVATE: [&str; 4] = ["--pod-cidr", "10.64.0.0/10", "--service-cidr", "10.43.0.0/16"];

/// Starts a daemon and a node on a host.
pub(super) fn docker_node(lan: &mut Lan, host: u8) -> Dockerd {
    let docker = lan.hosts.within(host, Dockerd::start);
    lan.node(host, &["--docker", &docker.socket().display().to_string()]);
    docker
}

/// A Docker pod that runs `script`. It has the machine's programs under `/usr`.
pub(super) fn docker_pod(name: &str, host: u8, script: &str) -> Value {
    let paths = [("/usr", "usr"), ("/lib", "lib"), ("/lib64", "lib64"), (SCRIPTS, "scripts")];
    let (volumes, mounts): (Vec<_>, Vec<_>) = paths
        .into_iter()
        .filter_map(|(path, name)| {
            let volume = json!({"name": name, "hostPath": {"path": std::fs::canonicalize(path).ok()?}});
            Some((volume, json!({"name": name, "mountPath": format!("/{name}"), "readOnly": true})))
        })
        .unzip();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": {
        "nodeName": format!("n{host}"), "terminationGracePeriodSeconds": 1, "volumes": volumes,
        "containers": [{"name": "c", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": mounts}]}})
}

/// Creates the Wasm pod `wasm`, whose own sockets echo at TCP and UDP port 7946 and at host port 7001.
pub(super) fn wasm_pod(lan: &Lan, host: u8) {
    lan.push("tool");
    let containers = [("echo", "TCP"), ("answer", "UDP")].map(|(verb, protocol)| {
        json!({"name": verb, "image": "registry.local/tool:v1", "args": [verb, "0.0.0.0:7946"],
            "ports": [{"containerPort": 7946, "hostPort": 7001, "protocol": protocol}]})
    });
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "wasm", "labels": {"app": "wasm"}},
        "spec": {"nodeName": format!("n{host}"), "terminationGracePeriodSeconds": 1, "containers": containers}});
    lan.apply(&pod.to_string());
}

/// Creates a Service for TCP and UDP port 7946 of the pod with this name.
pub(super) fn service(lan: &Lan, name: &str, node_port: u16) {
    let ports = ["TCP", "UDP"].map(|protocol| {
        json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": 7946, "nodePort": node_port})
    });
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "NodePort", "selector": {"app": name}, "ports": ports}});
    lan.apply(&service.to_string());
}

pub(super) fn pod_ip(lan: &Lan, pod: &str) -> String {
    eventually("the pod has an address", || {
        Some(lan.k(&format!("get pod {pod} -o jsonpath={{.status.podIP}}")))
            .filter(|ip| !ip.is_empty())
            .ok_or_else(String::new)
    })
}

/// `python/peer.py` on a host.
pub(super) fn peer(lan: &Lan, host: u8, line: &str) -> Command {
    let mut command = lan.hosts.command(host, "/usr/bin/python3");
    command.arg(format!("{SCRIPTS}/peer.py")).args(line.split(' '));
    command
}

pub(super) fn exec(lan: &Lan, pod: &str, script: &str) -> Result<String, String> {
    succeeded(lan.kubectl(&["exec", pod, "--", "sh", "-c", script]))
}

/// The first reply that a host gets.
#[track_caller]
pub(super) fn from_host(lan: &Lan, host: u8, line: &str) -> String {
    eventually(line, || succeeded(run(&mut peer(lan, host, line), ""))).trim().to_owned()
}

/// The first reply that a Docker pod gets.
#[track_caller]
pub(super) fn from_pod(lan: &Lan, pod: &str, line: &str) -> String {
    eventually(line, || exec(lan, pod, &format!("{PEER} {line}"))).trim().to_owned()
}

/// `a` and `near` run on host 1; `far`, `unready` and `wasm` on host 2. The Docker pods declare neither 53 nor 7946.
fn deploy(lan: &Lan) {
    // The Services exist first, with the port that the pods are going to bind.
    for (name, node_port) in [("a", 30001), ("near", 30002), ("far", 30003), ("wasm", 30004)] {
        service(lan, name, node_port);
    }
    for (name, host) in [("a", 1), ("near", 1), ("far", 2), ("unready", 2)] {
        let mut pod = docker_pod(name, host, &format!("{PEER} serve 53 7000 7946"));
        let container = &mut pod["spec"]["containers"][0];
        let host_port = |protocol| json!({"containerPort": 7000, "hostPort": 7000, "protocol": protocol});
        match name {
            "near" => container["ports"] = json!(["TCP", "UDP"].map(host_port)),
            "unready" => container["readinessProbe"] = json!({"tcpSocket": {"port": 1}}),
            _ => {}
        }
        lan.apply(&pod.to_string());
    }
    wasm_pod(lan, 2);
}

fn check_outside_clients(lan: &Lan, protocol: &str) {
    let call = |host, port| from_host(lan, CLIENT, &format!("{protocol} {} {port}", address(host)));
    for (host, port) in [(1, 7000), (1, 30002), (2, 30002)] {
        assert_eq!(
            call(host, port),
            format!("near {}", address(CLIENT)),
            "{protocol} to host {host}, port {port}"
        );
    }
    assert_eq!(call(2, 7001), "hi, hi");
}

fn check_docker_clients(lan: &Lan, protocol: &str) {
    let source = pod_ip(lan, "a");
    let call = |target: &str| from_pod(lan, "a", &format!("{protocol} {target}"));
    for name in ["near", "far", "unready"] {
        assert_eq!(call(&format!("{} 53", pod_ip(lan, name))), format!("{name} {source}"), "{protocol}");
    }
    for name in ["a", "near", "far"] {
        assert_eq!(call(&format!("{name} 7946")), format!("{name} {source}"), "{protocol}");
    }
    assert_eq!(call(&format!("{} 30003", address(1))), format!("far {source}"), "{protocol}");
    for target in ["wasm", &pod_ip(lan, "wasm")] {
        assert_eq!(call(&format!("{target} 7946")), "hi, hi");
    }
}

fn check_wasm_clients(lan: &Lan) {
    let unready = format!("{}:53", pod_ip(lan, "unready"));
    let targets = [("near", "near:7946"), ("far", "far:7946"), ("unready", &unready)];
    for (verb, (name, target)) in
        ["ask", "tell"].into_iter().flat_map(|verb| targets.map(|target| (verb, target)))
    {
        let (pod, spec) = (format!("{verb}-{name}"), json!({"spec": {"nodeName": "n1"}}));
        lan.k(&format!("run {pod} --image=registry.local/tool:v1 --restart=Never --overrides={spec} -- {verb} {target} hi"));
        lan.k(&format!("wait pod/{pod} --for=jsonpath={{.status.phase}}=Succeeded --timeout=60s"));
        assert_eq!(lan.k(&format!("logs {pod}")).trim(), format!("{name} {}", pod_ip(lan, &pod)));
    }
}

fn check_all_paths(ranges: &[&str], prefix: &str) {
    // Declared first, so that the nodes stop before their daemons.
    let mut daemons = Vec::new();
    let mut lan = Lan::new(2);
    lan.member(1, ranges);
    daemons.extend([1, 2].map(|host| docker_node(&mut lan, host)));
    deploy(&lan);
    let source = pod_ip(&lan, "a");
    assert!(source.starts_with(prefix), "{source}");
    for protocol in ["tcp", "udp"] {
        check_docker_clients(&lan, protocol);
        check_outside_clients(&lan, protocol);
    }
    for name in ["near", "far"] {
        let gossip = format!("udp {} 7946 7946", pod_ip(&lan, name));
        assert_eq!(from_pod(&lan, "a", &gossip), format!("{name} {source}"));
        assert_eq!(from_pod(&lan, "a", &format!("large {name} 7946")), "intact");
    }
    check_wasm_clients(&lan);
}

#[test]
#[ignore = "needs root"]
fn pods_reach_each_other_and_see_their_callers_in_the_default_ranges() {
    check_all_paths(&[], "127.");
}

#[test]
#[ignore = "needs root"]
fn pods_reach_each_other_and_see_their_callers_in_private_ranges() {
    check_all_paths(&PRIVATE, "10.");
}
