//! NetworkPolicy on every path between Wasm pods, Docker pods and external clients on two hosts (docs/network-policy.md).
//!
//! Each path is tried by a client that the policy allows and by one that it blocks.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use isopod_tests::command::Running;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::{eventually, run};
use serde_json::{Value, json};

use crate::docker_hosts::{PEER, docker_node, docker_pod, exec, peer, pod_ip, service};
use crate::kubectl::assert_has;
use crate::tenants::{from_its_node, web_server};

/// An external client that no policy allows.
const OUTSIDER: u8 = 3;
const PROTOCOLS: [&str; 2] = ["tcp", "udp"];

fn wasm_pod(name: &str, role: &str, host: u8, containers: &Value) -> String {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name, "role": role}},
        "spec": {"nodeName": format!("n{host}"), "restartPolicy": "Never", "containers": containers}})
    .to_string()
}

/// On each host, the servers `http-N`, `wasm-N` and `docker-N` with Services and host ports. On host 1, the clients.
fn deploy(lan: &Lan) {
    lan.push("tool");
    lan.push("unruly");
    let http = |ports: Value| json!([{"name": "c", "image": "registry.local/unruly:v1", "ports": ports}]);
    for host in [1, 2] {
        let [handler, wasm, docker] = ["http", "wasm", "docker"].map(|kind| format!("{kind}-{host}"));
        let ports = json!([{"name": "web", "containerPort": 80, "hostPort": 7002}]);
        let mut server: Value =
            serde_json::from_str(&wasm_pod(&handler, "server", host, &http(ports))).unwrap();
        server["spec"]["restartPolicy"] = json!("Always");
        server["spec"]["containers"][0]["readinessProbe"] =
            json!({"httpGet": {"port": 80, "path": "/count"}});
        lan.apply(&server.to_string());
        lan.k(&format!("expose pod {handler} --port 80"));
        lan.k(&format!("create ingress {handler} --rule={handler}.default.localhost/*={handler}:80"));
        let sockets = [("echo", "TCP"), ("answer", "UDP")].map(|(verb, protocol)| {
            json!({"name": verb, "image": "registry.local/tool:v1", "args": [verb, "0.0.0.0:7946"],
                "ports": [{"containerPort": 7946, "hostPort": 7001, "protocol": protocol}]})
        });
        lan.apply(&wasm_pod(&wasm, "server", host, &json!(sockets)));
        let mut pod = docker_pod(&docker, host, &format!("{PEER} serve 7946"));
        pod["metadata"]["labels"]["role"] = json!("server");
        let port = |protocol| json!({"containerPort": 7946, "hostPort": 7000, "protocol": protocol});
        pod["spec"]["containers"][0]["ports"] = json!(["TCP", "UDP"].map(port));
        lan.apply(&pod.to_string());
        service(lan, &wasm, 30010 + u16::from(host));
        service(lan, &docker, 30020 + u16::from(host));
    }
    for role in ["allowed", "blocked"] {
        let mut handler: Value =
            serde_json::from_str(&wasm_pod(&format!("{role}-http"), role, 1, &http(json!([])))).unwrap();
        handler["metadata"]["annotations"] = json!({"isopod.dev/egress": "*"});
        lan.apply(&handler.to_string());
        let mut pod = docker_pod(role, 1, "sleep 3600");
        pod["metadata"]["labels"]["role"] = json!(role);
        lan.apply(&pod.to_string());
    }
    lan.k("wait pod --all --for=condition=Ready --timeout=120s");
}

fn policy(lan: &Lan, name: &str, spec: &Value) {
    let object = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec});
    lan.apply(&object.to_string());
}

fn role(name: &str) -> Value {
    json!({"matchLabels": {"role": name}})
}

/// A `wasi:http` request of a client pod.
fn fetch(lan: &Lan, role: &str, target: &str) -> String {
    from_its_node(lan, ("default", &format!("{role}-http")), &format!("fetch?{target}/count")).unwrap()
}

#[track_caller]
fn await_fetch(lan: &Lan, role: &str, target: &str, start: &str) {
    eventually(&format!("{role} gets {start:?} from {target}"), || {
        let response = fetch(lan, role, target);
        if response.starts_with(start) { Ok(()) } else { Err(response) }
    });
}

/// The Services and pod addresses of these kinds of servers.
fn targets(lan: &Lan, kinds: &[&str]) -> Vec<String> {
    let names = kinds.iter().flat_map(|kind| [1, 2].map(|host| format!("{kind}-{host}")));
    names.flat_map(|name| [pod_ip(lan, &name), name]).collect()
}

