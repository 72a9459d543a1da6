//! The node lifecycle: a lost node's pods are replaced, a healthy node is unaffected by member failures, and its
//! certificates are renewed.

use std::collections::BTreeSet;
use std::path::Path;

use isopod_tests::ask::guest;
use isopod_tests::control_plane::{ControlPlane, Server};
use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::node::{Node, await_ready, token};
use isopod_tests::{Cluster, Ranges, eventually};
use serde_json::Value;
use tempfile::TempDir;

/// A cluster of one member whose nodes have addresses of their own.
pub(crate) struct Fixture {
    directory: TempDir,
    ranges: Ranges,
    pub(crate) plane: ControlPlane,
}

impl Fixture {
    #[track_caller]
    pub(crate) fn start(more: &[&str]) -> Fixture {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let ranges = Ranges::claim();
        let [_, _, flag, services] = ranges.args() else { panic!("two ranges with their flags") };
        let mut args = vec![flag.clone(), services.clone()];
        args.extend(more.iter().map(|arg| (*arg).to_owned()));
        Fixture { plane: ControlPlane::init(args), directory, ranges }
    }

    fn server(&self) -> &Server {
        &self.plane.servers[0]
    }

    fn data_dir(&self, node: &str) -> std::path::PathBuf {
        self.directory.path().join(node)
    }

    /// Joins a node through the first member. `part` selects its subnet of the pod range.
    #[track_caller]
    pub(crate) fn join(&self, name: &str, part: u8) -> Node {
        self.join_with(name, part, &[])
    }

    #[track_caller]
    fn join_with(&self, name: &str, part: u8, more: &[&str]) -> Node {
        let base = self.ranges.args()[1].split('.').nth(1).expect("an address has four parts").to_owned();
        let (range, api) = (format!("127.{base}.{}.0/20", part * 16), self.server().api());
        let token = token(self.server(), "node");
        let args = ["--server", &api, "--token", &token, "--name", name, "--pod-cidr", &range];
        let node = Node::start(&self.data_dir(name), &[&args, more].concat());
        await_ready(self.server(), name, "True");
        node
    }

    #[track_caller]
    fn deploy(&self, replicas: &str) {
        let hello = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/");
        self.server().isopod(&["push", &format!("{hello}hello.wasm"), "registry.local/hello:v1"]).ok();
        self.server().kubectl(&["apply", "-f", &format!("{hello}hello.yaml")]).ok();
        scale(self.server(), replicas);
    }
}

/// Scales the sample, and waits until all its pods are ready.
#[track_caller]
fn scale(server: &Server, replicas: &str) {
    let replicas = format!("--replicas={replicas}");
    server.kubectl(&["scale", "-n", "hello", "deployment/hello", &replicas]).ok();
    server.kubectl(&["rollout", "status", "-n", "hello", "deployment/hello", "--timeout=60s"]).ok();
}

