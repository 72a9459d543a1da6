//! `kubectl exec`, `attach`, `run` and `cp`: remote interaction with programs in containers.

use std::process::Command;

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Outcome, eventually, run, run_interactive};

use super::docker::{cluster, run_script};

/// Runs kubectl on its own terminal. Sends `typed`, waits for `shown`, and only then sends `end`: the daemon sometimes
/// loses terminal output written just before the program exits, also with `docker exec`.
#[track_caller]
fn on_terminal(cluster: &Cluster, line: &str, (typed, shown): (&str, &str), end: &str) -> Outcome {
    let kubectl = cluster.kubectl_command();
    let mut script = Command::new("script");
    script.args(["--quiet", "--flush", "--return", "--command"]);
    script.arg(format!("stty cols 93 rows 21; {} {line}", kubectl.get_program().display())).arg("/dev/null");
    script.envs(kubectl.get_envs().filter_map(|(name, value)| Some((name, value?))));
    run_interactive(&mut script, &[(typed, shown), (end, "")])
}

const TWO: &str = "
apiVersion: v1
kind: Pod
metadata: {name: two}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: first, image: IMAGE, command: [sleep, '3600'], env: [{name: WHO, value: first}]}
  - {name: second, image: IMAGE, command: [sleep, '3600'], env: [{name: WHO, value: second}]}
";

#[test]
#[ignore = "needs root"]
fn kubectl_runs_commands_in_docker_containers() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.apply(&TWO.replace("IMAGE", BUSYBOX));
    cluster.await_ready("two");
    let exec = |args: &[&str], stdin: &str| cluster.kubectl_with(&[&["exec", "two"], args].concat(), stdin);

    assert_eq!(exec(&["--", "sh", "-c", "echo $WHO; echo no >&2"], "").ok(), "first\n");
    assert_eq!(exec(&["-c", "second", "--", "sh", "-c", "echo $WHO"], "").ok(), "second\n");
    let failed = exec(&["--", "sh", "-c", "echo out; echo why >&2; exit 7"], "");
    assert_eq!(failed.stdout, "out\n");
    assert!(failed.err().ends_with("why\ncommand terminated with exit code 7\n"));

    // EOF on standard input reaches the program, and all of its output reaches the client.
    let sent = "0123456789abcde\n".repeat(100_000);
    assert_eq!(exec(&["-i", "--", "sh", "-c", "cat; echo end"], &sent).ok(), format!("{sent}end\n"));

    // The daemon writes the error to the command's standard output.
    let unknown = exec(&["--", "nothing-like-it"], "");
    assert!(unknown.stdout.contains("executable file not found"), "{unknown:?}");
    assert!(!unknown.success, "{unknown:?}");
    let unknown = exec(&["-c", "third", "--", "true"], "").err();
    assert!(unknown.contains("container third is not valid for pod two"), "{unknown}");

    // The terminal size arrives after the shell has started. Until then BusyBox's stty prints no size, and succeeds.
    let size = ("tty; until stty size 2>/dev/null | grep .; do :; done\n", "21 93\r\n");
    let terminal = on_terminal(&cluster, "exec -it two -- sh", size, "exit 5\n");
    assert!(terminal.stdout.contains("/dev/pts/"), "{terminal:?}");
    assert!(terminal.stdout.contains("21 93\r\n"), "{terminal:?}");
    assert!(terminal.err().is_empty(), "a terminal shows everything in one place");

    // The protocol of Go clients without WebSocket support.
    let mut older = cluster.kubectl_command();
    older.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false");
    older.args(["exec", "-i", "two", "--", "sh", "-c", "wc -c; echo why >&2; exit 7"]);
    let older = run(&mut older, &sent);
    assert_eq!(older.stdout, format!("{}\n", sent.len()));
    assert!(older.err().ends_with("why\ncommand terminated with exit code 7\n"));
}

