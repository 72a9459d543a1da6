//! Egress: pods reach only the external hosts that are allowed for them or for all pods of their node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Options, eventually};

/// An external host that responds to every request. It stops with the test.
fn host() -> SocketAddr {
    host_at("127.99.0.1:0")
}

fn host_at(address: &str) -> SocketAddr {
    let listener = TcpListener::bind(address).expect("a free port");
    let at = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The head ends with an empty line.
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            let response = "HTTP/1.1 200 OK\r\ncontent-length: 8\r\nconnection: close\r\n\r\noutside\n";
            // The client may have disconnected.
            (&stream).write_all(response.as_bytes()).ok();
        }
    });
    at
}

/// A pod that makes outbound requests on demand and may reach `egress`, with a Service of the same name.
pub(crate) fn apply_client(cluster: &Cluster, name: &str, egress: &str) {
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}, annotations: {{{egress}}}}}
spec: {{containers: [{{name: c, image: 'registry.local/unruly:v1', ports: [{{containerPort: 80}}]}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}
"
    ));
    cluster.await_ready(name);
}

#[test]
fn a_pod_reaches_the_hosts_that_its_annotation_names() {
    let cluster = Cluster::shared();
    cluster.push_guest("unruly");
    let at = host();
    apply_client(&cluster, "granted", &format!("isopod.dev/egress: '{at}'"));
    apply_client(&cluster, "plain", "");
    let response = cluster.await_response("granted", &format!("/fetch?{at}/"));
    assert!(response.contains("outside"), "{response}");
    let response = cluster.await_response("plain", &format!("/fetch?{at}/"));
    assert!(response.contains("HttpRequestDenied"), "{response}");
    cluster.await_event(
        "plain",
        &format!("egress to {at} is denied: it is not in the cluster, and no rule allows it"),
    );

    let wrong = cluster.kubectl(&["annotate", "pod", "plain", "isopod.dev/egress=https://example.com"]);
    assert!(wrong.stderr.contains("is not an egress rule like api.example.com:443"), "{}", wrong.stderr);
}

#[test]
fn a_name_leads_to_the_machines_localhost_where_a_rule_names_it() {
    let cluster = Cluster::shared();
    cluster.push_guest("unruly");
    let port = host_at("127.0.0.1:0").port();
    let at = format!("host.isopod.internal:{port}");
    apply_client(&cluster, "granted", &format!("isopod.dev/egress: '{at}'"));
    apply_client(&cluster, "wildcard", "isopod.dev/egress: '*'");
    let response = cluster.await_response("granted", &format!("/fetch?{at}/"));
    assert!(response.contains("outside"), "{response}");
    let response = cluster.await_response("wildcard", &format!("/fetch?{at}/"));
    assert!(response.contains("HttpRequestDenied"), "{response}");
    eventually("the log names the annotation", || {
        let log = cluster.kubectl(&["logs", "wildcard"]).ok();
        if log.contains("isopod.dev/egress") { Ok(()) } else { Err(log) }
    });

    // With sockets, the name resolves to a placeholder address.
    let (tcp, udp) = (TcpListener::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let ports = [("ask", tcp.local_addr().unwrap().port()), ("tell", udp.local_addr().unwrap().port())];
    std::thread::spawn(move || {
        let (stream, _) = tcp.accept().unwrap();
        BufReader::new(&stream).lines().next();
        (&stream).write_all(b"database\n").unwrap();
        let (_, from) = udp.recv_from(&mut [0; 64]).unwrap();
        udp.send_to(b"database", from).unwrap();
    });
    cluster.push_guest("tool");
    for (verb, port) in ports {
        let at = format!("host.isopod.internal:{port}");
        let (image, rule) =
            ("--image=registry.local/tool:v1", format!("--annotations=isopod.dev/egress={at}"));
        cluster.kubectl(&["run", verb, image, &rule, "--restart=Never", "--", verb, &at, "hello"]).ok();
        eventually("the program responds", || match cluster.kubectl(&["logs", verb]).stdout {
            log if log == "database\n" => Ok(()),
            log => Err(log),
        });
    }

    let rule = format!("127.0.0.1:{port}");
    let warned = cluster.isopod(&["run", "registry.local/unruly:v1", "--egress", &rule]).stderr;
    assert!(warned.contains(&format!("{rule} has no effect")) && warned.contains(&at), "{warned}");
}

#[test]
fn every_pod_reaches_what_its_node_lets_all_reach() {
    let at = host();
    let args = vec!["--egress".to_owned(), format!("api.example.com:443,{at}")];
    let cluster = Cluster::with(Options { args, ..Options::default() });
    cluster.push_guest("unruly");
    apply_client(&cluster, "plain", "");
    let response = cluster.await_response("plain", &format!("/fetch?{at}/"));
    assert!(response.contains("outside"), "{response}");
}

#[test]
#[ignore = "needs root"]
fn a_docker_pod_reaches_the_hosts_that_its_annotation_names() {
    let docker = Dockerd::start();
    let cluster = super::docker::cluster(&docker);
    let at = host();
    for (name, egress) in [("granted", format!("isopod.dev/egress: '{at}'")), ("plain", String::new())] {
        cluster.apply(&format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, annotations: {{{egress}}}}}
spec: {{terminationGracePeriodSeconds: 0, containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '600']}}]}}
"
        ));
        cluster.await_ready(name);
    }
    let ask =
        |pod: &str| cluster.kubectl(&["exec", pod, "--", "wget", "-q", "-O", "-", &format!("http://{at}/")]);
    eventually("the host answers", || match ask("granted") {
        response if response.stdout == "outside\n" => Ok(()),
        response => Err(response.stderr),
    });
    let response = ask("plain");
    assert!(!response.success && response.stdout.is_empty(), "{}", response.stdout);
}
