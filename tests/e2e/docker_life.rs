//! Probes, hooks and port forwarding of Docker containers, and their behaviour when the daemon dies.

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, eventually};

use crate::docker::{SERVE, cluster, containers, run_script};
use crate::forwarding::Forward;

const RESTARTS: &str = "{.status.containerStatuses[0].restartCount}";

#[test]
#[ignore = "needs root"]
fn a_docker_container_is_probed_by_its_ports_and_its_programs() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let probes = "
    startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 60}
    readinessProbe: {exec: {command: [cat, /tmp/ready]}, periodSeconds: 1, timeoutSeconds: 30}
    livenessProbe: {exec: {command: [sh, -c, '[ ! -e /tmp/ill ] || { echo ill; exit 4; }']}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}";
    run_script(&cluster, "probed", SERVE, probes, "");
    let missing = "cat: can't open '/tmp/ready': No such file or directory";
    cluster.await_event("probed", &format!("Unhealthy: Readiness probe failed: {missing}"));
    cluster.kubectl(&["exec", "probed", "--", "sh", "-c", "> /tmp/ready"]).ok();
    cluster.await_ready("probed");
    assert_eq!(cluster.field("pod/probed", RESTARTS), "0");
    cluster.kubectl(&["exec", "probed", "--", "sh", "-c", "> /tmp/ill"]).ok();
    cluster.await_event("probed", "Unhealthy: Liveness probe failed: ill");
    cluster.await_event("probed", "Killing: Container c failed liveness probe, will be restarted");
    cluster.await_field("pod/probed", RESTARTS, "1");

    let probe = |path: &str| {
        format!("    readinessProbe: {{httpGet: {{path: {path}, port: 8080}}, periodSeconds: 1}}")
    };
    run_script(&cluster, "found", SERVE, &probe("/name"), "");
    run_script(&cluster, "lost", SERVE, &probe("/nothing"), "");
    cluster.await_ready("found");
    cluster.await_event("lost", "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 404");
    run_script(
        &cluster,
        "slow",
        SERVE,
        "    livenessProbe: {exec: {command: [sleep, '60']}, periodSeconds: 1}",
        "",
    );
    cluster.await_event("slow", "Unhealthy: Liveness probe failed: command \"sleep 60\" timed out");
}

#[test]
#[ignore = "needs root"]
fn hooks_run_programs_in_a_docker_container() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let host = tempfile::tempdir().expect("a temporary directory");
    let hooks = "
    volumeMounts: [{name: h, mountPath: /h}]
    lifecycle:
      postStart: {exec: {command: [sh, -c, 'echo started >> /h/hooks']}}
      preStop: {exec: {command: [sh, -c, 'echo stopping >> /h/hooks']}}";
    let volume = format!("  volumes: [{{name: h, hostPath: {{path: {}}}}}]", host.path().display());
    run_script(&cluster, "hooked", SERVE, hooks, &volume);
    cluster.await_ready("hooked");
    let output = || std::fs::read_to_string(host.path().join("hooks")).expect("a hook has written");
    assert_eq!(output(), "started\n");
    cluster.kubectl(&["delete", "pod", "hooked", "--grace-period=30", "--timeout=60s"]).ok();
    assert_eq!(output(), "started\nstopping\n");

    let fails = "    lifecycle: {postStart: {exec: {command: [sh, -c, 'echo no; exit 3']}}}";
    run_script(&cluster, "refused", SERVE, fails, "");
    let event = cluster.await_event("refused", "FailedPostStartHook: PostStartHook failed");
    assert!(event.contains("exited with 3: no"), "{event}");
}

#[test]
#[ignore = "needs root"]
fn kubectl_forwards_a_port_to_a_docker_pod() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    run_script(&cluster, "web", SERVE, "    ports: [{containerPort: 8080}]", "");
    cluster.await_ready("web");
    cluster.await_response("web", "/name");
    let forward = Forward::start(&cluster, "pod/web", 8080);
    assert_eq!(forward.get("/name"), "web\n");
    assert_eq!(forward.end(), "");
}

#[test]
#[ignore = "needs root"]
fn an_image_of_a_registry_is_asked_for_again_where_the_policy_says_so() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    // The daemon has the image, and its registry does not exist.
    run_script(&cluster, "here", SERVE, "    imagePullPolicy: IfNotPresent", "");
    cluster.await_ready("here");
    run_script(&cluster, "always", SERVE, "    imagePullPolicy: Always", "");
    cluster.await_event("always", &format!("Failed: Failed to pull image \"{BUSYBOX}\""));
}

