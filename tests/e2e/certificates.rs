//! Names, renewal, expiry and rotation of certificates, and members that move (docs/certificates.md).

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use isopod_tests::clock::Clock;
use isopod_tests::command::run;
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::eventually;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use serde_json::Value;

use super::encryption::{STORED, files_with};

const DAY: i64 = 86_400;

fn expiry(server: &Server, certificate: &str) -> i64 {
    let metrics = server.kubectl(&["get", "--raw", "/metrics"]).ok();
    let name = format!("isopod_certificate_expiration_timestamp_seconds{{certificate=\"{certificate}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&name)).expect("the metric exists").parse().unwrap()
}

#[test]
fn the_admin_kubeconfig_renews_itself_and_others_can_be_issued() {
    let (directory, clock) = (tempfile::tempdir().unwrap(), Clock::new());
    let data_dir = directory.path().join("data");
    let found = |san: &str| StartMode::InitWith(vec![format!("--tls-san={san}")]);
    assert!(
        Server::start(&data_dir, &found("api.example:6443"))
            .err()
            .unwrap()
            .contains("without scheme or port")
    );
    let (name, library) = clock.variable();
    let sans = found("api.example,*.lb.example,192.0.2.100");
    let mut server = Server::start_with(&data_dir, &sans, (name, &library)).unwrap();
    for (name, is_valid) in
        [("api.example", true), ("a.lb.example", true), ("192.0.2.100", true), ("b", false)]
    {
        let outcome = server.kubectl(&["get", "--raw", "/api", "--tls-server-name", name]);
        assert_eq!(outcome.success, is_valid, "{name}: {}", outcome.stderr);
    }

    let merged = directory.path().join("kube/config");
    let merged = merged.to_str().unwrap();
    let issue = |args: &[&str]| {
        server.isopod(&[&["kubeconfig", "--data-dir", data_dir.to_str().unwrap()], args].concat())
    };
    issue(&["--merge", merged]).ok();
    issue(&["--merge", merged, "--name", "jane", "--user", "jane", "--group", "dev", "--ttl", "2h"]).ok();
    assert!(issue(&["--server", "api.example:443"]).ok().contains("server: https://api.example:443\n"));
    assert!(issue(&["--user", "system:node:a"]).err().contains("system:"));
    let whoami = |server: &Server, args: &[&str]| {
        server.kubectl(
            &[&["--kubeconfig", merged, "auth", "whoami", "-o", "jsonpath={..username}"], args].concat(),
        )
    };
    assert_eq!(whoami(&server, &[]).ok(), "isopod-admin");
    let jane = whoami(&server, &["--context", "jane"]);
    assert_eq!((&*jane.stdout, &*jane.stderr), ("jane", ""));
    clock.set(6600);
    let warned = whoami(&server, &["--context", "jane"]).stderr;
    assert!(warned.contains("Warning: your client certificate expires at"), "{warned}");

    server.kubectl(&["config", "set-credentials", "added", "--token=kept"]).ok();
    let (first, before) = (expiry(&server, "admin"), fs::read(server.kubeconfig()).unwrap());
    assert!(expiry(&server, "ca") > first + 3000 * DAY);
    clock.set(130 * DAY);
    eventually("it is renewed", || {
        (fs::read(server.kubeconfig()).unwrap() != before).then_some(()).ok_or_else(String::new)
    });
    assert!(expiry(&server, "admin") >= first + 130 * DAY);
    clock.set(3400 * DAY);
    eventually("the log warns", || {
        server.log().contains("the cluster's CA expires at").then_some(()).ok_or_else(|| server.log())
    });
    server.kill();
    server.restart(&[]);
    let token = "jsonpath={.users[?(@.name=='added')].user.token}";
    assert_eq!(server.kubectl(&["config", "view", "--raw", "-o", token]).ok(), "kept");
    server.kubectl(&["get", "namespaces"]).ok();
}

#[test]
fn members_that_all_moved_find_each_other_with_peer_flags() {
    let mut plane = ControlPlane::start(3);
    plane.servers[0].kubectl(&["create", "configmap", "kept"]).ok();
    eventually("a key is set", || succeeded(plane.servers[0].isopod(&["kv", "set", "store", "key", "old"])));
    let directories: Vec<_> = plane.servers.drain(..).map(|server| server.data_dir().to_owned()).collect();
    let mistyped = StartMode::Resume(vec!["--peer=nobody=127.0.0.1:1".to_owned()]);
    let error = Server::start(&directories[0], &mistyped).err().unwrap();
    assert!(error.contains("its members are member-1, member-2, member-3"), "{error}");
    // Each member gets new ports, so it can only be given the addresses of those that started before it.
    for directory in &directories {
        let flags = plane.servers.iter().map(|server| format!("--peer={}={}", server.name(), server.peers()));
        let moved = Server::start(directory, &StartMode::Resume(flags.collect())).unwrap();
        plane.servers.push(moved);
    }
    plane.servers[0].await_voters(3);
    for server in &plane.servers {
        eventually("the new address is recorded", || {
            let members = server.members();
            members
                .iter()
                .any(|own| own["peerAddress"] == server.peers())
                .then_some(())
                .ok_or(format!("{members:?}"))
        });
        server.kubectl(&["get", "configmap", "kept"]).ok();
        eventually("a key is set", || succeeded(server.isopod(&["kv", "set", "store", "key", "new"])));
    }
}

/// Stops a loop when dropped, even if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs `steps` while a client writes to member 2 and reaches the pod through node 5, without a single failure.
fn without_downtime(lan: &Lan, steps: impl FnOnce()) {
    let stopped = AtomicBool::new(false);
    let (mut write, mut request) = (lan.kubectl_at(2), lan.hosts.command(CLIENT, "curl"));
    write.args(["annotate", "namespace", "default", "--overwrite", "a=b"]);
    request.args(["-sSf", "-m", "30", "192.0.2.5:30080"]);
    let mut commands: [Command; 2] = [write, request];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stopped.load(Relaxed) {
                commands.iter_mut().for_each(|command| drop(run(command, "").ok()));
                std::thread::park_timeout(std::time::Duration::from_millis(200));
            }
        });
        let _stop = Stop(&stopped);
        steps();
    });
}

