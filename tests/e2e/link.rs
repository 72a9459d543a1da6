//! The link between two nodes on separate hosts: the traffic over it, and the errors that users see when it is broken.

use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use isopod_tests::command::{Running, isopod, run};
use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::eventually;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use serde_json::{Value, json};

/// A member on host 1, nodes on hosts 2 and 3.
fn two_nodes() -> Lan {
    let mut lan = Lan::new(3);
    lan.member(1, &[]);
    lan.node(2, &["--ingress", "192.0.2.2:8080"]);
    lan.node(3, &[]);
    lan
}

fn pod(lan: &Lan, name: &str, node: &str, guest: &str, mut container: Value) {
    container["name"] = json!("main");
    container["image"] = json!(format!("registry.local/{guest}:v1"));
    let spec = json!({"nodeName": node, "restartPolicy": "Never", "containers": [container]});
    create(lan, "Pod", name, &spec);
}

fn create(lan: &Lan, kind: &str, name: &str, spec: &Value) {
    let metadata = json!({"name": name, "labels": {"app": name}});
    lan.apply(&json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}).to_string());
}

/// `hello` on n3, with node port 30080.
fn hello(lan: &Lan) {
    lan.push("hello");
    pod(lan, "hello", "n3", "hello", json!({}));
    lan.k("create service nodeport hello --tcp 80:80 --node-port 30080");
    eventually("hello responds through the other node", || lan.curl(CLIENT, &["192.0.2.2:30080"]));
}

fn first_line(lan: &Lan, pod: &str) -> String {
    eventually("the pod logs", || {
        let log = succeeded(lan.kubectl(&["logs", pod]))?;
        log.lines().next().map(str::to_owned).ok_or_else(|| pod.to_owned())
    })
}

#[test]
#[ignore = "needs root"]
fn wasm_pods_exchange_tcp_and_udp_across_hosts_ready_or_not() {
    let lan = two_nodes();
    lan.push("tool");
    for (name, protocol, server, client) in [("tcp", "TCP", "echo", "ask"), ("udp", "UDP", "answer", "tell")]
    {
        let mut container = json!({"args": [server, "0.0.0.0:7000"], "ports": [{"containerPort": 7000, "protocol": protocol}]});
        let ports = json!([{"port": 7000, "protocol": protocol}]);
        create(
            &lan,
            "Service",
            name,
            &json!({"type": "LoadBalancer", "selector": {"app": name}, "ports": ports}),
        );
        pod(&lan, name, "n3", "tool", container.clone());
        container["readinessProbe"] = json!({"tcpSocket": {"port": 1}});
        let unready = format!("{name}-unready");
        pod(&lan, &unready, "n3", "tool", container);
        assert_eq!([first_line(&lan, name), first_line(&lan, &unready)], ["listening"; 2]);
        let address = lan.k(&format!("get pod {unready} -o jsonpath={{.status.podIP}}"));
        for (index, target) in [&address, name].into_iter().enumerate() {
            let caller = format!("{client}-{index}");
            pod(&lan, &caller, "n2", "tool", json!({"args": [client, format!("{target}:7000"), "hi"]}));
            assert_eq!(first_line(&lan, &caller), "hi, hi", "{protocol} to {target}");
        }
    }
    let socket = lan.hosts.within(CLIENT, || UdpSocket::bind("0.0.0.0:0")).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut reply = [0; 4];
    eventually("the load balancer replies to an outside client", || {
        socket
            .send_to(b"a", "192.0.2.2:7000")
            .and_then(|_| socket.recv(&mut reply))
            .map_err(|error| error.to_string())
    });
    assert_eq!(&reply, b"a, a");
}

#[test]
#[ignore = "needs root"]
fn pods_reach_the_api_and_endpoints_outside_the_cluster() {
    let lan = two_nodes();
    std::fs::write(lan.path("index.html"), "far\n").unwrap();
    let _server = Running(
        lan.hosts.command(CLIENT, "busybox").args(["httpd", "-f", "-h"]).arg(lan.path("")).spawn().unwrap(),
    );
    create(&lan, "Service", "far", &json!({"ports": [{"port": 80}]}));
    lan.apply(
        "apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: far, labels: {kubernetes.io/service-name: far}}
addressType: IPv4
ports: [{name: '', port: 80}]
endpoints: [{addresses: [192.0.2.100]}]",
    );
    lan.push("greeter");
    pod(&lan, "front", "n3", "greeter", json!({"env": [{"name": "BACKEND", "value": "far"}]}));
    lan.k("expose pod front --port 80");
    let ingress = |host| lan.curl(CLIENT, &["-H", host, "192.0.2.2:8080"]);
    assert_eq!(
        eventually("front reaches far", || ingress("Host: front.default.localhost")),
        "somebody says: far\n"
    );
    let unknown = ingress("Host: unknown").unwrap_err();
    assert!(unknown.contains("no service has the host") && !unknown.contains("front"), "{unknown}");

    let address = lan.k("get pod front -o jsonpath={.status.podIP}");
    let version = lan.curl(3, &["--insecure", "--interface", &address, "https://127.43.0.1/version"]);
    assert!(version.unwrap().contains("gitVersion"));
}