/// Names and nodes of the pods that are not terminating.
fn pods(server: &Server) -> BTreeSet<(String, String)> {
    let list = server.kubectl(&["get", "pods", "-n", "hello", "-o", "json"]).ok();
    let list: Value = serde_json::from_str(&list).expect("JSON");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pods = list["items"].as_array().expect("a list").iter();
    let staying = pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    staying.map(|pod| (text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"]))).collect()
}

/// The contents of the node's `node.json`.
fn identity(data_dir: &Path) -> Value {
    let text = std::fs::read(data_dir.join("node.json")).expect("the node has joined");
    serde_json::from_slice(&text).expect("JSON")
}

/// The connection annotation of the node's Lease; empty if it is absent.
fn connection(server: &Server, node: &str) -> String {
    let path = "jsonpath={.metadata.annotations.isopod\\.dev/connection}";
    server.kubectl(&["get", "lease", "-n", "kube-node-lease", node, "-o", path]).stdout
}

#[track_caller]
fn await_connection(server: &Server, node: &str, before: &str) -> String {
    eventually("the node is connected anew", || match connection(server, node) {
        now if !now.is_empty() && now != "over" && now != before => Ok(now),
        now => Err(now),
    })
}

#[test]
fn pods_of_a_lost_node_are_replaced_and_those_of_others_stay() {
    let mut fixture = Fixture::start(&[]);
    let (_one, two) = (fixture.join("n1", 0), fixture.join("n2", 1));
    fixture.deploy("4");
    let before = pods(fixture.server());
    assert_eq!(before.iter().map(|(_, node)| node).collect::<BTreeSet<_>>().len(), 2, "{before:?}");

    // A restart of the member causes no evictions.
    let connections = ["n1", "n2"].map(|node| await_connection(fixture.server(), node, ""));
    fixture.plane.servers[0].kill();
    fixture.plane.servers[0].restart(&[]);
    for (node, old) in ["n1", "n2"].iter().zip(&connections) {
        await_connection(fixture.server(), node, old);
        await_ready(fixture.server(), node, "True");
    }
    assert_eq!(pods(fixture.server()), before);

    drop(two);
    await_ready(fixture.server(), "n2", "Unknown");
    eventually("all pods are on the other node", || {
        let now = pods(fixture.server());
        let is_there = now.len() == 4 && now.iter().all(|(_, node)| node == "n1");
        if is_there { Ok(()) } else { Err(format!("{now:?}")) }
    });
    fixture.server().kubectl(&["rollout", "status", "-n", "hello", "deployment/hello", "--timeout=60s"]).ok();
    let (lost, _) = before.iter().find(|(_, node)| node == "n2").expect("both nodes had pods");
    let why = fixture.server().isopod(&["why", "-n", "hello", &format!("pod/{lost}")]).ok();
    assert!(why.contains("Its node/n2 is not ready: "), "{why}");
    let kept = pods(fixture.server()).intersection(&before).count();
    assert_eq!(kept, before.iter().filter(|(_, node)| node == "n1").count(), "those of n1 were let be");

    // The node returns as a normal node, and terminates its old pods.
    let _two = Node::start(&fixture.data_dir("n2"), &[]);
    await_ready(fixture.server(), "n2", "True");
    eventually("the old pods are gone", || {
        let names = fixture.server().kubectl(&["get", "pods", "-n", "hello", "-o", "name"]).ok();
        let taints = fixture.server().kubectl(&["get", "node", "n2", "-o", "jsonpath={.spec.taints}"]).ok();
        if names.lines().count() == 4 && taints.is_empty() { Ok(()) } else { Err(names + &taints) }
    });
}

#[test]
fn a_node_goes_on_when_the_member_that_let_it_in_is_gone() {
    let mut fixture = Fixture::start(&[]);
    let node = fixture.join("n1", 0);
    fixture.deploy("1");
    fixture.plane.grow();
    fixture.plane.grow();
    let apis: BTreeSet<String> = fixture.plane.servers.iter().map(Server::api).collect();
    let dir = fixture.data_dir("n1");
    let await_known = |apis: &BTreeSet<String>| {
        eventually("the node knows the members", || {
            let servers = identity(&dir)["servers"].clone();
            let servers: BTreeSet<String> = serde_json::from_value(servers).expect("a list of texts");
            if servers == *apis { Ok(()) } else { Err(format!("{servers:?} for {apis:?}")) }
        });
    };
    await_known(&apis);
    let slices = ["get", "endpointslices", "-n", "default", "-l", "kubernetes.io/service-name=kubernetes"];
    let ports = [&slices[..], &["-o", "jsonpath={.items[*].ports[*].port}"]].concat();
    let ports = fixture.server().kubectl(&ports).ok();
    assert!(apis.iter().all(|api| ports.contains(api.rsplit(':').next().expect("a port"))), "{ports}");

    let old = await_connection(fixture.server(), "n1", "");
    let name = fixture.server().name();
    fixture.plane.servers[1].isopod(&["member", "remove", &name]).ok();
    let mut first = fixture.plane.servers.remove(0);
    first.kill();
    await_connection(fixture.server(), "n1", &old);
    scale(fixture.server(), "2");
    await_known(&fixture.plane.servers.iter().map(Server::api).collect());

    // Also after a restart without `--server`.
    drop(node);
    let _node = Node::start(&dir, &[]);
    await_ready(fixture.server(), "n1", "True");
    scale(fixture.server(), "3");
}

#[test]
fn the_certificates_of_a_node_are_renewed_before_they_end() {
    let fixture = Fixture::start(&["--node-certificate-ttl", "15s"]);
    let node = fixture.join("n1", 0);
    fixture.deploy("1");
    let dir = fixture.data_dir("n1");
    let certificates = || {
        let identity = identity(&dir);
        ["clientCertificatePem", "serverCertificatePem"]
            .map(|name| identity[name].as_str().expect("PEM").to_owned())
    };
    let mut seen = vec![certificates()];
    // Each certificate lasts for two renewals, so after three the first has expired.
    while seen.len() < 4 {
        seen.push(eventually("there are new certificates", || {
            let now = certificates();
            if seen.contains(&now) { Err("the old ones".to_owned()) } else { Ok(now) }
        }));
    }
    scale(fixture.server(), "2");
    // The node serves the new certificate, and the API accepts the new one when the node reconnects.
    fixture.server().kubectl(&["logs", "-n", "hello", "deployment/hello"]).ok();
    drop(node);
    let _node = Node::start(&dir, &[]);
    scale(fixture.server(), "3");
}

#[test]
fn a_node_that_is_stopped_ends_its_pods_in_order_and_says_so() {
    let fixture = Fixture::start(&[]);
    let (_one, mut two) = (fixture.join("n1", 0), fixture.join("n2", 1));
    fixture.deploy("4");
    let server = fixture.server();
    let unruly = guest("unruly").display().to_string();
    server.isopod(&["push", &unruly, "registry.local/unruly:v1"]).ok();
    // Both take a while to stop; the second is system-critical.
    let pod = |name: &str, class: &str| {
        format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: hello}}
spec:
  nodeName: n2
  {class}
  containers: [{{name: c, image: 'registry.local/unruly:v1', lifecycle: {{preStop: {{sleep: {{seconds: 2}}}}}}}}]
"
        )
    };
    let pods = pod("plain", "") + "---" + &pod("system", "priorityClassName: system-cluster-critical");
    server.kubectl_with(&["apply", "-f", "-"], &pods).ok();
    let get = |object: &str, path: &str| {
        let path = format!("jsonpath={path}");
        server.kubectl(&["get", "-n", "hello", object, "-o", &path]).stdout
    };
    for name in ["plain", "system"] {
        server.kubectl(&["wait", "-n", "hello", &format!("pod/{name}"), "--for=condition=Ready"]).ok();
    }
    two.terminate();
    let ready =
        "{.status.conditions[?(@.type=='Ready')].reason}: {.status.conditions[?(@.type=='Ready')].message}";
    eventually("the node says that it ends", || match get("node/n2", ready) {
        said if said == "KubeletNotReady: node is shutting down" => Ok(()),
        said => Err(said),
    });
    let ended = "{.status.phase} {.status.reason} {.status.conditions[?(@.type=='DisruptionTarget')].reason} {.status.message}";
    let wanted =
        "Failed Terminated TerminationByKubelet Pod was terminated in response to imminent node shutdown.";
    eventually("the plain pod ends", || match get("pod/plain", ended) {
        said if said == wanted => Ok(()),
        said => Err(said),
    });
    eventually("the other pod ends too", || match get("pod/system", ended) {
        said if said == wanted => Ok(()),
        said => Err(said),
    });
    let finished = "{.status.containerStatuses[0].state.terminated.finishedAt}";
    let (plain, system) = (get("pod/plain", finished), get("pod/system", finished));
    assert!(!plain.is_empty() && plain < system, "it ends after the others: {plain:?}, {system:?}");
    assert!(two.await_exit());
    eventually("all of the sample is on the other node", || {
        let now: Vec<_> = pods_running(server);
        if now.len() == 4 && now.iter().all(|node| node == "n1") { Ok(()) } else { Err(format!("{now:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_stopped_lets_its_docker_pods_end_in_order() {
    let docker = Dockerd::start();
    let fixture = Fixture::start(&[]);
    let mut node = fixture.join_with("n1", 0, &["--docker", &docker.socket().display().to_string()]);
    let said = tempfile::tempdir().expect("a temporary directory");
    let pod = format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: orderly}}
spec:
  containers:
  - name: c
    image: {BUSYBOX}
    command: [sh, -c, 'trap \"sleep 1; echo goodbye > /said/last; exit 0\" TERM; echo > /said/up; sleep 600 & wait']
    volumeMounts: [{{name: said, mountPath: /said}}]
  volumes: [{{name: said, hostPath: {{path: {}}}}}]
",
        said.path().display()
    );
    let server = fixture.server();
    server.kubectl_with(&["apply", "-f", "-"], &pod).ok();
    server.kubectl(&["wait", "pod/orderly", "--for=condition=Ready", "--timeout=60s"]).ok();
    let up = said.path().join("up");
    eventually("the trap is set", || if up.exists() { Ok(()) } else { Err("no file yet".to_owned()) });
    node.terminate();
    assert!(node.await_exit());
    let last = std::fs::read_to_string(said.path().join("last"));
    assert_eq!(last.expect("it was asked to end, and had the time"), "goodbye\n");
    assert_eq!(docker.docker(&["ps", "--quiet"]).ok(), "", "none runs on");
    let ended = "jsonpath={.status.phase} {.status.reason}";
    assert_eq!(server.kubectl(&["get", "pod", "orderly", "-o", ended]).ok(), "Failed Terminated");
}

/// The nodes of the sample's pods that are running and not terminating.
fn pods_running(server: &Server) -> Vec<String> {
    let path = "jsonpath={range .items[?(@.status.phase=='Running')]}{.metadata.deletionTimestamp} {.spec.nodeName}\n{end}";
    let list = server.kubectl(&["get", "pods", "-n", "hello", "-l", "app=hello", "-o", path]).ok();
    list.lines().filter_map(|line| line.strip_prefix(' ')).map(str::to_owned).collect()
}

#[test]
fn a_reboot_is_reported() {
    let mut cluster = Cluster::start();
    let earlier = r#"{"status": {"nodeInfo": {"bootID": "earlier"}}}"#;
    cluster.kubectl(&["patch", "node", "isopod", "--subresource=status", "-p", earlier]).ok();
    cluster.kill_and_restart();
    let event = cluster.await_event("isopod", "Rebooted: Node isopod has been rebooted, boot id: ");
    assert!(!event.contains("earlier"), "{event}");
}

/// A pod whose container prints a number and exits immediately on each run.
const RESTARTING_POD: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {A: b}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: again}
spec:
  containers:
  - name: c
    image: registry.local/tool:v1
    args: [count, '0']
    envFrom: [{configMapRef: {name: settings}}]
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

