//! Images that are not WebAssembly run in Docker, in pods like any other. Each test has a Docker daemon of its own.

use std::process::Command;

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::image_registry::LinuxImage;
use isopod_tests::{Cluster, Options, eventually, run};

/// A cluster whose node runs containers in this daemon.
pub(super) fn cluster(docker: &Dockerd) -> Cluster {
    let args = vec!["--docker".to_owned(), docker.socket().display().to_string()];
    Cluster::with(Options { args, ..Options::default() })
}

/// A pod with one container that runs `script`. `more` is extra YAML for the container, `spec` for the pod's spec.
#[track_caller]
pub(super) fn run_script(cluster: &Cluster, name: &str, script: &str, more: &str, spec: &str) {
    let script = serde_json::to_string(script).expect("a text");
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 2
  containers:
  - name: c
    image: {BUSYBOX}
    command: [sh, -c, {script}]
{more}
{spec}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    ));
}

/// Responds to `/name` with the name of the pod.
pub(super) const SERVE: &str = "trap 'exit 0' TERM; cd /tmp; hostname > name; httpd -f -p 8080 & wait";

#[track_caller]
fn await_ended(cluster: &Cluster, name: &str) -> serde_json::Value {
    eventually("the container ends", || {
        let state = cluster.field(&format!("pod/{name}"), "{.status.containerStatuses[0].state}");
        let state: serde_json::Value = serde_json::from_str(&state).map_err(|error| error.to_string())?;
        state.get("terminated").cloned().ok_or_else(|| state.to_string())
    })
}

