//! Nodes survive outages of the control plane.

use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::eventually;
use isopod_tests::lan::{Lan, succeeded};

/// The host of the node.
const NODE: u8 = 4;

pub(super) const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: c, image: 'registry.local/unruly:v1', ports: [{containerPort: 80}]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
";

const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      volumes: [{name: config, configMap: {name: db}}]
      containers:
      - name: c
        image: registry.local/unruly:v1
        imagePullPolicy: Always
        ports: [{containerPort: 80}]
        envFrom: [{secretRef: {name: db}}, {configMapRef: {name: absent, optional: true}}]
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80}]}
";

const READ_TOKEN: &str = "/read?/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Members on the first hosts, and one node that uses the first and serves `web`.
fn cluster(members: u8) -> Lan {
    let mut lan = Lan::new(NODE);
    (1..=members).for_each(|host| lan.member(host, &[]));
    lan.node(NODE, &["--ingress", "127.0.0.1:8080"]);
    lan.push("unruly");
    lan.apply(WEB);
    await_response(&lan, "web", "/", "calm");
    lan
}

fn get(lan: &Lan, service: &str, path: &str) -> Result<String, String> {
    lan.curl(
        NODE,
        &["-H", &format!("Host: {service}.default.localhost"), &format!("http://127.0.0.1:8080{path}")],
    )
}

/// Waits until `fetch` returns a text that contains `part`.
#[track_caller]
pub(super) fn await_text(part: &str, fetch: impl Fn() -> Result<String, String>) -> String {
    eventually(part, || fetch().and_then(|text| if text.contains(part) { Ok(text) } else { Err(text) }))
}

#[track_caller]
fn await_response(lan: &Lan, service: &str, path: &str, part: &str) -> String {
    await_text(part, || get(lan, service, path))
}

/// Shows that the node's watches and status writes work.
#[track_caller]
fn roll_out(lan: &Lan, version: &str) {
    eventually("the API takes writes", || {
        succeeded(lan.kubectl(&["set", "env", "deployment/web", &format!("VERSION={version}")]))
    });
    lan.k("rollout status deployment/web --timeout=60s");
    await_response(lan, "web", "/ambient", version);
}

fn deploy_database(lan: &Lan) {
    lan.k("create secret generic db --from-literal=PASSWORD=sesame");
    lan.k("create configmap db --from-literal=mode=first");
    lan.apply(DATABASE);
    await_response(lan, "db", "/write?/data/file", "done");
    await_cached(lan);
}