/// Sends TCP and UDP from a Docker pod to each target. Returns the number of replies, and the replies.
fn from_docker(lan: &Lan, role: &str, targets: &[String]) -> (usize, String) {
    let calls = targets.iter().flat_map(|target| {
        PROTOCOLS.map(|protocol| {
            format!("({PEER} {protocol} {target} 7946 >/tmp/out 2>&1 && echo {protocol} {target}) &")
        })
    });
    let replies = exec(lan, role, &format!("{} wait", calls.collect::<Vec<_>>().join(" "))).unwrap();
    (replies.lines().count(), replies)
}

/// The socket results of a new Wasm pod, right from its start. A datagram that another node denies gets no reply at
/// all, so the blocked client sends none there.
fn from_sockets(lan: &Lan, name: &str, role: &str) -> Vec<String> {
    let calls =
        ["wasm-1", "wasm-2", "docker-1", "docker-2"].into_iter().flat_map(|to| [("ask", to), ("tell", to)]);
    let calls = calls.filter(|(verb, to)| role == "allowed" || *verb == "ask" || to.ends_with('1'));
    let containers: Vec<Value> = calls
        .map(|(verb, to)| json!({"name": format!("{verb}-{to}"), "image": "registry.local/tool:v1", "args": [verb, format!("{to}:7946"), "hi"]}))
        .collect();
    lan.apply(&wasm_pod(name, role, 1, &json!(containers)));
    lan.k(&format!("wait pod/{name} --for=jsonpath={{.status.phase}}=Succeeded --timeout=60s"));
    let lines: Vec<String> = lan
        .k(&format!("logs {name} --all-containers"))
        .lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect();
    assert_eq!(lines.len(), containers.len(), "{lines:?}");
    lines
}

fn check_pods(lan: &Lan, phase: &str) {
    for target in targets(lan, &["http"]) {
        await_fetch(lan, "blocked", &target, "403");
        await_fetch(lan, "allowed", &target, "200");
    }
    assert_has(&fetch(lan, "blocked", "http-2"), &[&format!("{phase} is denied by a NetworkPolicy")]);
    let sockets = targets(lan, &["wasm", "docker"]);
    eventually("the allowed client reaches every socket", || match from_docker(lan, "allowed", &sockets) {
        (16, _) => Ok(()),
        (_, replies) => Err(replies),
    });
    assert_eq!(from_docker(lan, "blocked", &sockets), (0, String::new()));
    exec(lan, "allowed", "wget -qO- http://http-1/count && wget -qO- http://http-2/count").unwrap();
    exec(lan, "blocked", "wget -qO- http://http-1/count || wget -qO- http://http-2/count").unwrap_err();
    let allowed = from_sockets(lan, &format!("{phase}-allowed"), "allowed");
    assert!(allowed.iter().all(|line| line == "hi, hi" || line.starts_with("docker-")), "{allowed:?}");
    let denied = from_sockets(lan, &format!("{phase}-blocked"), "blocked");
    assert!(
        denied.iter().all(|line| line.starts_with("not connected") || line.starts_with("not sent")),
        "{denied:?}"
    );
}

