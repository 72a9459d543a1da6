//! The built-in key-value store: its CLI, access and quotas, and its data through changes of members.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use isopod_tests::ask::guest;
use isopod_tests::command::isopod;
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::disk::SmallDisk;
use isopod_tests::lan::succeeded;
use isopod_tests::wait::WAIT_TIMEOUT;
use isopod_tests::{Cluster, Outcome, eventually, run};

use crate::kubectl::assert_has;
use crate::node_life::Fixture;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn key_value_data_is_managed_with_the_cli_under_rbac_and_quotas() {
    let mut cluster = Cluster::start();
    let kv = |cluster: &Cluster, line: &str| cluster.isopod(&words(&format!("kv {line} -n my-shop")));
    assert_has(&kv(&cluster, "list").err(), &[r#"namespaces "my-shop" not found"#]);
    cluster.kubectl(&words("create namespace my-shop")).ok();
    assert_has(&kv(&cluster, "get carts a").err(), &[r#"key "a" not found in store carts"#]);
    assert!(!cluster.data_dir().join("kv").exists(), "an unused store has no files");

    kv(&cluster, "set deploy/web n -1").ok();
    kv(&cluster, "set carts b\x1b 2").ok();
    let mut from_stdin = Command::new(isopod());
    from_stdin
        .env("KUBECONFIG", cluster.banner_field("kubeconfig"))
        .args(words("kv set carts a -f - -n my-shop"));
    run(&mut from_stdin, "\x1b[2J\n").ok();
    assert_has(&run(&mut from_stdin, &"x".repeat((1 << 20) + 1)).err(), &["at most 1048576 bytes"]);
    cluster.kill_and_restart();
    assert_eq!(kv(&cluster, "get carts a").ok(), "\x1b[2J\n");
    assert_eq!(kv(&cluster, "get deployment/web n").ok(), "-1");
    assert_eq!(kv(&cluster, "list carts").ok(), "a\nb\\u{1b}\n");
    assert_has(&kv(&cluster, "list").ok(), &["carts", "deployment/web"]);
    assert_eq!(cluster.isopod(&words("kv list carts")).ok(), "", "another namespace");

    check_access(&cluster);

    cluster.kubectl(&words("annotate namespace my-shop isopod.dev/key-value-quota=800")).ok();
    assert_has(
        &kv(&cluster, "set carts c 3").err(),
        &["quota of namespace my-shop, 800 bytes", "kubectl annotate"],
    );
    kv(&cluster, "delete carts a").ok();
    kv(&cluster, "set carts c 3").ok();
    kv(&cluster, "delete carts --all").ok();
    assert_eq!(kv(&cluster, "list carts").ok(), "");
    let metrics = || cluster.kubectl(&words("get --raw /metrics")).ok();
    let usage = r#"isopod_kv_used_bytes{namespace="my-shop"}"#;
    assert_has(&metrics(), &[usage, "isopod_kv_quota_rejections_total 1"]);

    cluster.kubectl(&words("delete namespace my-shop")).ok();
    cluster.kubectl(&words("create namespace my-shop")).ok();
    assert_eq!(kv(&cluster, "list").ok(), "");
    eventually("the old data is deleted", || {
        Some(metrics()).filter(|text| text.contains(usage)).map_or(Ok(()), Err)
    });
}

fn check_access(cluster: &Cluster) {
    let call = |user: &str, path: &str| {
        let body = if path.ends_with("read") { r#"{"reads":[{"exists":"a"}]}"# } else { r#"{"writes":[]}"# };
        let line = format!("--as {user} create --raw /isopod/v1/namespaces/{path} -f -");
        succeeded(cluster.kubectl_with(&words(&line), body))
    };
    for line in [
        "create rolebinding vera --clusterrole view --user vera",
        "create rolebinding eda --clusterrole edit --user eda",
        "create rolebinding ron --role reader --user ron",
    ] {
        cluster.kubectl(&words(&format!("{line} -n my-shop"))).ok();
    }
    cluster.apply(
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: reader, namespace: my-shop},
          rules: [{apiGroups: [isopod.dev], resources: [keyvaluestores], resourceNames: [carts], verbs: [get]}]}",
    );
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: default},
          spec: {nodeName: n1, containers: [{name: c, image: registry.local/none:v1}]}}",
    );
    eventually("the role edit is aggregated", || call("eda", "my-shop/keyvaluestores/carts/write"));
    let node = "system:node:n1 --as-group system:nodes";
    for (user, path, is_allowed) in [
        ("eda", "default/keyvaluestores/carts/read", false),
        ("vera", "my-shop/keyvaluestores/carts/read", false),
        ("ron", "my-shop/keyvaluestores/carts/read", true),
        ("ron", "my-shop/keyvaluestores/carts/write", false),
        ("ron", "my-shop/keyvaluestores/deployment.web/read", false),
        (node, "default/keyvaluestores/carts/write", true),
        (node, "my-shop/keyvaluestores/carts/read", false),
    ] {
        match call(user, path) {
            Ok(response) => assert!(is_allowed, "{user} {path}: {response}"),
            Err(error) => assert!(!is_allowed && error.contains("Forbidden"), "{user} {path}: {error}"),
        }
    }
    let recover = words("--as eda create --raw /isopod/v1/keyvaluestores/recover -f -");
    assert_has(&cluster.kubectl_with(&recover, "{}").err(), &["keyvaluestores/recover"]);
}

