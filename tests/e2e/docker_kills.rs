//! The node is killed in every phase of a Docker pod's lifecycle: existing containers are adopted, nothing runs twice,
//! and nothing is left behind.

use std::time::{SystemTime, UNIX_EPOCH};

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::door::{DockerProxy, StallPoint};
use isopod_tests::image_registry::{Behavior, ImageRegistry, LinuxImage};
use isopod_tests::{Cluster, Options, eventually};

fn cluster(proxy: &DockerProxy) -> Cluster {
    let args = vec!["--docker".to_owned(), proxy.socket().display().to_string()];
    Cluster::with(Options { args, ..Options::default() })
}

fn begin(cluster: &Cluster, name: &str, image: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{terminationGracePeriodSeconds: 1, containers: [{{name: c, image: '{image}', command: [sleep, '1000']}}]}}"
    ));
}

/// IDs of the pod's containers in the daemon, including its sandbox.
fn containers(docker: &Dockerd, pod: &str) -> Vec<String> {
    let filter = format!("label=io.kubernetes.pod.name={pod}");
    let listed = docker.docker(&["ps", "--all", "--quiet", "--filter", &filter]).ok();
    listed.split_whitespace().map(str::to_owned).collect()
}

/// How many times a program of the pod has been started so far.
#[track_caller]
fn starts(docker: &Dockerd, pod: &str) -> usize {
    let second = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let began = second();
    // The daemon reports events only for whole seconds that have elapsed.
    eventually("the second is over", || if second() > began { Ok(()) } else { Err(String::new()) });
    let pod = format!("label=io.kubernetes.pod.name={pod}");
    let args = ["events", "--since", "1h", "--until", "0s", "--filter", "event=start", "--filter", &pod];
    let own = ["--filter", "label=io.kubernetes.container.name=c"];
    docker.docker(&[&args[..], &own].concat()).ok().lines().count()
}