fn await_cached(lan: &Lan) {
    // Batches are written in order, so the cache has everything once it has a later object.
    lan.k("create service clusterip marker --tcp=80");
    await_text("services/default/marker", || {
        std::fs::read_to_string(lan.path("n4/cache/objects.log")).map_err(|error| error.to_string())
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_resumes_after_its_only_member_was_paused() {
    let lan = cluster(1);
    lan.signal("m1", "STOP");
    let paused = Instant::now();
    eventually("the pause is over", || {
        get(&lan, "web", "/").expect("pods serve without the API");
        if paused.elapsed() > Duration::from_secs(30) { Ok(()) } else { Err(String::new()) }
    });
    lan.signal("m1", "CONT");
    roll_out(&lan, "resumed");
    lan.await_condition("node/n4", "Ready", "True");
}

#[test]
#[ignore = "needs root"]
fn a_node_leaves_a_member_without_quorum() {
    let mut lan = cluster(3);
    eventually("all members vote", || {
        let list = succeeded(lan.isopod(&["member", "list"]))?;
        if list.to_lowercase().contains("learner") { Err(list) } else { Ok(()) }
    });
    lan.hosts.partition(1, &[2, 3]);
    lan.api = 2;
    roll_out(&lan, "moved");
    assert_eq!(lan.k("get events -A --field-selector reason=NodeNotReady -o name"), "");
}

#[test]
#[ignore = "needs root"]
fn a_node_restarted_without_members_serves_from_disk_and_reconciles() {
    let mut lan = cluster(1);
    deploy_database(&lan);
    let token = await_response(&lan, "db", READ_TOKEN, "ey");
    for path in ["n4/cache", "n4/cache/objects.log"] {
        assert_eq!(lan.path(path).metadata().unwrap().permissions().mode() & 0o077, 0, "{path}");
    }
    lan.hosts.partition(NODE, &[1]);
    for end in [Lan::kill, Lan::stop] {
        end(&mut lan, "n4");
        lan.start("n4");
        await_response(&lan, "db", "/ambient", "sesame");
        await_response(&lan, "db", "/read?/data/file", "written");
        await_response(&lan, "db", "/read?/config/mode", "first");
        await_response(&lan, "db", READ_TOKEN, &token);
        await_response(&lan, "db", "/fetch?web/", "calm");
        // This guest opens its directories for the first time, and has no token yet.
        await_response(&lan, "web", "/ambient", "HOSTNAME");
    }
    let log = lan.log("n4");
    assert!(log.contains("waiting for the API") && log.contains("192.0.2.1:6443"), "{log}");

    lan.k(r#"patch configmap db -p {"data":{"mode":"second"}}"#);
    let address = lan.k("get pod -l app=web -o jsonpath={.items[0].status.podIP}");
    lan.curl(NODE, &[&address]).expect("the pod has kept its address");
    lan.k("delete pod -l app=web --force");
    lan.hosts.heal();
    await_response(&lan, "db", "/read?/config/mode", "second");
    eventually("the deleted pod stops", || lan.curl(NODE, &[&address]).err().ok_or_else(String::new));
    lan.k("wait pod/db-0 --for=jsonpath={.status.containerStatuses[0].restartCount}=1 --timeout=60s");
    roll_out(&lan, "reconciled");
}

#[test]
#[ignore = "needs root"]
fn a_pod_whose_end_was_reported_is_not_started_from_disk() {
    let mut lan = cluster(1);
    deploy_database(&lan);
    let address = lan.k("get pod db-0 -o jsonpath={.status.podIP}");
    lan.k("cordon n4");
    lan.k("delete pod db-0 --timeout=60s");
    lan.kill("n4");
    lan.kill("m1");
    lan.start("n4");
    await_response(&lan, "web", "/", "calm");
    assert!(lan.curl(NODE, &[&address]).is_err());
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_damaged_cache_waits_for_the_api() {
    let mut lan = cluster(1);
    lan.kill("m1");
    lan.kill("n4");
    std::fs::write(lan.path("n4/cache/objects.log"), "garbage\n").unwrap();
    lan.start("n4");
    await_text("discarding the node's cache", || Ok(lan.log("n4")));
    await_text("waiting for the API", || Ok(lan.log("n4")));
    lan.start("m1");
    await_response(&lan, "web", "/", "calm");
}

#[test]
#[ignore = "needs root"]
fn pods_ended_by_shutdown_show_as_terminated_and_replicas_are_removed() {
    let mut lan = cluster(1);
    lan.k("run bare --image=registry.local/unruly:v1 --port=80");
    lan.await_condition("pod/bare", "Ready", "True");
    let replica = lan.k("get pod -l app=web -o name");
    lan.stop("n4");
    let row = lan.k("get pod bare");
    assert!(row.contains("Terminated"), "{row}");
    lan.k(&format!("wait --for=delete {replica} --timeout=60s"));
}

#[test]
#[ignore = "needs root"]
fn a_node_restarted_without_members_adopts_its_docker_containers() {
    let docker = Dockerd::start();
    let mut lan = Lan::new(NODE);
    lan.member(1, &[]);
    lan.node(NODE, &["--ingress", "127.0.0.1:8080", "--docker", &docker.socket().display().to_string()]);
    lan.k(&format!("run files --image={BUSYBOX} --port=80 --expose -- httpd -f -h /etc"));
    await_response(&lan, "files", "/hosts", "localhost");
    await_cached(&lan);
    let containers = docker.docker(&["ps", "-q"]).ok();
    lan.kill("m1");
    lan.start("n4");
    await_response(&lan, "files", "/hosts", "localhost");
    assert_eq!(docker.docker(&["ps", "-q"]).ok(), containers);
}