fn kv(server: &Server, line: &str) -> Outcome {
    server.isopod(&words(&format!("kv {line}")))
}

#[track_caller]
fn await_value(server: &Server, key: &str, expected: &str) {
    let value = eventually("the member serves reads", || succeeded(kv(server, &format!("get s {key}"))));
    assert_eq!(value, expected);
}

#[track_caller]
fn set(server: &Server, key: &str, value: &str) {
    eventually("the member serves writes", || succeeded(kv(server, &format!("set s {key} {value}"))));
}

fn has_metric(server: &Server, line: &str) -> bool {
    server.kubectl(&words("get --raw /metrics")).stdout.lines().any(|metric| metric == line)
}

#[track_caller]
fn await_voters(servers: &[Server]) {
    let line = format!("isopod_kv_voters {}", servers.len());
    eventually(&line, || {
        servers.iter().all(|server| has_metric(server, &line)).then_some(()).ok_or_else(String::new)
    });
}

#[track_caller]
fn lose_data(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.data_dir().join("kv")).expect("the member has key-value data");
}

#[test]
fn key_value_data_follows_members_that_join_lose_it_and_leave() {
    let mut plane = ControlPlane::start(1);
    set(&plane.servers[0], "first", "1");
    plane.grow();
    plane.grow();
    await_voters(&plane.servers);
    await_value(&plane.servers[2], "first", "1");

    // The first member must fetch the data like any other, and must not create the group again.
    lose_data(&mut plane.servers[0]);
    plane.servers[0].restart(&[]);
    await_value(&plane.servers[0], "first", "1");
    await_voters(&plane.servers);

    // Two of three copies are lost. The API keeps working, and the last copy can be recovered.
    set(&plane.servers[2], "second", "2");
    plane.servers[..2].iter_mut().for_each(lose_data);
    plane.servers[..2].iter_mut().for_each(|server| server.restart(&[]));
    eventually("the API takes writes", || {
        succeeded(plane.servers[0].kubectl(&words("create configmap alive")))
    });
    assert_has(
        &kv(&plane.servers[0], "get s first").err(),
        &["key-value is unavailable", "isopod kv recover"],
    );
    let advice = format!("`isopod kv recover` against member {}", plane.servers[2].name());
    let doctor = plane.servers[0].isopod(&["doctor"]);
    assert!(!doctor.success, "{}", doctor.stdout);
    assert_has(&doctor.stdout, &["the group: has no leader", &advice]);
    assert_has(&plane.servers[0].isopod(&["member", "list"]).ok(), &["no-leader"]);
    kv(&plane.servers[2], "recover").ok();
    await_value(&plane.servers[0], "second", "2");
    await_voters(&plane.servers);

    // The last removal needs the vote of the member that leaves, in both groups.
    for remaining in [2, 1] {
        let mut leaving = plane.servers.pop().expect("three members");
        plane.servers[0].await_voters(remaining + 1);
        plane.servers[0].isopod(&["member", "remove", &leaving.name()]).ok();
        leaving.await_exit();
        set(&plane.servers[0], "members", &remaining.to_string());
    }

    plane.grow();
    await_voters(&plane.servers);
    set(&plane.servers[1], "third", "3");
    plane.servers.iter_mut().for_each(Server::kill);
    plane.servers[1].restart(&["--force-new-cluster"]);
    for (key, value) in [("first", "1"), ("members", "1"), ("third", "3")] {
        await_value(&plane.servers[1], key, value);
    }
    set(&plane.servers[1], "fourth", "4");
}

