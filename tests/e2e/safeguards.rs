//! Starts that would split the cluster or reuse another machine's identity are refused, and interrupted ones can be
//! retried.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::node::{Node, await_ready, token};
use isopod_tests::{Ranges, eventually, run};

const NODE: &str = "--with-node --docker=none --eviction-hard=nodefs.available<1Mi";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn with(line: &str) -> StartMode {
    StartMode::Resume(line.split_whitespace().map(str::to_owned).collect())
}

#[track_caller]
fn refused(directory: &Path, line: &str) -> String {
    Server::start(directory, &with(line)).err().expect("it is refused")
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").arg(from).arg(to), "").ok();
}

#[track_caller]
fn await_text(read: impl Fn() -> String, text: &str) {
    eventually(text, || Some(read()).filter(|all| !all.contains(text)).map_or(Ok(()), Err));
}

#[test]
fn a_new_cluster_is_forced_once_and_never_beside_a_quorum() {
    let mut plane = ControlPlane::start(3);
    plane.servers[0].kill();
    plane.servers[1].kill();
    let directories = [0, 1].map(|index| plane.servers[index].data_dir().to_owned());
    let error = refused(&directories[0], "--force-new-cluster");
    assert!(error.contains("the cluster has a quorum with member-3"), "{error}");
    plane.servers.truncate(1);
    plane.servers[0].restart(&["--force-new-cluster"]);
    plane.servers[0].await_voters(1);
    let error = refused(&directories[1], "--force-new-cluster");
    assert!(error.contains("member-1 already runs a recovered cluster"), "{error}");

    // The flag stays, and this member starts first after a power failure.
    plane.grow();
    plane.servers.iter_mut().for_each(Server::kill);
    plane.servers[0].restart(&["--force-new-cluster"]);
    assert!(plane.servers[0].log().contains("--force-new-cluster was used at an earlier start"));
    plane.servers[1].restart(&[]);
    plane.servers[0].await_voters(2);

    plane.servers.iter_mut().for_each(Server::kill);
    plane.servers[0].restart(&[]);
    plane.servers[0].kill();
    plane.servers[0].restart(&["--force-new-cluster"]);
    plane.servers[0].await_voters(1);
}

#[test]
fn a_copy_of_a_running_member_is_refused() {
    let mut plane = ControlPlane::start(1);
    plane.servers[0].await_voters(1);
    let other = plane.new_dir().with_extension("copy");
    plane.servers[0].kill();
    copy(plane.servers[0].data_dir(), &other);
    plane.servers[0].restart(&[]);
    let error = refused(&other, "");
    assert!(error.contains(&format!("member-1 is already running at {}", plane.servers[0].api())), "{error}");
}

#[test]
fn a_second_process_with_a_nodes_identity_is_refused() {
    let (ranges, directory) = (Ranges::claim(), tempfile::tempdir().unwrap());
    let plane = ControlPlane::init(ranges.args().to_vec());
    let (server, [own, other]) = (&plane.servers[0], ["own", "copy"].map(|name| directory.path().join(name)));
    let (api, token) = (server.api(), token(server, "node"));
    let _node = Node::start(&own, &["--server", &api, "--token", &token, "--name", "n1"]);
    await_ready(server, "n1", "True");
    server.kubectl(&words("wait -n kube-node-lease lease/n1 --for=create")).ok();
    let error = run(&mut Node::command(&own, &[]), "").err();
    assert!(error.contains("is in use by another process"), "{error}");
    fs::create_dir(&other).unwrap();
    copy(&own.join("node.json"), &other);
    let error = run(&mut Node::command(&other, &["--address", "127.0.0.3"]), "").err();
    assert!(error.contains("node n1 is already running at 127.0.0.1"), "{error}");

    let wrong = r#"{"status":{"addresses":[{"type":"InternalIP","address":"127.0.0.3"}]}}"#;
    server.kubectl(&["patch", "node/n1", "--subresource=status", "-p", wrong]).ok();
    await_text(|| server.kubectl(&words("get node/n1 -o wide")).ok(), "127.0.0.1");
}

