//! A malicious pod fails alone: its neighbour keeps responding. `bench/src/neighbours.rs` measures the latency.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use isopod_tests::{Cluster, eventually};

use crate::kubectl::deploy_hello;
use crate::numbers::Load;

/// Concurrent requests per attack.
const AT_A_TIME: usize = 3;

/// The attacks that terminate: the path, the expected status, and the beginning of the response.
const ATTACKS: [(&str, u16, &str); 6] = [
    ("/hog", 500, ""),
    ("/recurse", 500, ""),
    ("/host-memory?headers", 500, ""),
    ("/handles", 500, ""),
    ("/flood?20000", 200, "flooded"),
    ("/storm?100", 200, "100 answered"),
];

/// The attacker, and `back.ns`, the target of its request storms.
const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: unruly, labels: {app: unruly}}
spec: {containers: [{name: c, image: 'registry.local/unruly:v1', resources: {limits: {memory: 64Mi}}}]}
---
{apiVersion: v1, kind: Service, metadata: {name: unruly}, spec: {selector: {app: unruly}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: ns}}
---
apiVersion: v1
kind: Pod
metadata: {name: back, namespace: ns, labels: {app: back}}
spec: {containers: [{name: c, image: 'registry.local/hello:v1'}]}
---
{apiVersion: v1, kind: Service, metadata: {name: back, namespace: ns}, spec: {selector: {app: back}, ports: [{port: 80}]}}
";

#[track_caller]
fn assert_hello_responds(cluster: &Cluster, beside: &str) {
    let (status, body) = cluster.curl("hello", "hello", "/");
    assert!(status == 200 && body.starts_with("Hello from hello-"), "beside {beside}: {status} {body}");
}

#[test]
fn hello_answers_beside_every_attack_of_a_neighbour() {
    let mut cluster = Cluster::start();
    deploy_hello(&cluster);
    cluster.push_guest("unruly");
    cluster.apply(PODS);
    for (service, namespace) in [("hello", "hello"), ("back", "ns"), ("unruly", "default")] {
        eventually(&format!("{service} answers"), || match cluster.curl(service, namespace, "/") {
            (200, _) => Ok(()),
            (status, body) => Err(format!("{status} {body}")),
        });
    }

    let spinners = [(); AT_A_TIME].map(|()| Load::at(&cluster, "unruly", "/spin-aloud"));
    eventually("all of them spin", || {
        assert_hello_responds(&cluster, "endless loops");
        let log = cluster.kubectl(&["logs", "unruly"]).ok();
        if log.matches("it spins").count() == AT_A_TIME { Ok(()) } else { Err(log) }
    });
    (0..20).for_each(|_| assert_hello_responds(&cluster, "endless loops"));
    drop(spinners);

    for (path, status, beginning) in ATTACKS {
        std::thread::scope(|scope| {
            let attackers = [(); AT_A_TIME].map(|()| scope.spawn(|| cluster.curl("unruly", "default", path)));
            while !attackers.iter().all(|attacker| attacker.is_finished()) {
                assert_hello_responds(&cluster, path);
            }
            for attacker in attackers {
                let response = attacker.join().expect("an attacker does not panic");
                assert!(response.0 == status && response.1.starts_with(beginning), "{path}: {response:?}");
            }
        });
        assert_hello_responds(&cluster, path);
    }
    assert!(cluster.is_running(), "the process is the one that was started");
    let restarts = "jsonpath={.items[*].status.containerStatuses[0].restartCount}";
    assert_eq!(cluster.kubectl(&["get", "pods", "-n", "hello", "-o", restarts]).ok(), "0 0 0");
    assert_eq!(cluster.kubectl(&["get", "pods", "-o", restarts]).ok(), "0", "only its requests fail");
}

#[test]
fn a_client_of_a_service_that_stops_reading_is_closed() {
    const BYTES: u64 = 200_000_000;
    let cluster = Cluster::start();
    cluster.push_guest("unruly");
    // Without root, a node cannot listen on port 80.
    cluster.apply(&PODS.replacen("{port: 80}", "{port: 8080, targetPort: 80}", 1));
    cluster.await_response("unruly", "/");
    let address = cluster.field("service/unruly", "{.spec.clusterIP}:8080");
    let mut client =
        eventually("it connects", || TcpStream::connect(&address).map_err(|error| error.to_string()));
    write!(client, "GET /large?{BYTES} HTTP/1.1\r\nHost: unruly\r\nConnection: close\r\n\r\n").unwrap();
    // The kernel's table has a line for each end of the connection. Only the server's begins with the Service's address.
    let [server, own] = [client.peer_addr(), client.local_addr()].map(|address| match address.unwrap() {
        std::net::SocketAddr::V4(at) => {
            format!("{:08X}:{:04X}", u32::from_ne_bytes(at.ip().octets()), at.port())
        }
        other => panic!("{other} is not IPv4"),
    });
    let is_open =
        || std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&format!("{server} {own} 01"));
    let deadline = Instant::now() + Duration::from_secs(150);
    // A read of a changing table can miss a line.
    while (0..3).any(|_| is_open()) {
        assert!(Instant::now() < deadline, "the connection stays open");
        std::thread::park_timeout(Duration::from_secs(1));
    }
    let mut received = Vec::new();
    drop(client.read_to_end(&mut received));
    assert!(received.starts_with(b"HTTP/1.1 200") && (received.len() as u64) < BYTES, "{}", received.len());
}