#[test]
#[ignore = "needs root"]
fn key_value_writes_leave_the_api_its_disk_space_and_resume_after_deletes() {
    let disk = SmallDisk::mount("200m");
    let small = Server::start(&disk.path().join("data"), &StartMode::Init).expect("it starts");
    small.await_voters(1);
    // The writes go through a member with a large disk.
    let directory = tempfile::tempdir().expect("a temporary directory");
    let large = Server::start(&directory.path().join("data"), &StartMode::Join(small.api(), small.token()))
        .expect("it joins");
    large.await_voters(2);
    set(&large, "first", "1");
    let value = directory.path().join("value");
    std::fs::write(&value, vec![b'x'; 1 << 20]).expect("the file can be written");
    let write =
        |number: usize| succeeded(kv(&large, &format!("set s k{} -f {}", number % 59, value.display())));
    let refusal = (0..200).find_map(|number| write(number).err()).expect("a write is refused");
    assert_has(&refusal, &["reserved for the API", &small.name()]);
    small.kubectl(&words("create configmap alive")).ok();
    kv(&large, "delete s --all").ok();
    set(&large, "second", "2");
}

/// One increment through the guest; returns the sum.
fn increment(pod: &str) -> Result<i64, String> {
    let exchange = || {
        let mut stream = TcpStream::connect((pod, 8080))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(b"GET /draft2/default/increment/n/1 HTTP/1.0\r\nhost: counter\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    response.split_once("\r\n\r\n").and_then(|(_, body)| body.parse().ok()).ok_or(response)
}

/// Stops the callers when dropped, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

const COUNTER: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: counter}
spec:
  selector: {matchLabels: {app: counter}}
  template:
    metadata: {labels: {app: counter}}
    spec: {containers: [{name: c, image: registry.local/spin2:v1, ports: [{containerPort: 8080}]}]}
";

#[test]
fn key_value_increments_from_three_nodes_apply_exactly_once_while_leaders_are_killed() {
    let mut fixture = Fixture::start(&[]);
    fixture.plane.grow();
    fixture.plane.grow();
    let _nodes = [("n1", 0), ("n2", 1), ("n3", 2)].map(|(name, part)| fixture.join(name, part));
    let servers = &mut fixture.plane.servers;
    servers[0].isopod(&["push", &guest("spin2").display().to_string(), "registry.local/spin2:v1"]).ok();
    servers[0].kubectl_with(&words("apply -f -"), COUNTER).ok();
    servers[0].kubectl(&words("rollout status daemonset/counter --timeout=180s")).ok();
    let pods = servers[0].kubectl(&words("get pods -o jsonpath={.items[*].status.podIP}")).ok();
    let pods = words(&pods);
    assert_eq!(pods.len(), 3, "{pods:?}");

    let (sums, failures) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let (stop, counts) = (AtomicBool::new(false), [const { AtomicUsize::new(0) }; 3]);
    let await_progress = || {
        for count in &counts {
            let goal = count.load(Ordering::Relaxed) + 50;
            eventually("every pod increments", || match count.load(Ordering::Relaxed) {
                count if count >= goal => Ok(()),
                _ => Err(format!("{:?}", failures.lock().unwrap().last())),
            });
        }
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for (pod, count) in pods.iter().zip(&counts).cycle().take(12) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    match increment(pod) {
                        Ok(sum) => sums.lock().unwrap().push(sum),
                        Err(error) => {
                            failures.lock().unwrap().push(error);
                            std::thread::park_timeout(WAIT_TIMEOUT / 600);
                            continue;
                        }
                    }
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..3 {
            await_voters(servers);
            await_progress();
            let leader = eventually("the group has a leader", || {
                servers
                    .iter()
                    .position(|server| has_metric(server, "isopod_kv_is_leader 1"))
                    .ok_or_else(String::new)
            });
            servers[leader].kill();
            await_progress();
            servers[leader].restart(&[]);
        }
    });

    let (sums, failures) = (sums.into_inner().unwrap(), failures.into_inner().unwrap());
    let total = eventually("the counter is read", || succeeded(kv(&servers[0], "get daemonset/counter n")));
    let total: usize = total.parse().expect("a counter");
    assert_eq!(sums.iter().collect::<BTreeSet<_>>().len(), sums.len(), "a sum was acknowledged twice");
    // Only a call that failed may have been applied without an acknowledgement.
    let possible = sums.len()..=sums.len() + failures.len();
    assert!(possible.contains(&total), "the counter is {total}, not in {possible:?}: {failures:?}");
}
