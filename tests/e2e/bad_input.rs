//! Bad input through the real kubectl: each error states what is wrong, where, and how to fix it.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use isopod_tests::command::isopod;
use isopod_tests::wait::WAIT_TIMEOUT;
use isopod_tests::{Cluster, Options, eventually};

use super::kubectl::{HELLO, push_hello};

/// Guests written to misbehave, built from `tests/guests`.
fn guest(name: &str) -> String {
    let built =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("guests").join(name).join(format!("{name}.wasm"));
    built.display().to_string()
}

#[track_caller]
fn apply_fails(cluster: &Cluster, manifest: &str, parts: &[&str]) {
    let error = cluster.kubectl_with(&["apply", "-f", "-"], manifest).err();
    for part in parts {
        assert!(error.contains(part), "{part:?} is missing in:\n{error}");
    }
}

#[test]
fn manifests_that_are_wrong_say_where() {
    let cluster = Cluster::shared();
    for (manifest, parts) in [
        ("just a string", &["error"][..]),
        (
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}\nspec: {replicaz: 3, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: x, imagee: y}]}}}",
            &[
                "strict decoding error",
                "unknown field \"spec.replicaz\"",
                "unknown field \"spec.template.spec.containers[0].imagee\"",
            ],
        ),
        (
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}\nspec: {replicas: three, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: x}]}}}",
            &["cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32"],
        ),
        (
            "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{image: x}]}",
            &["Pod \"a\" is invalid", "spec.containers[0].name: Required value"],
        ),
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: Not_Valid}",
            &["Invalid value: \"Not_Valid\"", "RFC 1123"],
        ),
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: absent}",
            &["namespaces \"absent\" not found"],
        ),
        (
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}\nspec: {selector: {matchLabels: {a: other}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: x}]}}}",
            &["`selector` does not match template `labels`"],
        ),
        (
            "apiVersion: batch/v1\nkind: CronJob\nmetadata: {name: a}\nspec: {schedule: '0 5 * * *', timeZone: Europe/Nowhere, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: x}]}}}}}",
            &["spec.timeZone: Invalid value: \"Europe/Nowhere\": unknown time zone Europe/Nowhere"],
        ),
    ] {
        apply_fails(&cluster, manifest, parts);
    }
    // kubectl parses YAML itself and does not send non-objects. Other clients might.
    let file = cluster.scratch_dir().join("body");
    for (body, word) in [("\"just a string\"", "string"), ("[]", "array"), ("7", "number")] {
        std::fs::write(&file, body).expect("it can be written");
        let path = &cluster.api_path("configmaps");
        let error = cluster.kubectl(&["create", "--raw", path, "-f", &file.display().to_string()]).err();
        assert!(error.contains(&format!("cannot unmarshal {word} into Go value")), "{body}: {error}");
    }
}

#[test]
fn a_name_that_is_taken_and_a_stale_version_are_conflicts() {
    let cluster = Cluster::shared();
    cluster.kubectl(&["create", "configmap", "a"]).ok();
    let taken = cluster.kubectl(&["create", "configmap", "a"]).err();
    assert!(taken.contains("configmaps \"a\" already exists"), "{taken}");

    let old = cluster.kubectl(&["get", "configmap", "a", "-o", "json"]).ok();
    cluster.kubectl(&["label", "configmap", "a", "x=y"]).ok();
    let stale = cluster.kubectl_with(&["replace", "-f", "-"], &old).err();
    assert!(
        stale.contains(
            "the object has been modified; please apply your changes to the latest version and try again"
        ),
        "{stale}"
    );
}

#[track_caller]
fn pod(cluster: &Cluster, name: &str, image: &str, extra: &str) {
    let manifest = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec:\n  containers:\n  - name: c\n    image: {image}\n    imagePullPolicy: IfNotPresent\n{extra}"
    );
    cluster.kubectl_with(&["apply", "-f", "-"], &manifest).ok();
}

/// Waits until the container's waiting or terminated state has `reason`; returns the state.
#[track_caller]
fn await_reason(cluster: &Cluster, name: &str, reason: &str) -> String {
    eventually(&format!("pod {name} says {reason}"), || {
        let state =
            cluster.kubectl(&["get", "pod", name, "-o", "jsonpath={.status.containerStatuses[0]}"]).stdout;
        if state.contains(&format!("\"{reason}\"")) { Ok(state) } else { Err(state) }
    })
}