#[test]
fn a_join_whose_node_would_fail_changes_nothing_and_a_failing_node_leaves_its_member_up() {
    let ranges = Ranges::claim();
    let flags = format!("{} {NODE} --node-name=n1", ranges.args().join(" "));
    let mut plane = ControlPlane::init(flags.split(' ').map(str::to_owned).collect());
    let (taken, directory) = (TcpListener::bind("127.0.0.1:0").unwrap(), plane.new_dir());
    let (port, token) = (taken.local_addr().unwrap(), plane.servers[0].token());
    let join = format!("--join {} --token {token}", plane.servers[0].api());
    // The tunnel is open, which shows the member that the node is running.
    eventually("the node responds", || {
        isopod_tests::lan::succeeded(
            plane.servers[0].kubectl(&words("get --raw /api/v1/nodes/n1/proxy/healthz")),
        )
    });
    for (flags, expected) in [
        ("--node-name=n1".to_owned(), "node n1 is running in another process".to_owned()),
        ("--node-name=N!".to_owned(), "invalid node name".to_owned()),
        (format!("--node-name=n2 --node-pod-cidr={}", ranges.args()[3]), "overlaps".to_owned()),
        (format!("--node-name=n2 --http-listen={port}"), format!("cannot listen on {port}")),
    ] {
        let error = refused(&directory, &format!("{join} {NODE} {flags}"));
        assert!(error.contains(&expected), "{flags}: {error}");
        assert!(!directory.exists() && plane.servers[0].members().len() == 1, "{flags}");
    }
    plane.servers.push(Server::start(&directory, &with(&join)).unwrap());
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", plane.servers[1].pid())).unwrap();
    assert!(arguments.contains("--join") && !arguments.contains(&token), "{arguments}");
    plane.servers[0].await_voters(2);

    for (flags, expected) in [
        ("--node-name=N!".to_owned(), "invalid node name".to_owned()),
        (format!("--node-name=n2 --http-listen={port}"), port.to_string()),
    ] {
        plane.servers[1].kill();
        plane.servers[1].restart(&words(&format!("{NODE} {flags}")));
        await_text(|| plane.servers[1].log(), &expected);
        plane.servers[1].await_voters(2);
    }
    drop(taken);
    await_ready(&plane.servers[0], "n2", "True");
}

#[test]
fn a_stop_or_restart_during_a_reload_is_not_lost() {
    for signal in ["-USR2", "-TERM"] {
        let directory = tempfile::tempdir().unwrap();
        let [log, notify, data] = ["log", "notify", "data"].map(|name| directory.path().join(name));
        let (_systemd, output) = (UnixDatagram::bind(&notify).unwrap(), File::create(&log).unwrap());
        let mut command = Command::new(isopod());
        command
            .args(words("server --init --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --data-dir"))
            .arg(data);
        command.env("NOTIFY_SOCKET", notify).stdin(Stdio::null()).stdout(output.try_clone().unwrap());
        let mut member = Running(command.stderr(output).spawn().unwrap());
        let (read, pid) = (|| fs::read_to_string(&log).unwrap(), member.0.id());
        await_text(read, "Next steps");
        // An open connection prolongs the reload.
        let api = read().split("https://").nth(1).unwrap().split_whitespace().next().unwrap().to_owned();
        let mut connection = TcpStream::connect(api).unwrap();
        connection.write_all(&[0x16]).unwrap();
        let script =
            format!("kill -HUP {pid}; until grep -q 'restarting;' {log:?}; do :; done; kill {signal} {pid}");
        run(Command::new("timeout").args(["60", "sh", "-c", &script]), "").ok();
        eventually("the process ends", || member.0.try_wait().unwrap().ok_or_else(read));
    }
}