pub(super) fn containers(docker: &Dockerd) -> Vec<String> {
    let listed = docker.docker(&["ps", "--all", "--quiet"]).ok();
    listed.split_whitespace().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs root"]
fn a_docker_pod_serves_logs_and_leaves_nothing() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    run_script(&cluster, "web", &format!("echo begins; {SERVE}"), "    ports: [{containerPort: 8080}]", "");
    cluster.await_ready("web");
    assert_eq!(cluster.await_response("web", "/name"), "web\n");
    let status = cluster.field("pod/web", "{.status.containerStatuses[0].containerID}");
    assert!(status.starts_with("docker://"), "{status}");
    eventually("the log is there", || {
        let log = cluster.kubectl(&["logs", "web"]).ok();
        if log == "begins\n" { Ok(()) } else { Err(log) }
    });
    eventually("the node lists the daemon's image", || {
        let names = cluster.field("nodes", "{.items[*].status.images[*].names}");
        if names.contains(BUSYBOX) { Ok(()) } else { Err(names) }
    });
    cluster.kubectl(&["delete", "pod", "web", "--timeout=60s"]).ok();
    eventually("no container is left", || {
        let left = containers(&docker);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_docker_pod_ends_as_its_program_does() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let once = "  restartPolicy: Never";
    run_script(&cluster, "seven", "echo -n gone > /dev/termination-log; exit 7", "", once);
    run_script(
        &cluster,
        "well",
        "env | grep -q '^HELLO=there$'",
        "    env: [{name: HELLO, value: there}]",
        once,
    );
    let who = "    securityContext: {runAsUser: 7, runAsGroup: 8, readOnlyRootFilesystem: true}";
    run_script(&cluster, "who", "id -u; id -g; grep -q ' / [^ ]* ro' /proc/mounts && exit 3", who, once);
    run_script(&cluster, "terminal", "echo begins; echo -n ends", "    tty: true", once);
    let end = await_ended(&cluster, "seven");
    assert_eq!((end["exitCode"].as_i64(), end["reason"].as_str()), (Some(7), Some("Error")), "{end}");
    assert_eq!(end["message"].as_str(), Some("gone"), "{end}");
    assert_eq!(await_ended(&cluster, "well")["reason"].as_str(), Some("Completed"));
    eventually("nothing runs for a pod that has ended", || {
        let running = docker.docker(&["ps", "--quiet", "--filter", "name=_well_"]).ok();
        if running.is_empty() { Ok(()) } else { Err(running) }
    });
    assert_eq!(await_ended(&cluster, "who")["exitCode"].as_i64(), Some(3));
    for (name, expected) in [("who", "7\n8\n"), ("terminal", "begins\r\nends")] {
        eventually("what was said is written", || {
            let log = cluster.kubectl(&["logs", name]).ok();
            if log == expected { Ok(()) } else { Err(format!("{log:?}")) }
        });
    }
}

/// The daemon subscribes to OOM events only once the container runs, and reports an OOM kill only if the event arrives
/// before the exit. So the test controls when the program allocates and when it exits.
#[test]
#[ignore = "needs root"]
fn a_docker_container_beyond_its_memory_is_oom_killed() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let control_dir = tempfile::tempdir().expect("a temporary directory");
    let tell = |word| std::fs::write(control_dir.path().join(word), "").expect("a file can be written");
    let eats = "hear() { until test -e /told/$1; do sleep 0.1; done; }; \
                hear eat; dd if=/dev/zero of=/dev/null bs=64M count=9; ended=$?; hear end; exit $ended";
    let more = "    resources: {limits: {memory: 16Mi}}\n    volumeMounts: [{name: told, mountPath: /told}]";
    let volume = format!("  volumes: [{{name: told, hostPath: {{path: {}}}}}]", control_dir.path().display());
    run_script(&cluster, "hungry", eats, more, &format!("  restartPolicy: Never\n{volume}"));
    cluster.await_ready("hungry");
    tell("eat");
    eventually("the daemon has heard of it", || {
        let events = docker.docker(&["events", "--since=1h", "--until=0s", "--filter=event=oom"]).ok();
        if events.is_empty() { Err(events) } else { Ok(()) }
    });
    tell("end");
    let end = await_ended(&cluster, "hungry");
    assert_eq!((end["exitCode"].as_i64(), end["reason"].as_str()), (Some(137), Some("OOMKilled")), "{end}");
}

#[test]
#[ignore = "needs root"]
fn services_answer_by_name_inside_a_docker_pod() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("unruly");
    run_script(&cluster, "web", SERVE, "", "");
    cluster.apply(
        "
apiVersion: v1
kind: Pod
metadata: {name: wasm, labels: {app: wasm}}
spec: {containers: [{name: c, image: 'registry.local/unruly:v1', ports: [{containerPort: 81}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: wasm}
spec: {selector: {app: wasm}, ports: [{port: 80, targetPort: 81}]}
",
    );
    cluster.await_ready("web");
    cluster.await_ready("wasm");
    cluster.await_response("wasm", "/");
    let script = "for n in web.default.svc.cluster.local web; do until wget -q -O - http://$n/name; do sleep 1; done; \
                  done; wget -S -O /dev/null http://wasm/ 2>&1 | grep -c HTTP/1.1";
    run_script(&cluster, "asks", script, "", "  restartPolicy: Never");
    let end = await_ended(&cluster, "asks");
    assert_eq!(end["exitCode"].as_i64(), Some(0), "{end}");
    eventually("what was said is written", || {
        let log = cluster.kubectl(&["logs", "asks"]).ok();
        if log == "web\nweb\n1\n" { Ok(()) } else { Err(log) }
    });
    // A pod that listens on these Services' port, on all addresses, does not conflict with them.
    run_script(&cluster, "same", "echo same >/tmp/name; exec httpd -f -p 80 -h /tmp", "", "");
    cluster.await_ready("same");
    let asked = |host: &str| {
        let url = format!("http://{host}/name");
        cluster.kubectl(&["exec", "same", "--", "wget", "-q", "-O", "-", &url])
    };
    eventually("it serves", || match asked("localhost") {
        response if response.stdout == "same\n" => Ok(()),
        response => Err(response.stderr),
    });
    assert_eq!(asked("web").ok(), "web\n");
    assert_eq!(cluster.field("pod/same", "{.status.containerStatuses[0].restartCount}"), "0");
}

#[test]
#[ignore = "needs root"]
fn datagrams_of_a_docker_pod_reach_a_service() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("tool");
    cluster.apply(
        "
apiVersion: v1
kind: Service
metadata: {name: echo}
spec: {selector: {app: echo}, ports: [{port: 53, targetPort: 5300, protocol: UDP}]}
---
apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec: {containers: [{name: c, image: 'registry.local/tool:v1', args: [answer, '0.0.0.0:5300'], ports: [{containerPort: 5300, protocol: UDP}]}]}
",
    );
    cluster.await_ready("echo");
    // The pod echoes the query twice. nslookup cannot parse that, but its error proves that a reply arrived.
    let script =
        "until nslookup -type=a example.com $ECHO_SERVICE_HOST | grep 'Parse error'; do sleep 1; done";
    run_script(&cluster, "asks", script, "", "  restartPolicy: Never");
    assert_eq!(await_ended(&cluster, "asks")["exitCode"].as_i64(), Some(0));
}

#[test]
#[ignore = "needs root"]
fn containers_of_both_runtimes_share_localhost_and_volumes() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("unruly");
    // The last output is the response that the WebAssembly container got from this container's server.
    let script = "until wget -q -O - http://localhost:81/write?/data/file; do sleep 1; done; cat /shared/file; \
                  httpd -p 8080 -h /shared; wget -q -O - http://localhost:81/fetch?localhost:8080/file";
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: both, labels: {{app: both}}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: wasm
    image: registry.local/unruly:v1
    ports: [{{containerPort: 81}}]
    volumeMounts: [{{name: shared, mountPath: /data}}]
  - name: docker
    image: {BUSYBOX}
    command: [sh, -c, '{script}']
    volumeMounts: [{{name: shared, mountPath: /shared}}]
  restartPolicy: Never
  volumes: [{{name: shared, emptyDir: {{}}}}]
"
    ));
    eventually("each container has called the other", || {
        let log = cluster.kubectl(&["logs", "both", "-c", "docker"]);
        if log.stdout.contains("done\nwritten\n200 Ok(8) written") {
            Ok(())
        } else {
            Err(log.stdout + &log.stderr)
        }
    });
}

