//! Sockets of WebAssembly pods: services with custom protocols, and the clients that can reach them (docs/wasm.md).

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use isopod_tests::{Cluster, eventually};

const KEEPER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/keeper");

/// Runs the tool as a pod to completion, and returns its log.
#[track_caller]
fn tool(cluster: &Cluster, pod: &str, args: &[&str]) -> String {
    run_guest(cluster, "tool", pod, args)
}

#[track_caller]
fn run_guest(cluster: &Cluster, guest: &str, pod: &str, args: &[&str]) -> String {
    let image = format!("--image=registry.local/{guest}:v1");
    let mut command = vec!["run", pod, &image, "--restart=Never", "--"];
    command.extend(args);
    cluster.kubectl(&command).ok();
    eventually(&format!("{pod} ends"), || {
        let phase = cluster.field(&format!("pod/{pod}"), "{.status.phase}");
        if matches!(phase.as_str(), "Succeeded" | "Failed") { Ok(()) } else { Err(phase) }
    });
    cluster.kubectl(&["logs", pod]).ok()
}

#[test]
fn keeper_a_raw_tcp_service_is_reached_by_pods_and_clients() {
    let cluster = Cluster::start();
    cluster.isopod(&["push", &format!("{KEEPER}/keeper.wasm"), "registry.local/keeper:v1"]).ok();
    cluster.push_guest("tool");
    cluster.kubectl(&["apply", "-f", &format!("{KEEPER}/keeper.yaml")]).ok();
    let available = "--for=condition=Available";
    cluster.kubectl(&["wait", "-n", "keeper", "deployment/keeper", available, "--timeout=60s"]).ok();

    // Another pod, by the Service's name.
    let log = eventually("the Service leads to it", || {
        let pod = format!("writer-{}", std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis());
        let log = tool(&cluster, &pod, &["ask", "keeper.keeper:6400", "set color green"]);
        if log.starts_with("not connected") { Err(log) } else { Ok(log) }
    });
    assert_eq!(log, "ok\n");

    // A WASI 0.3 client, which half-closes the connection after its request.
    cluster.push_guest("command3");
    let log = run_guest(&cluster, "command3", "reader", &["ask", "keeper.keeper:6400", "get color\n"]);
    assert_eq!(log, "green\n\n");

    // A client on this machine, by the Service's address.
    let address =
        cluster.kubectl(&["get", "svc", "-n", "keeper", "keeper", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    let mut stream = TcpStream::connect((address.as_str(), 6400)).expect("the Service's address answers");
    stream.write_all(b"get color\nget size\n").expect("it is read");
    let answers: Vec<String> = BufReader::new(stream).lines().take(2).map_while(Result::ok).collect();
    assert_eq!(answers, ["green", "none"]);

    // A destination that is not allowed, and how a developer finds out.
    let log = tool(&cluster, "outside", &["ask", "127.0.0.5:22", "hello"]);
    assert!(log.contains("not connected: access-denied"), "{log}");
    assert!(log.contains("egress to 127.0.0.5:22 is denied"), "{log}");
    let log = tool(&cluster, "greedy", &["echo", "0.0.0.0:9100"]);
    assert!(log.contains("on the ports that its spec declares as containerPort (none)"), "{log}");
}

/// Two pods that receive datagrams, with WASI 0.2 and 0.3, behind one Service.
const UDP_SERVERS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: two, labels: {app: names}}
spec: {containers: [{name: c, image: 'registry.local/tool:v1', args: [answer, '0.0.0.0:5300'], ports: [{containerPort: 5300, hostPort: 5301, hostIP: 127.0.0.9, protocol: UDP}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: three, labels: {app: names}}
spec: {containers: [{name: c, image: 'registry.local/command3:v1', args: [answer, '0.0.0.0:5300'], ports: [{containerPort: 5300, protocol: UDP}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: names}
spec: {selector: {app: names}, ports: [{port: 5353, targetPort: 5300, protocol: UDP}]}
";

#[test]
fn a_service_of_datagrams_answers_pods_and_clients() {
    let cluster = Cluster::start();
    for guest in ["tool", "command3"] {
        cluster.push_guest(guest);
    }
    cluster.apply(UDP_SERVERS);
    cluster.await_ready("two");
    cluster.await_ready("three");

    // A client on this machine, by the Service's address and by a port of the machine.
    let service = cluster.field("service/names", "{.spec.clusterIP}");
    for (address, port) in [(service.as_str(), 5353), ("127.0.0.9", 5301)] {
        let client = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        client.set_read_timeout(Some(Duration::from_millis(200))).expect("it can be set");
        client.connect((address, port)).expect("an address");
        let response = eventually(&format!("{address} answers"), || {
            let mut response = [0; 64];
            let received = client.send(b"hello").and_then(|_| client.recv(&mut response));
            received.map(|length| response[..length].to_vec()).map_err(|error| error.to_string())
        });
        assert_eq!(response, b"hello, hello");
    }

    // Pods, by the Service's name. They check that the reply comes from the Service's address.
    for guest in ["tool", "command3"] {
        let log = run_guest(&cluster, guest, &format!("{guest}-asks"), &["tell", "names:5353", "hello"]);
        assert_eq!(log, "hello, hello\n");
    }
    let log = tool(&cluster, "outside", &["tell", "127.0.0.5:53", "hello"]);
    assert!(log.contains("failed to send a datagram: egress to 127.0.0.5:53 is denied"), "{log}");
}