#[track_caller]
fn await_pending(lan: &Lan, members: &[&str]) {
    eventually("only these members are pending", || {
        let status: Value =
            serde_json::from_str(&succeeded(lan.isopod(&["ca", "status", "-o", "json"]))?).unwrap();
        let is_so = status["pendingMembers"] == Value::from(members) && status["pendingNodes"][0].is_null();
        is_so.then_some(()).ok_or_else(|| status.to_string())
    });
}

#[track_caller]
fn await_trusted(lan: &Lan, count: usize) {
    let read = |path: &str| fs::read_to_string(lan.path(path)).unwrap_or_default();
    eventually("everyone trusts that many CAs", || {
        let published =
            succeeded(lan.kubectl(&["get", "configmap", "kube-root-ca.crt", "-o", "jsonpath={.data.*}"]))?;
        let all = [published, read("m2/pki/ca.crt"), read("n4/rotated-ca.crt"), read("n5/rotated-ca.crt")];
        let counts = all.map(|pem| pem.matches("BEGIN CERTIFICATE").count());
        (counts == [count; 4]).then_some(()).ok_or(format!("{counts:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn the_ca_is_rotated_without_downtime() {
    let mut lan = Lan::new(6);
    (1..=3).for_each(|host| lan.member(host, &[]));
    lan.node(4, &[]);
    lan.push("hello");
    lan.apply(&format!(
        "
{{apiVersion: v1, kind: Secret, metadata: {{name: password}}, data: {{VALUE: {STORED}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: hello, labels: {{app: hello}}}}
spec: {{nodeName: n4, containers: [{{name: c, image: 'registry.local/hello:v1', envFrom: [{{secretRef: {{name: password}}}}]}}]}}
"
    ));
    lan.k("create service nodeport hello --tcp 80:80 --node-port 30080");
    lan.node(5, &[]);
    eventually("the pod serves through the link", || lan.curl(CLIENT, &["192.0.2.5:30080"]));
    let (old_config, old_ca) = (lan.path("old.kubeconfig"), lan.path("old.crt"));
    fs::copy(lan.path("m1/admin.kubeconfig"), &old_config).unwrap();
    fs::copy(lan.path("m1/pki/ca.crt"), &old_ca).unwrap();
    let old =
        |lan: &Lan| lan.kubectl(&["--kubeconfig", old_config.to_str().unwrap(), "get", "--raw", "/api"]);
    let old_token = lan.token("node");
    assert!(lan.isopod(&["ca", "finish"]).err().contains("no CA rotation is running"));

    // A member that is down keeps the rotation from finishing, and the others resume it after being killed.
    lan.stop("m3");
    without_downtime(&lan, || {
        lan.isopod(&["ca", "rotate"]).ok();
        await_pending(&lan, &["member-3"]);
        await_trusted(&lan, 2);
        old(&lan).ok();
        assert!(lan.isopod(&["ca", "finish", "--force"]).err().contains("member-3"));
    });
    lan.start("m3");
    lan.await_member(3);
    lan.start("m1");
    lan.await_member(1);
    let join = ["node", "--name=n6", "--docker=none", "--server=192.0.2.3:6443", "--token", &old_token];
    lan.spawn("n6", 6, &join);
    lan.await_condition("node/n6", "Ready", "True");
    without_downtime(&lan, || {
        await_pending(&lan, &[]);
        lan.isopod(&["ca", "finish"]).ok();
        await_trusted(&lan, 1);
    });
    old(&lan).err();
    // A client that trusts only the old CA still accepts the API, through the cross-certificate.
    lan.curl(CLIENT, &["--cacert", old_ca.to_str().unwrap(), "https://192.0.2.1:6443/version"]).unwrap();

    // New connections of every kind work without the old CA.
    ["m2", "n5"].iter().for_each(|name| lan.start(name));
    lan.await_member(2);
    eventually("the pod serves through a new link", || lan.curl(CLIENT, &["192.0.2.5:30080"]));
    eventually("logs are read", || succeeded(lan.kubectl(&["logs", "hello"])));
    eventually("the restarted node responds", || {
        succeeded(lan.kubectl(&["get", "--raw", "/api/v1/nodes/n5/proxy/pods"]))
    });
    let cache = lan.path("n4/cache");
    assert_eq!((files_with(&cache, "secrets/password").len(), files_with(&cache, STORED).len()), (1, 0));
}