#[test]
#[ignore = "needs root"]
fn docker_containers_are_found_again_after_the_node_was_killed() {
    let docker = Dockerd::start();
    let mut cluster = cluster(&docker);
    run_script(&cluster, "stays", SERVE, "    ports: [{containerPort: 8080}]", "");
    let once = "  restartPolicy: Never";
    run_script(&cluster, "ends", "until [ -e /tmp/x ]; do sleep 1; done; exit 5", "", once);
    cluster.await_ready("stays");
    cluster.await_ready("ends");
    let id = |cluster: &Cluster, name: &str| {
        let shown = cluster.field(&format!("pod/{name}"), "{.status.containerStatuses[0].containerID}");
        shown.trim_start_matches("docker://").to_owned()
    };
    let (stays, ends) = (id(&cluster, "stays"), id(&cluster, "ends"));
    let before = containers(&docker);
    cluster.kill();
    docker.docker(&["exec", &ends, "sh", "-c", "echo > /tmp/x"]).ok();
    cluster.kill_and_restart();
    assert_eq!(
        await_ended(&cluster, "ends")["exitCode"].as_i64(),
        Some(5),
        "as it ended while nobody looked"
    );
    cluster.await_ready("stays");
    assert_eq!(cluster.await_response("stays", "/name"), "stays\n");
    assert_eq!(id(&cluster, "stays"), stays);
    assert_eq!(cluster.field("pod/stays", "{.status.containerStatuses[0].restartCount}"), "0");
    eventually("all is as before, but for the network of the pod that ended", || {
        let left = containers(&docker);
        if left.len() == before.len() - 1 { Ok(()) } else { Err(format!("{left:?} of {before:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn containers_come_back_after_the_daemon_went_away() {
    let mut docker = Dockerd::start();
    let cluster = cluster(&docker);
    run_script(&cluster, "web", SERVE, "    ports: [{containerPort: 8080}]", "");
    cluster.await_ready("web");
    docker.restart(|| {
        run_script(&cluster, "meanwhile", SERVE, "    ports: [{containerPort: 8080}]", "");
        let waits = "{.status.containerStatuses[0].state.waiting.reason}";
        cluster.await_field("pod/meanwhile", waits, "ImageInspectError");
        cluster.await_event("meanwhile", &format!("InspectFailed: Failed to inspect image \"{BUSYBOX}\""));
    });
    cluster.await_field("pod/web", "{.status.containerStatuses[0].restartCount}", "1");
    cluster.await_ready("web");
    assert_eq!(cluster.await_response("web", "/name"), "web\n");
    cluster.await_ready("meanwhile");
}

#[test]
#[ignore = "needs root"]
fn volumes_are_what_the_pod_says_of_them() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster
        .apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {a.conf: one, b.conf: two}}");
    let mounts = "
    env: [{name: PART, value: mine}]
    volumeMounts:
    - {name: conf, mountPath: /etc/app/a.conf, subPath: a.conf}
    - {name: disk, mountPath: /part, subPathExpr: 'of/$(PART)'}
    - {name: disk, mountPath: /disk}
    - {name: disk, mountPath: /fixed, readOnly: true}
    - {name: memory, mountPath: /memory}
    - {name: secret, mountPath: /secret}";
    let spec = "
  restartPolicy: Never
  securityContext: {runAsUser: 7, runAsGroup: 8, fsGroup: 9}
  volumes:
  - {name: conf, configMap: {name: conf}}
  - {name: disk, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  - {name: secret, configMap: {name: conf, defaultMode: 0400}}";
    let script = "cat /etc/app/a.conf; echo; ls /etc/app; echo x > /part/file && cat /disk/of/mine/file; \
                  ls -ln /disk/of/mine/file | cut -c1-10; ls -ldn /disk | tr -s ' ' | cut -d' ' -f4; \
                  echo y > /fixed/file || echo fixed; dd if=/dev/zero of=/memory/x bs=64k count=99 2> /dev/null || echo full; \
                  echo $(ls -s /memory/x); cat /secret/b.conf";
    run_script(&cluster, "mounts", script, mounts, spec);
    await_ended(&cluster, "mounts");
    let want = "one\na.conf\nx\n-rw-r--r--\n9\nfixed\nfull\n1024 /memory/x\ntwo";
    eventually("what was said is written", || {
        let log = cluster.kubectl(&["logs", "mounts"]).ok();
        if log.lines().filter(|line| !line.starts_with("sh: ")).eq(want.lines()) { Ok(()) } else { Err(log) }
    });
    cluster.kubectl(&["delete", "pod", "mounts", "--timeout=60s"]).ok();
    eventually("no mount of the node is left", || {
        let mounts = std::fs::read_to_string("/proc/self/mounts").expect("the kernel tells");
        let own = cluster.data_dir().display().to_string();
        let left: Vec<_> = mounts.lines().filter(|line| line.contains(&own)).collect();
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });
}

#[test]
#[ignore = "needs root"]
fn containers_of_both_runtimes_take_turns_and_end_with_their_pod() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("tool");
    LinuxImage::new("amd64", &docker.busybox()).push(&cluster, "box");
    cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {key: old}}");
    let shared = "volumeMounts: [{name: shared, mountPath: /shared}]";
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: turns}}
spec:
  restartPolicy: Never
  initContainers:
  - {{name: wasm-first, image: 'registry.local/tool:v1', args: [write, /shared/one], {shared}}}
  - {{name: docker-second, image: {BUSYBOX}, command: [sh, -c, 'cat /shared/one > /shared/two'], {shared}}}
  - {{name: beside, image: registry.local/box, restartPolicy: Always}}
  containers:
  - {{name: wasm, image: 'registry.local/tool:v1', args: [cat, /shared/two], {shared}}}
  - name: docker
    image: registry.local/box
    command: [sh, -c, 'until grep -q new /conf/key; do sleep 1; done; cat /shared/two']
    volumeMounts: [{{name: shared, mountPath: /shared}}, {{name: conf, mountPath: /conf}}]
  volumes: [{{name: shared, emptyDir: {{}}}}, {{name: conf, configMap: {{name: conf}}}}]
"
    ));
    cluster.await_field("pod/turns", "{.status.containerStatuses[?(@.name=='docker')].started}", "true");
    // The update reaches a running container.
    cluster.kubectl(&["patch", "configmap", "conf", "-p", r#"{"data": {"key": "new"}}"#]).ok();
    cluster.await_field("pod/turns", "{.status.phase}", "Succeeded");
    for container in ["wasm", "docker"] {
        eventually("what was said is written", || {
            let log = cluster.kubectl(&["logs", "turns", "-c", container]).ok();
            if log == "written\n" { Ok(()) } else { Err(log) }
        });
    }
    let sidecar = "{.status.initContainerStatuses[2].state.terminated.reason}";
    assert_ne!(cluster.field("pod/turns", sidecar), "", "the sidecar has ended too");
}

#[test]
#[ignore = "needs root"]
fn a_docker_pod_that_outgrows_its_empty_dir_is_evicted() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let mounts = "    volumeMounts: [{name: small, mountPath: /small}]";
    let volumes = "  volumes: [{name: small, emptyDir: {sizeLimit: 1Mi}}]";
    run_script(
        &cluster,
        "greedy",
        "dd if=/dev/zero of=/small/x bs=64k count=99; sleep 1000",
        mounts,
        volumes,
    );
    cluster.await_field("pod/greedy", "{.status.reason}", "Evicted");
    let message = "Usage of EmptyDir volume \"small\" exceeds the limit \"1Mi\". ";
    assert_eq!(
        cluster.field("pod/greedy", "{.status.phase}: {.status.message}"),
        format!("Failed: {message}")
    );
    cluster.await_event("greedy", &format!("Evicted: {message}"));
    await_ended(&cluster, "greedy");
}