#[track_caller]
fn await_event(cluster: &Cluster, name: &str, part: &str) {
    eventually(&format!("an event of {name} says {part:?}"), || {
        let field = format!("involvedObject.name={name}");
        let events = cluster
            .kubectl(&[
                "get",
                "events",
                "--field-selector",
                &field,
                "-o",
                "jsonpath={range .items[*]}{.reason}: {.message}\n{end}",
            ])
            .ok();
        if events.contains(part) { Ok(()) } else { Err(events) }
    });
}

#[test]
fn an_image_that_does_not_exist_is_said_and_tried_again() {
    let cluster = Cluster::shared();
    pod(&cluster, "absent", "registry.local/absent:v1", "");
    await_event(&cluster, "absent", "Failed to pull image \"registry.local/absent:v1\"");
    await_reason(&cluster, "absent", "ImagePullBackOff");
    let why = cluster.isopod(&["why", "pod/absent"]).ok();
    assert!(why.contains("ImagePullBackOff") && why.contains("isopod push"), "{why}");
}

#[test]
fn a_registry_that_never_answers_is_unavailable_and_asked_again() {
    let cluster = Cluster::start();
    // The kernel accepts the connections, but nothing reads from them.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let image = format!("{}/app:v1", mute.local_addr().expect("bound"));
    pod(&cluster, "patient", &image, "");
    await_event(&cluster, "patient", &format!("{image} because the registry is unavailable"));
    await_reason(&cluster, "patient", "ImagePullBackOff");
}

#[test]
fn a_missing_import_gets_a_warning_and_traps_only_when_it_is_called() {
    let cluster = Cluster::start();
    cluster.push_guest("stranger");
    push_hello(&cluster, "v1");
    let warning = "nodes do not provide these imports, and a call to one traps: elsewhere:things/store@1.2.0";
    let created = cluster.kubectl(&["run", "other", "--image=registry.local/stranger:v1", "--restart=Never"]);
    assert!(created.success && created.stderr.contains(warning), "{created:?}");
    cluster.await_field("pod/other", "{.status.phase}", "Failed");
    let log = cluster.kubectl(&["logs", "other"]).ok();
    assert!(log.contains("called elsewhere:things/store@1.2.0#get"), "{log}");

    cluster.kubectl(&["create", "deployment", "web", "--image=registry.local/hello:v1", "--replicas=0"]).ok();
    let changed = cluster.kubectl(&["set", "image", "deployment/web", "hello=registry.local/stranger:v1"]);
    assert!(
        changed.stderr.contains(&format!("spec.template.spec.containers[0].image: {warning}")),
        "{changed:?}"
    );

    let directory = tempfile::tempdir().expect("a temporary directory");
    let component = |import: &str| {
        format!(
            r#"(component {import}
                (core module $m (func (export "run") (result i32) (i32.const 0)))
                (core instance $i (instantiate $m))
                (func $run (result (result)) (canon lift (core func $i "run")))
                (instance $cli (export "run" (func $run)))
                (export "wasi:cli/run@0.2.0-rc-2023-11-10" (instance $cli)))"#
        )
    };
    let unused = r#"(import "wasi:io/poll@0.2.0" (instance $poll (export "pollable" (type (sub resource)))))
        (alias export $poll "pollable" (type $pollable))
        (import "elsewhere:things/db@1.0.0" (instance
            (export "pollable" (type (eq $pollable))) (export "row" (type (sub resource))) (export "get" (func))))"#;
    let random = |version: &str| {
        format!(
            r#"(import "wasi:random/random@{version}" (instance (export "get-random-u64" (func (result u64)))))"#
        )
    };
    let candidates = ["0.3.0-rc-2026-03-15", "0.2.0-rc-2023-10-18", "0.2.0"].map(random).concat();
    let module = r#"(module (import "env" "unused" (func)) (func (export "_start")))"#;
    for (name, text) in
        [("unused", component(unused)), ("candidates", component(&candidates)), ("module", module.into())]
    {
        let file = directory.path().join(name);
        std::fs::write(&file, wat::parse_str(text).expect("it is valid")).expect("it can be written");
        cluster.isopod(&["push", &file.display().to_string(), &format!("registry.local/{name}:v1")]).ok();
        let created =
            cluster.kubectl(&["run", name, &format!("--image=registry.local/{name}:v1"), "--restart=Never"]);
        assert!(name != "candidates" || created.stderr.is_empty(), "{created:?}");
        cluster.await_field(&format!("pod/{name}"), "{.status.phase}", "Succeeded");
    }

    // Simulate an older node that lacks this version's interfaces.
    cluster
        .kubectl(&["annotate", "nodes", "--all", "--overwrite", "isopod.dev/interfaces=wasi:io/poll@0.1.0"])
        .ok();
    cluster.kubectl(&["run", "early", "--image=registry.local/hello:v1"]).ok();
    cluster.await_event("early", "1 node(s) didn't offer wasi:");
}

