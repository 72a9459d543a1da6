//! Joining a cluster with a token: which machines are admitted, what is sent to the cluster, and what a node persists
//! across a restart.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use isopod_tests::command::{Running, isopod};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::node::{Node, await_ready, token};
use isopod_tests::{Ranges, eventually, run};

#[test]
fn a_node_joins_with_a_token_runs_pods_and_needs_none_to_start_again() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ranges = Ranges::claim();
    let [_, pods, _, services] = ranges.args() else { panic!("two ranges with their flags") };
    let begin = StartMode::InitWith(vec!["--service-cidr".into(), services.clone()]);
    let server = Server::start(&directory.path().join("server"), &begin).expect("it starts");
    let (api, token) = (server.api(), token(&server, "node"));
    let data_dir = directory.path().join("node");
    let joining = ["--server", &api, "--token", &token, "--name", "n1", "--pod-cidr", pods];
    let node = Node::start(&data_dir, &joining);
    await_ready(&server, "n1", "True");
    let hello = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/");
    server.isopod(&["push", &format!("{hello}hello.wasm"), "registry.local/hello:v1"]).ok();
    server.kubectl(&["apply", "-f", &format!("{hello}hello.yaml")]).ok();
    let rolled_out = ["rollout", "status", "deployment/hello", "-n", "hello", "--timeout=60s"];
    server.kubectl(&rolled_out).ok();
    server.kubectl(&["logs", "-n", "hello", "deployment/hello"]).ok();

    drop(node);
    let _node = Node::start(&data_dir, &[]);
    await_ready(&server, "n1", "True");
    eventually("its pods run again", || {
        let restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
        let found = server.kubectl(&["get", "pods", "-n", "hello", "-o", restarts]).ok();
        if found == "1 1 1" { Ok(()) } else { Err(found) }
    });

    // An existing node's name cannot be reused, and pod ranges must not overlap.
    let other = directory.path().join("other");
    let refused = run(&mut Node::command(&other, &joining), "").err();
    assert!(refused.contains("node n1 already exists"), "{refused}");
    let overlapping = ["--server", &api, "--token", &token, "--name", "n2", "--pod-cidr", pods];
    let refused = run(&mut Node::command(&other, &overlapping), "").err();
    assert!(refused.contains("node n1 has") && refused.contains("overlaps"), "{refused}");
    assert!(!other.join("node.json").exists());
}

#[test]
fn a_rejected_node_gets_the_reason() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let server = Server::start(&directory.path().join("server"), &StartMode::Init).expect("it starts");
    let (api, for_servers, for_nodes) = (server.api(), token(&server, "server"), token(&server, "node"));
    let data_dir = directory.path().join("node");
    let refused = |args: &[&str]| run(&mut Node::command(&data_dir, args), "").err();
    let error = refused(&[]);
    assert!(error.contains("isopod token create --role node"), "{error}");
    let error = refused(&["--server", &api, "--token", &for_servers, "--name", "n"]);
    assert!(error.contains("the token is not for a node"), "{error}");
    let error = refused(&["--server", &api, "--token", &for_nodes, "--name", "N!"]);
    assert!(error.contains("invalid node name"), "{error}");
    let error = refused(&["--server", &api, "--token", &for_nodes, "--name", "n", "--address", "192.0.2.1"]);
    assert!(error.contains("is not an address of this machine"), "{error}");
    let error = refused(&["--server", "127.0.0.1:1", "--token", &for_nodes, "--name", "n"]);
    assert!(error.contains("cannot connect to 127.0.0.1:1"), "{error}");
    // A token of another cluster: its CA hash does not match, so the secret is never sent.
    let foreign = Server::start(&directory.path().join("stranger"), &StartMode::Init).expect("it starts");
    let error = refused(&["--server", &foreign.api(), "--token", &for_nodes, "--name", "n"]);
    assert!(error.contains("is not trusted"), "{error}");
    assert!(!data_dir.join("node.json").exists());
}

/// Proxies `connections` connections to `target`. On the first, only the TLS handshake is passed back: the response is
/// read and discarded, and then the connection is closed.
fn lossy_proxy(target: String, connections: usize) -> (String, std::thread::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let passing = std::thread::spawn(move || {
        for turn in 0..connections {
            let (client, _) = listener.accept().expect("a connection");
            let server = TcpStream::connect(&target).expect("the member listens");
            pass(&client, &server, turn == 0);
        }
    });
    (address, passing)
}

/// A response is longer than this; the TLS messages that follow the handshake are not.
const RESPONSE_BYTES_MIN: usize = 1000;

fn pass(client: &TcpStream, server: &TcpStream, drops_response: bool) {
    let client_writes = Arc::new(AtomicU32::new(0));
    let clone = |stream: &TcpStream| stream.try_clone().expect("a socket can be shared");
    let (mut from, mut to, counter) = (clone(client), clone(server), client_writes.clone());
    let there = std::thread::spawn(move || {
        let mut buffer = [0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            counter.fetch_add(1, Ordering::SeqCst);
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        // It may be closed already.
        drop(to.shutdown(Shutdown::Write));
    });
    let (mut buffer, mut dropped) = ([0; 16 << 10], 0);
    let (mut from, mut to) = (clone(server), clone(client));
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        // The client's first write is its ClientHello.
        if drops_response && client_writes.load(Ordering::SeqCst) > 1 {
            dropped += length;
            if dropped > RESPONSE_BYTES_MIN {
                break;
            }
        } else if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    for stream in [client, server] {
        drop(stream.shutdown(Shutdown::Both));
    }
    there.join().expect("the other direction does not panic");
}

#[test]
fn a_member_whose_answer_was_lost_asks_again_and_has_its_token_not_wasted() {
    let plane = ControlPlane::start(1);
    let founder = &plane.servers[0];
    let (address, passing) = lossy_proxy(founder.api(), 2);
    let joined =
        Server::start(&plane.new_dir(), &StartMode::Join(address, founder.token())).expect("it joins");
    founder.await_voters(2);
    assert!(joined.log().contains("join request failed; retrying"), "{}", joined.log());
    assert!(founder.log().contains("repeated its join request"), "{}", founder.log());
    passing.join().expect("nothing panics");
}

#[test]
fn a_join_that_was_killed_is_repeated_with_the_same_token() {
    let plane = ControlPlane::start(1);
    let (founder, directory) = (&plane.servers[0], plane.new_dir());
    let ((address, passing), token) = (lossy_proxy(founder.api(), 1), founder.token());
    let mut command = Command::new(isopod());
    command.args(["server", "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--join", &address]);
    let first =
        Running(command.env("ISOPOD_TOKEN", &token).arg("--data-dir").arg(&directory).spawn().unwrap());
    passing.join().expect("nothing panics");
    drop(first);
    assert!(!directory.join("member.json").exists() && founder.members().len() == 2);
    let _joined = Server::start(&directory, &StartMode::Join(founder.api(), token)).expect("it joins");
    founder.await_voters(2);
    assert_eq!(founder.members().len(), 2);
}