#[test]
#[ignore = "needs root"]
fn a_terminal_shows_what_looks_like_a_frame_of_the_daemon() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let (print, shown) = (r#"printf "\001abcdefg""#, "\u{1}abcdefg");
    let script = format!("while {print}; do sleep 1; done & read line");
    run_script(&cluster, "odd", &script, "    tty: true\n    stdin: true", "  restartPolicy: Never");
    cluster.await_ready("odd");
    let exec = format!("exec -it odd -- sh -c '{print}; read line'");
    for line in [exec.as_str(), "attach -it odd"] {
        let terminal = on_terminal(&cluster, line, ("", shown), "\n");
        assert!(terminal.stdout.contains(shown), "{terminal:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn kubectl_copies_files_both_ways() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.apply(&TWO.replace("IMAGE", BUSYBOX));
    cluster.await_ready("two");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let content: Vec<u8> = (0..3_000_000_u32).map(|at| ((at * 31) >> 3) as u8).collect();
    let (there, back) = (directory.path().join("there"), directory.path().join("back"));
    std::fs::create_dir(&there).expect("a directory can be made");
    std::fs::write(there.join("file"), &content).expect("a file can be written");
    cluster.kubectl(&["cp", &there.display().to_string(), "two:/tmp/copied", "-c", "second"]).ok();
    cluster.kubectl(&["cp", "two:/tmp/copied", &back.display().to_string(), "-c", "second"]).ok();
    assert!(std::fs::read(back.join("file")).expect("it came back") == content, "as it was");
}

#[test]
#[ignore = "needs root"]
fn kubectl_run_talks_to_the_containers_own_program() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let image = format!("--image={BUSYBOX}");
    let line = format!("run shell -it --rm --restart=Never {image} -- sh");
    let terminal = on_terminal(&cluster, &line, ("echo $((6 * 7))\n", "42\r\n"), "exit 3\n");
    assert!(terminal.stdout.contains("42\r\n"), "{terminal:?}");
    assert!(terminal.stdout.contains("pod \"shell\" deleted"), "{terminal:?}");
    assert!(!terminal.success, "{terminal:?}");

    let args = ["run", "count", "-i", "--rm", "--restart=Never", &image, "--", "wc", "-c"];
    let counted = cluster.kubectl_with(&args, "12345").ok();
    assert!(counted.contains("5\n"), "{counted}");
    eventually("no pod is left", || {
        let left = cluster.kubectl(&["get", "pods", "-o", "name"]).ok();
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}

#[test]
fn kubectl_attaches_to_what_a_webassembly_command_reads() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    let image = "--image=registry.local/tool:v1";
    let args = ["run", "reads", "-i", "--rm", "--restart=Never", image, "--", "stdin"];
    let heard = cluster.kubectl_with(&args, "one\ntwo").ok();
    assert!(heard.contains(r#"Ok("one\ntwo")"#), "{heard}");
    cluster.apply(
        "
apiVersion: v1
kind: Pod
metadata: {name: waits}
spec:
  restartPolicy: Never
  containers: [{name: c, image: 'registry.local/tool:v1', args: [stdin], stdin: true, stdinOnce: true}]
",
    );
    cluster.await_ready("waits");
    let heard = cluster.kubectl_with(&["attach", "-i", "waits"], "three").ok();
    assert!(heard.contains(r#"Ok("three")"#), "{heard}");
    cluster.await_field("pod/waits", "{.status.phase}", "Succeeded");
    assert_eq!(cluster.kubectl(&["logs", "waits"]).ok(), "Ok(\"three\")\n");
}

#[test]
fn running_commands_needs_the_right_to_create_them() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    cluster.apply(
        "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: looks}
rules: [{apiGroups: [''], resources: [pods, pods/exec, pods/attach], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: looks}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: looks}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: ann}]
",
    );
    let error = cluster.kubectl(&["exec", "unruly", "--as=ann", "--", "ls"]).err();
    assert!(error.contains("cannot create resource \"pods/exec\""), "{error}");
    let error = cluster.kubectl(&["attach", "unruly", "--as=ann"]).err();
    assert!(error.contains("cannot create resource \"pods/attach\""), "{error}");
    // An authorized user gets an error that explains the alternatives for WebAssembly.
    let error = cluster.kubectl(&["exec", "unruly", "--", "ls"]).err();
    assert!(error.contains("is WebAssembly: it has no shell"), "{error}");
}

#[test]
#[ignore = "needs root"]
fn kubectl_debug_joins_a_pod_that_runs() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    super::kubectl::deploy_unruly(&cluster);
    cluster.apply(&TWO.replace("IMAGE", BUSYBOX));
    cluster.await_ready("two");

    // The debug container sees the processes of its target container.
    let line = format!("debug two -it --image={BUSYBOX} -c look --target=first -- sh");
    let terminal = on_terminal(&cluster, &line, ("ps\n", "sleep 3600"), "exit 3\n");
    assert!(terminal.stdout.contains("sleep 3600"), "{terminal:?}");
    cluster.await_field("pod/two", "{.status.ephemeralContainerStatuses[0].state.terminated.exitCode}", "3");
    assert_eq!(cluster.field("pod/two", "{.status.phase}"), "Running");

    // It also joins the network of a WebAssembly pod.
    let image = format!("--image={BUSYBOX}");
    // The WebAssembly container's ports are opened there shortly after the network is created.
    let script = "until wget -q -O - 'http://127.0.0.1/large?7' 2> /dev/null; do sleep 1; done";
    cluster.kubectl(&["debug", "unruly", &image, "-c", "asks", "--", "sh", "-c", script]).ok();
    eventually("the pod answers", || {
        let log = cluster.kubectl(&["logs", "unruly", "-c", "asks"]);
        if log.stdout.trim_end() == "xxxxxxx" { Ok(()) } else { Err(format!("{log:?}")) }
    });
    let described = cluster.kubectl(&["describe", "pod", "unruly"]).ok();
    assert!(described.contains("Ephemeral Containers:\n  asks:"), "{described}");
    let refused = cluster.kubectl(&["debug", "unruly", &image, "--target=unruly"]).err();
    assert!(refused.contains("is WebAssembly and has no processes to inspect"), "{refused}");
}

#[test]
#[ignore = "needs root"]
fn kubectl_debug_looks_at_a_node() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let node = format!("node/{}", cluster.field("nodes", "{.items[0].metadata.name}"));
    let script = format!("ls /host{}; cat /proc/{}/comm", cluster.data_dir().display(), cluster.pid());
    cluster.kubectl(&["debug", &node, &format!("--image={BUSYBOX}"), "--", "sh", "-c", &script]).ok();
    cluster.await_field("pods", "{.items[0].status.phase}", "Succeeded");
    let log = cluster.kubectl(&["logs", &cluster.field("pods", "{.items[0].metadata.name}")]).ok();
    assert!(log.contains("admin.kubeconfig") && log.ends_with("isopod\n"), "its files and processes: {log}");
}

#[test]
fn kubectl_debug_says_where_it_cannot_help() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    let refused = cluster.kubectl(&["debug", "unruly", "--image=busybox"]).err();
    assert!(
        refused.contains("has no Docker to run it: debug a copy of the pod on another node"),
        "{refused}"
    );
    // A pod cannot be created with an ephemeral container.
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{name: c, image: x}], ephemeralContainers: [{name: e, image: x}]}";
    let refused = cluster.kubectl_with(&["apply", "-f", "-"], pod).err();
    assert!(refused.contains("spec.ephemeralContainers: Forbidden: cannot be set on create"), "{refused}");
}