#[test]
fn an_import_of_another_version_gets_a_warning_with_the_nearest() {
    let (cluster, directory) = (Cluster::shared(), tempfile::tempdir().expect("a temporary directory"));
    let file = directory.path().join("later.wasm");
    // A component that consists only of this import.
    let bytes = b"\0asm\x0d\0\x01\0\x07\x03\x01\x42\0\x0a\x1a\x01\0\x15wasi:http/types@0.4.0\x05\0";
    std::fs::write(&file, bytes).expect("it is written");
    let image = format!("registry.local/{}:v1", cluster.repository("later"));
    cluster.isopod(&["push", &file.display().to_string(), &image]).ok();
    let warning = cluster.kubectl(&["run", "later", "--image", &image]).stderr;
    assert!(warning.contains("wasi:http/types@0.4.0 (offered: wasi:http/types@0.2.12)"), "{warning}");
}

#[test]
fn a_corrupt_file_is_refused_when_it_is_pushed() {
    let cluster = Cluster::shared();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let text = directory.path().join("text.wasm");
    std::fs::write(&text, "not wasm").expect("written");
    let error = cluster.isopod(&["push", &text.display().to_string(), "registry.local/bad:v1"]).err();
    assert!(error.contains("not a WebAssembly binary"), "{error}");

    let mut broken = std::fs::read(format!("{HELLO}/hello.wasm")).expect("the sample is built");
    broken.truncate(broken.len() / 2);
    let cut = directory.path().join("cut.wasm");
    std::fs::write(&cut, broken).expect("written");
    let error = cluster.isopod(&["push", &cut.display().to_string(), "registry.local/cut:v1"]).err();
    assert!(error.contains("corrupt WebAssembly binary: "), "{error}");
    assert!(error.contains(&cut.display().to_string()), "{error}");
}

#[test]
fn an_artifact_that_was_damaged_in_the_registry_is_not_run() {
    let cluster = Cluster::start();
    push_hello(&cluster, "v1");
    // The component is the largest blob. After the change its content does not match the digest in its file name.
    let blob = super::recovery::largest(&cluster.data_dir().join("registry/blobs"));
    let mut bytes = std::fs::read(&blob).expect("the blob can be read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xff;
    std::fs::write(&blob, bytes).expect("the blob can be written");
    pod(&cluster, "damaged", "registry.local/hello:v1", "");
    await_event(&cluster, "damaged", "matches the digest");
    push_hello(&cluster, "v1");
    cluster.await_ready("damaged");
}

#[test]
fn a_trap_fails_its_request_alone_and_is_reported_with_its_backtrace() {
    let cluster = Cluster::shared();
    cluster.isopod(&["push", &guest("unruly"), "registry.local/unruly:v1"]).ok();
    pod(&cluster, "trap", "registry.local/unruly:v1", "    ports: [{containerPort: 80}]\n");
    cluster.kubectl(&["expose", "pod", "trap", "--port=80"]).ok();
    cluster.kubectl(&["wait", "pod/trap", "--for=condition=Ready", "--timeout=60s"]).ok();
    cluster.await_response("trap", "/");
    let (status, _) = cluster.get("trap", "/trap");
    assert_eq!(status, 500);
    let (status, body) = cluster.get("trap", "/");
    assert_eq!(status, 200, "{body}");
    await_event(&cluster, "trap", "unreachable");
    await_event(&cluster, "trap", "unruly.wasm!");
    let log = cluster.kubectl(&["logs", "trap"]).ok();
    assert!(log.contains("isopod: GET /trap failed: wasm trap: wasm `unreachable`"), "{log}");
    let restarts = cluster
        .kubectl(&["get", "pod", "trap", "-o", "jsonpath={.status.containerStatuses[0].restartCount}"])
        .ok();
    assert_eq!(restarts, "0");

    // A trap terminates a command. This one has debug information, so the event, the status and the log all give the
    // line.
    cluster.push_guest("posix");
    let line = "at ./main.c:";
    cluster
        .kubectl(&["run", "divides", "--image=registry.local/posix:v1", "--restart=Never", "--", "trap"])
        .ok();
    await_event(&cluster, "divides", "Trapped: Ended because of a trap: wasm trap: integer divide by zero");
    await_event(&cluster, "divides", line);
    let state = cluster.field("pod/divides", "{.status.containerStatuses[0].state.terminated}");
    assert!(state.contains("integer divide by zero") && state.contains(line), "{state}");
    let log = cluster.kubectl(&["logs", "divides"]).ok();
    assert!(log.contains(line), "{log}");
}

#[test]
fn memory_beyond_the_limit_ends_a_command_as_oomkilled() {
    let cluster = Cluster::shared();
    cluster.isopod(&["push", &guest("tool"), "registry.local/tool:v1"]).ok();
    pod(
        &cluster,
        "hog",
        "registry.local/tool:v1",
        "    args: [hog]\n    resources: {limits: {memory: 16Mi}}\n  restartPolicy: Never\n",
    );
    let state = await_reason(&cluster, "hog", "OOMKilled");
    assert!(state.contains("137"), "{state}");
}

#[test]
fn a_command_leaves_a_message_about_its_end() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    let once = "    args: [write, /dev/termination-log]\n  restartPolicy: Never\n";
    pod(&cluster, "last", "registry.local/tool:v1", once);
    let message = "{.status.containerStatuses[0].state.terminated.message}";
    cluster.await_field("pod/last", message, "written\n");
}