#[test]
#[ignore = "needs root"]
fn a_container_has_the_rights_that_its_pod_asks_for() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let show = "cat /proc/self/status /proc/self/oom_score_adj /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us; ls -l /proc/self/ns/net /proc/self/ns/pid; cat /proc/1/cmdline";
    let once = "  restartPolicy: Never\n";
    let own = "
    resources: {limits: {cpu: 100m, memory: 32Mi}}
    securityContext: {allowPrivilegeEscalation: false, seccompProfile: {type: Unconfined}, capabilities: {drop: [ALL], add: [CHOWN]}}";
    run_script(&cluster, "few", show, own, &format!("{once}  shareProcessNamespace: true"));
    let default = "    securityContext: {seccompProfile: {type: RuntimeDefault}}";
    run_script(&cluster, "host", show, default, &format!("{once}  hostNetwork: true\n  hostPID: true"));
    let local = "    securityContext: {seccompProfile: {type: Localhost, localhostProfile: x}}";
    run_script(&cluster, "refused", show, local, once);
    let network = std::fs::read_link("/proc/self/ns/net").expect("the kernel tells").display().to_string();
    for (name, has, lacks) in [
        (
            "few",
            vec!["CapEff:\t0000000000000001", "NoNewPrivs:\t1", "Seccomp:\t0", "\n10000", "/pause"],
            network.as_str(),
        ),
        ("host", vec!["NoNewPrivs:\t0", "Seccomp:\t2", "\n1000\n", &network], "/pause"),
    ] {
        await_ended(&cluster, name);
        eventually("what was said is written", || {
            let log = cluster.kubectl(&["logs", name]).ok();
            let right = has.iter().all(|part| log.contains(part)) && !log.contains(lacks);
            if right { Ok(()) } else { Err(log) }
        });
    }
    cluster.await_event("refused", "seccompProfile of type Localhost is not supported by this node");
    let path = "{.status.containerStatuses[0].state.waiting.reason}";
    cluster.await_field("pod/refused", path, "CreateContainerConfigError");
}