#[test]
#[ignore = "needs root"]
fn nodes_without_root_serve_each_other_and_keep_the_external_traffic_policy() {
    let mut lan = Lan::new(3);
    lan.member(1, &[]);
    std::fs::set_permissions(lan.path(""), std::fs::Permissions::from_mode(0o777)).unwrap();
    std::fs::copy(isopod(), lan.path("isopod")).unwrap();
    lan.program = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"].map(Into::into).into();
    lan.program.push(lan.path("isopod"));
    lan.node(2, &[]);
    lan.node(3, &[]);
    hello(&lan);
    lan.k(r#"patch service hello -p {"spec":{"externalTrafficPolicy":"Local"}}"#);
    let refusal =
        eventually("n2 stops forwarding", || lan.curl(CLIENT, &["192.0.2.2:30080"]).map_or_else(Ok, Err));
    assert!(refusal.contains("is ready on this node"), "{refusal}");
    lan.curl(CLIENT, &["192.0.2.3:30080"]).unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_blocked_link_port_and_a_node_without_a_link_are_explained() {
    let lan = two_nodes();
    hello(&lan);
    let explained = |cause: &str| {
        eventually("the condition names the cause", || {
            let message = lan.await_condition("node/n2", "PeersReachable", "False");
            if message.contains(cause) { Ok(()) } else { Err(message) }
        });
        for object in ["service/hello", "node/n2", "node/n3"] {
            let why = lan.isopod(&["why", object]).ok();
            assert!(why.contains("cannot reach node n3") && why.contains(cause), "{why}");
        }
    };
    lan.hosts.drop_incoming(3, "tcp dport 15008");
    explained("firewalls allow TCP port 15008");
    let response = lan.curl(CLIENT, &["192.0.2.2:30080"]).unwrap_err();
    assert!(response.contains("cannot reach node n3"), "{response}");
    lan.curl(CLIENT, &["192.0.2.3:30080"]).expect("other traffic flows");
    lan.hosts.heal();
    lan.await_condition("node/n2", "PeersReachable", "True");
    lan.curl(CLIENT, &["192.0.2.2:30080"]).unwrap();

    lan.k("annotate node n3 isopod.dev/link-port-");
    explained("upgrade it");
}

#[test]
#[ignore = "needs root"]
fn websocket_grpc_and_events_work_on_every_path() {
    const SCRIPT: &str = include_str!("../python/protocols.py");
    const PYTHON: &str = "/usr/bin/python3";
    // Declared first, so that it outlives the node.
    let docker;
    let mut lan = Lan::new(3);
    docker = lan.hosts.within(3, Dockerd::start);
    lan.member(1, &[]);
    lan.node(2, &["--ingress", "192.0.2.2:8080"]);
    lan.node(3, &["--ingress", "192.0.2.3:8080", "--docker", docker.socket().to_str().unwrap()]);
    // The container runs this machine's Python.
    let directories = ["/usr", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let (volumes, mounts): (Vec<_>, Vec<_>) = directories
        .map(|path| {
            (
                json!({"name": path[1..], "hostPath": {"path": path}}),
                json!({"name": path[1..], "mountPath": path, "readOnly": true}),
            )
        })
        .unzip();
    let container = json!({
        "name": "main", "image": BUSYBOX, "command": [PYTHON, "-c", SCRIPT, "serve"], "volumeMounts": mounts,
        "readinessProbe": {"tcpSocket": {"port": 8001}, "periodSeconds": 1},
    });
    create(&lan, "Pod", "server", &json!({"nodeName": "n3", "volumes": volumes, "containers": [container]}));
    for (name, base, protocols) in
        [("plain", 30001, [None; 3]), ("typed", 30011, ["http", "grpc", "http"].map(Some))]
    {
        let port = |(index, name)| json!({"name": name, "port": 8001 + index, "nodePort": base + index, "appProtocol": protocols[index]});
        let ports: Vec<_> = ["ws", "grpc", "sse"].into_iter().enumerate().map(port).collect();
        create(
            &lan,
            "Service",
            name,
            &json!({"type": "NodePort", "selector": {"app": "server"}, "ports": ports}),
        );
    }
    lan.await_condition("pod/server", "Ready", "True");
    let call = |host, address: &str, ports: [&str; 3]| {
        run(lan.hosts.command(host, PYTHON).args(["-c", SCRIPT, "call", address]).args(ports), "")
    };
    for node in ["192.0.2.2", "192.0.2.3"] {
        eventually("the node has the routes", || succeeded(call(CLIENT, node, ["30011", "30012", "30013"])));
        for ports in [["30001", "30002", "30003"], ["30011", "30012", "30013"], ["8080"; 3]] {
            assert_eq!(call(CLIENT, node, ports).ok(), "data: 192.0.2.100\n", "{node} {ports:?}");
        }
    }
    let cluster_ip = lan.k("get service typed -o jsonpath={.spec.clusterIP}");
    assert_eq!(call(2, &cluster_ip, ["8001", "8002", "8003"]).ok(), "data: 192.0.2.2\n");
}