#[test]
fn a_container_starts_again_with_its_claim_token_and_variables_while_the_api_is_away() {
    let mut fixture = Fixture::start(&[]);
    let _node = fixture.join("n1", 0);
    let server = fixture.server();
    server.isopod(&["push", &guest("tool").display().to_string(), "registry.local/tool:v1"]).ok();
    server.kubectl_with(&["apply", "-f", "-"], RESTARTING_POD).ok();
    let uid = server.kubectl(&["get", "pod/again", "-o", "jsonpath={.metadata.uid}"]).ok();
    let logs = fixture.data_dir("n1").join(format!("logs/default_again_{uid}/c"));
    let await_run = |run: u32| {
        eventually(&format!("run {run} says its number"), || {
            let said = std::fs::read_to_string(logs.join(format!("{run}.log"))).unwrap_or_default();
            if said.contains(" stdout ") { Ok(()) } else { Err(said) }
        });
    };
    // The next run waits for its back-off.
    await_run(1);
    fixture.plane.servers[0].kill();
    await_run(2);
}

#[test]
fn a_rejoined_node_reports_the_missing_directory_of_a_claim_until_it_is_back() {
    let fixture = Fixture::start(&[]);
    let (node, server, data) = (fixture.join("n1", 0), fixture.server(), fixture.data_dir("n1"));
    server.isopod(&["push", &guest("tool").display().to_string(), "registry.local/tool:v1"]).ok();
    let apply = || server.kubectl_with(&["apply", "-f", "-"], RESTARTING_POD).ok();
    let delete = || server.kubectl(&["delete", "pod/again", "--force"]).ok();
    let await_contains = |what: &str, path: &str, wanted: &str| {
        eventually(&format!("{what} tells of {wanted}"), || {
            let value = server.kubectl(&["get", what, "-o", &format!("jsonpath={path}")]).ok();
            if value.contains(wanted) { Ok(()) } else { Err(value) }
        });
    };
    apply();
    await_contains("pod/again", "{.status.phase}", "Running");
    let volume = server.kubectl(&["get", "pvc/data", "-o", "jsonpath={.spec.volumeName}"]).ok();
    let (directory, aside) = (data.join("claims").join(volume), data.join("aside"));
    drop(node);
    delete();
    server.kubectl(&["delete", "node/n1"]).ok();
    std::fs::remove_file(data.join("node.json")).expect("the node has joined");
    std::fs::rename(&directory, &aside).expect("the directory was made");
    let _node = fixture.join("n1", 0);
    apply();
    await_contains("events", "{.items[*].message}", "is missing since this node rejoined");
    std::fs::rename(&aside, &directory).expect("the directory can be put back");
    delete();
    apply();
    await_contains("pod/again", "{.status.phase}", "Running");
}