#[test]
#[ignore = "needs root"]
fn a_port_of_the_machine_leads_to_containers_of_both_kinds() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("unruly");
    let ports: Vec<u16> = [(); 2].map(|()| free_port()).into();
    run_script(
        &cluster,
        "web",
        SERVE,
        &format!("    ports: [{{containerPort: 8080, hostPort: {}}}]", ports[0]),
        "",
    );
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: wasm}}\nspec: {{containers: [{{name: c, image: registry.local/unruly:v1, ports: [{{containerPort: 81, hostPort: {}}}, {{containerPort: 53, hostPort: 53, protocol: UDP}}]}}]}}",
        ports[1]
    ));
    for (port, path) in ports.iter().zip(["name", ""]) {
        eventually("the port answers", || {
            let url = format!("http://127.0.0.1:{port}/{path}");
            let asked = run(Command::new("curl").args(["--silent", "--fail", "--max-time", "5", &url]), "");
            if asked.success { Ok(()) } else { Err(asked.stderr) }
        });
    }
    cluster.await_event("wasm", "HostPortNotOpened: hostPort 53 is reserved for the pod, but not opened");
}

/// A port that was free a moment ago.
fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("it listens").port()
}

#[test]
fn a_node_without_docker_is_not_given_pods_that_need_it() {
    let args = vec!["--docker".to_owned(), "none".to_owned()];
    let cluster = Cluster::with(Options { args, ..Options::default() });
    assert_eq!(cluster.field("nodes", "{.items[*].status.runtimeHandlers[*].name}"), "wasm");
    let layer = tempfile::NamedTempFile::new().expect("a temporary file");
    LinuxImage::new("amd64", layer.path()).push(&cluster, "linux");
    for (name, spec, why) in [
        (
            "by-class",
            "runtimeClassName: docker, containers: [{name: c, image: 'x.example/a:v1'}]",
            "runtimeClassName \"docker\"",
        ),
        (
            "by-image",
            "containers: [{name: c, image: registry.local/linux}]",
            "image \"registry.local/linux:latest\"",
        ),
    ] {
        cluster.apply(&format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{{spec}}}"));
        let words =
            format!("FailedScheduling: 0/1 nodes are available: 1 node(s) had no Docker, which {why} needs.");
        cluster.await_event(name, &words);
        assert_eq!(cluster.field(&format!("pod/{name}"), "{.status.phase}"), "Pending");
    }
}