#[track_caller]
fn await_gone(docker: &Dockerd, cluster: &Cluster, pod: &str) {
    cluster.kubectl(&["wait", "--for=delete", &format!("pod/{pod}"), "--timeout=60s"]).ok();
    eventually(&format!("nothing is left of {pod}"), || {
        let left = containers(docker, pod);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_pod_that_was_being_started_runs_once() {
    let docker = Dockerd::start();
    let proxy = DockerProxy::to(&docker);
    let mut cluster = cluster(&proxy);
    for (name, words, first) in [
        ("sandbox-create", &["POST", "/containers/create", "isopod_POD"][..], 0),
        ("sandbox-start", &["POST", "/start"], 0),
        ("create", &["POST", "/containers/create", "isopod_c_"], 0),
        ("start", &["POST", "/start"], 1),
    ] {
        for when in [StallPoint::Before, StallPoint::After] {
            let pod = format!("{name}-{when:?}").to_lowercase();
            proxy.stall_at(when, words, first);
            begin(&cluster, &pod, BUSYBOX);
            proxy.await_stalled();
            cluster.kill();
            proxy.resume();
            cluster.kill_and_restart();
            cluster.await_ready(&pod);
            assert_eq!(starts(&docker, &pod), 1, "{pod}");
            assert_eq!(containers(&docker, &pod).len(), 2, "{pod}");
            assert_eq!(
                cluster.field(&format!("pod/{pod}"), "{.status.containerStatuses[0].restartCount}"),
                "0"
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_pod_that_was_being_ended_leaves_nothing() {
    let docker = Dockerd::start();
    let proxy = DockerProxy::to(&docker);
    let mut cluster = cluster(&proxy);
    // A force-deleted pod's object is gone before the node restarts.
    for (name, words, how) in [
        ("force", &["POST", "/kill"][..], &["--force", "--grace-period=0"][..]),
        ("stop", &["POST", "/kill"], &[]),
        ("remove", &["DELETE", "/containers/"], &[]),
    ] {
        for when in [StallPoint::Before, StallPoint::After] {
            let pod = format!("{name}-{when:?}").to_lowercase();
            begin(&cluster, &pod, BUSYBOX);
            cluster.await_ready(&pod);
            proxy.stall_at(when, words, 0);
            let delete = ["delete", "pod", &pod, "--wait=false"];
            cluster.kubectl(&[&delete[..], how].concat()).ok();
            proxy.await_stalled();
            cluster.kill();
            proxy.resume();
            cluster.kill_and_restart();
            await_gone(&docker, &cluster, &pod);
            assert_eq!(starts(&docker, &pod), 1, "{pod}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_pull_that_was_cut_off_is_done_again() {
    let docker = Dockerd::start();
    let (proxy, registry) = (DockerProxy::to(&docker), ImageRegistry::start());
    registry.add("v1", "amd64", &docker.busybox());
    let mut cluster = cluster(&proxy);
    proxy.stall_at(StallPoint::Before, &["POST", "/images/create"], 0);
    begin(&cluster, "pulled", &registry.image("v1"));
    proxy.await_stalled();
    registry.set_behavior(Behavior::Silent);
    proxy.resume();
    cluster.kill_and_restart();
    registry.set_behavior(Behavior::Normal);
    cluster.await_ready("pulled");
    assert_eq!(starts(&docker, "pulled"), 1);
}

#[test]
#[ignore = "needs root"]
fn an_image_that_was_being_handed_to_the_daemon_comes_again() {
    let docker = Dockerd::start();
    let proxy = DockerProxy::to(&docker);
    let mut cluster = cluster(&proxy);
    // The first pod loads the sandbox image into the daemon.
    begin(&cluster, "first", BUSYBOX);
    cluster.await_ready("first");
    LinuxImage::new("amd64", &docker.busybox()).push(&cluster, "box");
    proxy.stall_at(StallPoint::Before, &["POST", "/images/load"], 0);
    begin(&cluster, "loaded", "registry.local/box");
    proxy.await_stalled();
    proxy.resume();
    cluster.kill_and_restart();
    cluster.await_ready("loaded");
    assert_eq!(starts(&docker, "loaded"), 1);
}

#[test]
#[ignore = "needs root"]
fn a_node_that_dies_in_an_init_container_or_a_hook_goes_on_from_there() {
    let docker = Dockerd::start();
    let mut cluster = super::docker::cluster(&docker);
    let host = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str| host.path().join(name);
    let output = || std::fs::read_to_string(file("said")).unwrap_or_default();
    let await_said = |word: &str| {
        eventually(word, || if output().contains(word) { Ok(()) } else { Err(output()) });
    };
    let wait_for = |word: &str, name: &str| {
        format!("[sh, -c, 'echo {word} >> /h/said; until [ -e /h/{name} ]; do sleep 0.1; done']")
    };
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: long}}
spec:
  terminationGracePeriodSeconds: 60
  initContainers:
  - {{name: first, image: {BUSYBOX}, command: {}, volumeMounts: [{{name: h, mountPath: /h}}]}}
  containers:
  - name: c
    image: {BUSYBOX}
    command: [sh, -c, 'trap exit TERM; sleep 1000 & wait']
    volumeMounts: [{{name: h, mountPath: /h}}]
    lifecycle: {{preStop: {{exec: {{command: {}}}}}}}
  volumes: [{{name: h, hostPath: {{path: {}}}}}]
",
        wait_for("preparing", "prepared"),
        wait_for("leaving", "left"),
        host.path().display()
    ));
    await_said("preparing");
    cluster.kill_and_restart();
    std::fs::write(file("prepared"), "").expect("it can be written");
    cluster.await_ready("long");
    assert_eq!(output(), "preparing\n", "it runs once");
    assert_eq!(starts(&docker, "long"), 1);

    cluster.kubectl(&["delete", "pod", "long", "--wait=false"]).ok();
    await_said("leaving");
    cluster.kill_and_restart();
    std::fs::write(file("left"), "").expect("it can be written");
    await_gone(&docker, &cluster, "long");
}

#[test]
#[ignore = "needs root"]
fn the_volumes_of_a_container_that_was_found_again_follow_their_objects() {
    let docker = Dockerd::start();
    let mut cluster = super::docker::cluster(&docker);
    cluster.kubectl(&["create", "configmap", "settings", "--from-literal=colour=green"]).ok();
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: found}}, spec: {{terminationGracePeriodSeconds: 1,
          containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '1000'], volumeMounts: [{{name: v, mountPath: /v}}]}}],
          volumes: [{{name: v, configMap: {{name: settings}}}}]}}}}"
    ));
    cluster.await_ready("found");
    cluster.kill_and_restart();
    cluster.kubectl(&["patch", "configmap", "settings", "-p", r#"{"data":{"colour":"red"}}"#]).ok();
    eventually("the change arrives", || {
        let read = cluster.kubectl(&["exec", "found", "--", "cat", "/v/colour"]);
        if read.stdout == "red" { Ok(()) } else { Err(read.stdout + &read.stderr) }
    });
    assert_eq!(starts(&docker, "found"), 1);
}