#[test]
fn an_endless_loop_does_not_stop_its_neighbours() {
    let cluster = Cluster::start();
    push_hello(&cluster, "v1");
    cluster.isopod(&["push", &guest("tool"), "registry.local/tool:v1"]).ok();
    pod(
        &cluster,
        "spin",
        "registry.local/tool:v1",
        "    args: [spin]\n  restartPolicy: Never\n  terminationGracePeriodSeconds: 1\n",
    );
    cluster.kubectl(&["wait", "pod/spin", "--for=jsonpath={.status.phase}=Running", "--timeout=60s"]).ok();
    cluster.kubectl(&["apply", "-f", &format!("{HELLO}/hello.yaml")]).ok();
    cluster.kubectl(&["rollout", "status", "-n", "hello", "deployment/hello", "--timeout=60s"]).ok();
    for _ in 0..20 {
        assert_eq!(cluster.curl("hello", "hello", "/").0, 200);
    }
    cluster.kubectl(&["delete", "pod", "spin", "--timeout=60s"]).ok();
}

#[test]
fn an_exit_code_is_reported_and_a_crash_loop_backs_off() {
    let cluster = Cluster::shared();
    cluster.isopod(&["push", &guest("tool"), "registry.local/tool:v1"]).ok();
    pod(&cluster, "fails", "registry.local/tool:v1", "    args: [exit, \"3\"]\n");
    let state = await_reason(&cluster, "fails", "CrashLoopBackOff");
    assert!(state.contains("\"exitCode\":3"), "{state}");
    let expected = format!("back-off 10s restarting failed container=c pod=fails_{}", cluster.namespace());
    assert!(state.contains(&expected), "{state}");
    pod(&cluster, "succeeds", "registry.local/tool:v1", "    args: [exit, \"0\"]\n  restartPolicy: Never\n");
    await_reason(&cluster, "succeeds", "Completed");
    let phase = cluster.kubectl(&["get", "pod", "succeeds", "-o", "jsonpath={.status.phase}"]).ok();
    assert_eq!(phase, "Succeeded");
}

#[test]
fn a_missing_config_map_key_is_named() {
    let cluster = Cluster::shared();
    push_hello(&cluster, "v1");
    let env = "    env:\n    - name: A\n      valueFrom: {configMapKeyRef: {name: absent, key: k}}\n";
    pod(&cluster, "config", "registry.local/hello:v1", env);
    let state = await_reason(&cluster, "config", "CreateContainerConfigError");
    assert!(state.contains("configmap \\\"absent\\\" not found"), "{state}");

    cluster.kubectl(&["create", "configmap", "partial", "--from-literal=other=1"]).ok();
    pod(&cluster, "key", "registry.local/hello:v1", &env.replace("absent", "partial"));
    let state = await_reason(&cluster, "key", "CreateContainerConfigError");
    let expected = format!("couldn't find key k in ConfigMap {}/partial", cluster.namespace());
    assert!(state.contains(&expected), "{state}");
}