#[test]
#[ignore = "needs root"]
fn containers_come_back_after_the_daemon_was_killed() {
    let mut docker = Dockerd::start();
    let cluster = cluster(&docker);
    let await_runtimes =
        |names| cluster.await_field("nodes", "{.items[*].status.runtimeHandlers[*].name}", names);
    let port = "    ports: [{containerPort: 8080}]";
    run_script(&cluster, "web", SERVE, port, "");
    cluster.await_ready("web");
    cluster.await_response("web", "/name");
    await_runtimes("wasm docker");
    docker.kill_and_restart(|| {
        await_runtimes("wasm");
        assert_eq!(
            cluster.curl("web", "default", "/name"),
            (200, "web\n".to_owned()),
            "it outlives the daemon"
        );
        run_script(&cluster, "meanwhile", SERVE, port, "");
    });
    await_runtimes("wasm docker");
    cluster.await_field("pod/web", RESTARTS, "1");
    for pod in ["web", "meanwhile"] {
        cluster.await_ready(pod);
        assert_eq!(cluster.await_response(pod, "/name"), format!("{pod}\n"));
    }
    let running = docker.docker(&["ps", "--format", "{{.Names}}"]).ok();
    assert_eq!(running.lines().count(), 4, "a sandbox and a container for each:\n{running}");
}

#[test]
#[ignore = "needs root"]
fn a_new_component_starts_while_the_daemon_is_away() {
    let mut docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("unruly");
    docker.restart(|| {
        cluster.kubectl(&["run", "new", "--image=registry.local/unruly:v1", "--port=8080"]).ok();
        cluster.await_ready("new");
    });
}

#[test]
#[ignore = "needs root"]
fn a_pod_that_was_deleted_while_the_daemon_was_away_leaves_nothing() {
    let mut docker = Dockerd::start();
    let cluster = cluster(&docker);
    run_script(&cluster, "done", "echo said", "", "  restartPolicy: Never");
    cluster.await_field("pod/done", "{.status.phase}", "Succeeded");
    let (node, uid) = (cluster.data_dir().join("nodes/isopod"), cluster.field("pod/done", "{.metadata.uid}"));
    let (logs, files) = (node.join(format!("logs/default_done_{uid}")), node.join("docker").join(uid));
    assert!(logs.exists() && files.exists());
    docker.restart(|| {
        cluster.kubectl(&["delete", "pod", "done", "--timeout=60s"]).ok();
        // The node deletes the logs after it has tried to call the daemon.
        eventually("its logs are gone", || if logs.exists() { Err(String::new()) } else { Ok(()) });
    });
    eventually("nothing is left of it", || {
        let left = containers(&docker);
        if left.is_empty() && !files.exists() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

/// The daemon's ID of the single running container with this name; a sandbox is called `POD`.
#[track_caller]
fn id_of(docker: &Dockerd, name: &str) -> String {
    docker.docker(&["ps", "--quiet", "--filter", &format!("name=isopod_{name}_")]).ok().trim().to_owned()
}

#[test]
#[ignore = "needs root"]
fn a_container_that_is_found_again_stays_started_and_ready() {
    let docker = Dockerd::start();
    let mut cluster = cluster(&docker);
    // Both probes fail after the node has been killed.
    let probes = "
    startupProbe: {exec: {command: [sh, -c, '[ ! -e /tmp/late ]']}, periodSeconds: 1, failureThreshold: 600}
    readinessProbe: {exec: {command: [sh, -c, '[ ! -e /tmp/late ] || { echo late; exit 1; }']}, periodSeconds: 1, failureThreshold: 600}";
    run_script(&cluster, "web", SERVE, probes, "");
    cluster.await_ready("web");
    let status = |cluster: &Cluster| cluster.field("pod/web", "{.status.containerStatuses[0]}");
    let before = status(&cluster);
    cluster.kill();
    docker.docker(&["exec", &id_of(&docker, "c"), "sh", "-c", "> /tmp/late"]).ok();
    cluster.kill_and_restart();
    cluster.await_event("web", "Unhealthy: Readiness probe failed: late");
    assert_eq!(status(&cluster), before);
}

#[test]
#[ignore = "needs root"]
fn a_pod_whose_sandbox_dies_comes_up_in_a_new_one_from_its_init_containers_on() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let mounts = "volumeMounts: [{name: v, mountPath: /v}]";
    let other = format!("  - {{name: other, image: {BUSYBOX}, command: [sleep, '1000']}}");
    let more = format!("    ports: [{{containerPort: 8080}}]\n    {mounts}\n{other}");
    let spec = format!(
        "
  initContainers: [{{name: first, image: {BUSYBOX}, command: [sh, -c, 'echo first >> /v/order'], {mounts}}}]
  volumes: [{{name: v, emptyDir: {{}}}}]"
    );
    run_script(
        &cluster,
        "web",
        &format!("echo then >> /v/order; cat /v/order > /tmp/order; {SERVE}"),
        &more,
        &spec,
    );
    cluster.await_ready("web");
    assert_eq!(cluster.await_response("web", "/order"), "first\nthen\n");
    docker.docker(&["kill", &id_of(&docker, "POD")]).ok();
    cluster.await_field("pod/web", "{.status.containerStatuses[*].restartCount}", "1 1");
    cluster.await_event("web", "SandboxChanged: Pod sandbox changed");
    cluster.await_ready("web");
    assert_eq!(cluster.await_response("web", "/order"), "first\nthen\nfirst\nthen\n");
    assert_eq!(cluster.field("pod/web", "{.status.initContainerStatuses[0].restartCount}"), "1");
}