/// Node ports to both nodes' pods, host ports, the ingress address and the public listener.
fn check_clients(lan: &Lan) {
    let ports = [7000, 7001, 30011, 30012, 30021, 30022];
    let lines: Vec<String> = ports
        .iter()
        .flat_map(|port| PROTOCOLS.map(|protocol| format!("{protocol} 192.0.2.1 {port}")))
        .collect();
    let spawn = |line: &String| {
        peer(lan, OUTSIDER, line).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let outsiders: Vec<_> = lines.iter().map(spawn).collect();
    for (line, mut outsider) in lines.iter().zip(outsiders) {
        eventually(line, || succeeded(run(&mut peer(lan, CLIENT, line), "")));
        assert!(!outsider.wait().unwrap().success(), "{line}");
    }
    for (host, port) in
        [("http-1", 8080), ("http-2", 8080), ("http-1", 8081), ("http-2", 8081), ("any", 7002)]
    {
        let args = ["-H", &format!("Host: {host}.default.localhost"), &format!("192.0.2.1:{port}/count")];
        lan.curl(CLIENT, &args).unwrap();
        assert_has(&lan.curl(OUTSIDER, &args).unwrap_err(), &["403", "ingress is denied by a NetworkPolicy"]);
    }
    from_its_node(lan, ("default", "http-1"), "count").expect("a pod's own node is always allowed");
    lan.k("get --raw /api/v1/namespaces/default/pods/http-2/proxy/count");
}

fn check_reports(lan: &Lan, object: &str, node: &str, phase: &str) {
    let metrics = lan.k(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics"));
    assert_has(
        &metrics,
        &[&format!(r#"isopod_proxy_denials_total{{namespace="default",reason="{phase}"}}"#)],
    );
    eventually("`why` names the policy", || {
        let why = lan.isopod(&["why", object]).ok();
        let parts =
            [format!("limited by networkpolicy/{phase}"), format!("no rule of NetworkPolicy \"{phase}\"")];
        if parts.iter().all(|part| why.contains(part)) { Ok(()) } else { Err(why) }
    });
}

/// A connection of the blocked client to the other node, whose process ends when the connection does.
fn hold_connection(lan: &Lan) -> Running {
    const SCRIPT: &str = "import socket; s = socket.create_connection(('wasm-2', 7946)); s.send(b'hi\\n'); \
                          print(s.recv(9).decode(), flush=True); s.recv(9)";
    eventually("the blocked client connects", || {
        let mut command = lan.kubectl_at(lan.api);
        command.args(["exec", "blocked", "--", "/usr/bin/python3", "-c", SCRIPT]);
        let mut held = Running(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        let mut reply = String::new();
        BufReader::new(held.0.stdout.as_mut().unwrap()).read_line(&mut reply).unwrap();
        if reply == "hi, hi\n" { Ok(held) } else { Err(reply) }
    })
}

fn check_egress(lan: &Lan) {
    let mut held = hold_connection(lan);
    policy(lan, "egress", &json!({"podSelector": role("blocked"), "policyTypes": ["Egress"]}));
    let peers = json!([{"podSelector": role("server")}, {"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.3/32"]}}]);
    policy(
        lan,
        "allowed",
        &json!({"podSelector": role("allowed"), "policyTypes": ["Egress"], "egress": [{"to": peers}]}),
    );
    eventually("the open connection is reset", || held.0.try_wait().unwrap().ok_or_else(String::new));
    check_pods(lan, "egress");
    check_reports(lan, "pod/blocked-http", "n1", "egress");
    std::fs::write(lan.path("count"), "outside\n").unwrap();
    let _servers = [CLIENT, OUTSIDER].map(|host| web_server(lan, host));
    await_fetch(lan, "allowed", "192.0.2.100:9000", "200");
    await_fetch(lan, "allowed", "192.0.2.3:9000", "no response");
    await_fetch(lan, "blocked", "192.0.2.100:9000", "no response");
    lan.k("label --overwrite pod blocked-http role=other");
    for target in ["http-1", "http-2", "192.0.2.3:9000"] {
        await_fetch(lan, "blocked", target, "200");
    }
    lan.k("label --overwrite pod blocked-http role=blocked");
    lan.k("delete networkpolicy --all");
}

#[test]
#[ignore = "needs root"]
fn policies_hold_on_every_path_and_after_a_restart_without_the_api() {
    // Declared first, so that the nodes stop before their daemons.
    let mut daemons = Vec::new();
    let mut lan = Lan::new(3);
    lan.member(1, &[]);
    let docker = lan.hosts.within(1, isopod_tests::dockerd::Dockerd::start);
    lan.node(
        1,
        &[
            "--docker",
            docker.socket().to_str().unwrap(),
            "--ingress",
            "192.0.2.1:8080",
            "--http-listen",
            "192.0.2.1:8081",
        ],
    );
    daemons.extend([docker, docker_node(&mut lan, 2)]);
    deploy(&lan);
    await_fetch(&lan, "blocked", "http-2", "200");
    check_egress(&lan);

    let peers = json!([{"podSelector": role("allowed")}, {"ipBlock": {"cidr": "192.0.2.100/32"}}]);
    let ports = json!([{"port": "web"}, {"port": 7946}, {"port": 7900, "endPort": 7999, "protocol": "UDP"}]);
    policy(
        &lan,
        "ingress",
        &json!({"podSelector": role("server"), "ingress": [{"from": peers, "ports": ports}]}),
    );
    for target in ["http-1", "http-2"] {
        eventually("the node has the new policy", || {
            let response = fetch(&lan, "blocked", target);
            if response.contains("ingress is denied") { Ok(()) } else { Err(response) }
        });
    }
    check_pods(&lan, "ingress");
    check_clients(&lan);
    check_reports(&lan, "service/http-2", "n2", "ingress");

    // The node writes its cache every second, and the checks above have waited longer for denied datagrams.
    lan.kill("m1");
    lan.start("n2");
    eventually("the restarted node serves the allowed client", || {
        let denied = lan.curl(OUTSIDER, &["192.0.2.2:7002/count"]).expect_err("never allowed");
        lan.curl(CLIENT, &["192.0.2.2:7002/count"])?;
        if denied.contains("denied by a NetworkPolicy") { Ok(()) } else { Err(denied) }
    });
}