#[test]
fn a_privileged_port_without_the_right_to_it_still_works_through_the_ingress() {
    let cluster = Cluster::with(Options { unprivileged: true, ..Options::default() });
    super::kubectl::deploy_hello(&cluster);
    eventually("hello answers through the ingress", || match cluster.curl("hello", "hello", "/") {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{status} {body}")),
    });
    eventually("a warning on the Service says how to open the port", || {
        let field = "involvedObject.kind=Service,involvedObject.name=hello,type=Warning";
        let message = cluster
            .kubectl(&[
                "get",
                "events",
                "-n",
                "hello",
                "--field-selector",
                field,
                "-o",
                "jsonpath={.items[*].message}",
            ])
            .ok();
        if message.contains("ip_unprivileged_port_start") { Ok(()) } else { Err(message) }
    });
}

#[test]
fn bodies_too_large_or_too_deep_are_refused() {
    let cluster = Cluster::shared();
    let large = format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"large"}},"data":{{"a":"{}"}}}}"#,
        "x".repeat(4 << 20)
    );
    let error = cluster.kubectl_with(&["create", "-f", "-"], &large).err();
    assert!(error.contains("too large") || error.contains("limit"), "{error}");

    let deep = format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"deep"}},"data":{}1{}}}"#,
        "{\"a\":".repeat(10_000),
        "}".repeat(10_000)
    );
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("deep.json");
    std::fs::write(&file, deep).expect("written");
    let error = cluster
        .kubectl(&["create", "--raw", &cluster.api_path("configmaps"), "-f", &file.display().to_string()])
        .err();
    assert!(error.contains("depth") || error.contains("deep"), "{error}");
    cluster.kubectl(&["get", "namespaces"]).ok();
}

#[test]
fn a_compiler_gets_no_more_memory_than_it_may_have() {
    let compile = |mebibytes: u64| {
        let mut command = Command::new(isopod());
        command.args(["compile-for-node", &(mebibytes << 20).to_string()]);
        command
            .env("MIMALLOC_ARENA_RESERVE", "0")
            .stdin(File::open(guest("unruly")).expect("the guest is there"));
        command.output().expect("it starts")
    };
    assert!(compile(1024).status.success());
    let refused = compile(32);
    let stderr_text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && stderr_text.contains("memory"), "{stderr_text}");
}

#[test]
fn a_node_has_new_images_compiled_by_a_process_whose_memory_is_bounded() {
    let cluster = Cluster::start();
    let node = cluster.pid();
    // The compiler process is short-lived, so poll for it continuously.
    let compiler = std::thread::spawn(move || {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            if has_bounded_compiler(node) {
                return;
            }
        }
        panic!("no process with a bound compiled for the node within {WAIT_TIMEOUT:?}");
    });
    cluster.isopod(&["push", &guest("unruly"), "registry.local/unruly:v1"]).ok();
    pod(&cluster, "new", "registry.local/unruly:v1", "");
    compiler.join().expect("there is one");
    cluster.kubectl(&["wait", "pod/new", "--for=condition=Ready", "--timeout=60s"]).ok();
}

/// Whether `node` has a compiler subprocess with a memory limit.
fn has_bounded_compiler(node: u32) -> bool {
    let processes = std::fs::read_dir("/proc").expect("Linux tells of processes").flatten();
    processes.map(|entry| entry.path()).any(|process| {
        // The process may have exited in the meantime.
        let read_proc = |file: &str| std::fs::read_to_string(process.join(file)).unwrap_or_default();
        read_proc("status").contains(&format!("PPid:\t{node}\n"))
            && read_proc("cmdline").contains("compile-for-node")
            && read_proc("limits")
                .lines()
                .any(|line| line.starts_with("Max data size") && !line.contains("unlimited"))
    })
}

#[test]
fn a_compiler_ends_with_whoever_started_it() {
    // It waits for the rest of its input, which the test holds open.
    let script = r#"exec 3<&0; "$0" compile-for-node 1073741824 <&3 & echo $!; wait"#;
    let mut parent = Command::new("sh");
    parent.args(["-c", script]).arg(isopod()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut parent = parent.env("MIMALLOC_ARENA_RESERVE", "0").spawn().expect("a shell starts");
    let mut id = String::new();
    BufReader::new(parent.stdout.take().expect("piped")).read_line(&mut id).expect("it says who it is");
    let read_proc =
        |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", id.trim())).unwrap_or_default();
    eventually("it is held to its memory", || {
        let limits = read_proc("limits");
        if limits.contains("1073741824") { Ok(()) } else { Err(limits) }
    });
    let input = parent.stdin.take();
    parent.kill().expect("the shell can be killed");
    parent.wait().expect("the shell can be waited for");
    eventually("the compiler has ended", || {
        let status = read_proc("status");
        // It may not have been reaped yet.
        if status.is_empty() || status.contains("(zombie)") { Ok(()) } else { Err(status) }
    });
    drop(input);
}
