//! The `isopod` CLI covers enough that kubectl is optional.

use std::process::Command;

use isopod_tests::command::{isopod, run};
use isopod_tests::{Cluster, eventually};

use super::kubectl::{HELLO, check_logs, deploy_hello_here, deploy_unruly, push_hello};

#[test]
fn isopod_applies_shows_reads_and_deletes() {
    let cluster = Cluster::start();
    push_hello(&cluster, "v1");
    let manifest = format!("{HELLO}/hello.yaml");
    let applied = cluster.isopod(&["apply", "-f", &manifest]).ok();
    assert_eq!(applied, "namespace/hello created\ndeployment/hello created\nservice/hello created\n");
    let again = cluster.isopod(&["apply", "-f", &manifest]).ok();
    assert_eq!(again, "namespace/hello unchanged\ndeployment/hello unchanged\nservice/hello unchanged\n");
    cluster.kubectl(&["rollout", "status", "-n", "hello", "deployment/hello", "--timeout=60s"]).ok();

    let pods = cluster.isopod(&["get", "pods", "-n", "hello"]).ok();
    assert_eq!(pods.matches("1/1").count(), 3, "{pods}");
    let all = cluster.isopod(&["get", "deploy", "-A"]).ok();
    assert!(all.starts_with("NAMESPACE"), "{all}");
    let json = cluster.isopod(&["get", "service/hello", "-n", "hello", "-o", "json"]).ok();
    let service: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(service["kind"], "Service");

    let why = cluster.isopod(&["why", "deployment/hello", "-n", "hello"]).ok();
    assert!(why.starts_with("deployment/hello has 3 of 3 pods ready."), "{why}");
    let deleted = cluster.isopod(&["delete", "deployment/hello", "-n", "hello"]).ok();
    assert_eq!(deleted, "deployment \"hello\" deleted\n");
    let error = cluster.isopod(&["get", "deployment", "hello", "-n", "hello"]).err();
    assert!(error.contains("deployments.apps \"hello\" not found"), "{error}");
}

#[test]
fn isopod_prints_what_containers_write_and_follows_them() {
    let cluster = Cluster::shared();
    deploy_unruly(&cluster);
    check_logs(&cluster, |args| {
        let mut logs = Command::new(isopod());
        logs.env("KUBECONFIG", cluster.banner_field("kubeconfig")).arg("logs").args(args);
        logs
    });
    // With several pods, each line is prefixed with its pod's name.
    cluster.kubectl(&["run", "second", "--image=registry.local/unruly:v1", "--labels=run=unruly"]).ok();
    cluster.await_ready("second");
    let both = eventually("the logs of both pods", || {
        cluster.get("unruly", "/log");
        let printed = cluster.isopod(&["logs", "-l", "run=unruly"]).ok();
        let has =
            |name: &str| printed.lines().any(|line| line.starts_with(name) && line.ends_with("to stdout"));
        if has("unruly  ") && has("second  ") { Ok(printed) } else { Err(printed) }
    });
    let last = cluster.isopod(&["logs", "service/unruly", "--tail=1"]).ok();
    assert_eq!(last.lines().count(), 2, "one line of each of {both}");
}

#[test]
fn isopod_runs_an_artifact_with_a_service_in_front() {
    let cluster = Cluster::shared();
    push_hello(&cluster, "v1");
    let printed = cluster.isopod(&["run", "registry.local/hello:v1", "--port", "80", "--name", "web"]).ok();
    assert!(printed.contains("deployment/web is ready"), "{printed}");
    let response = eventually("web answers", || match cluster.get("web", "/") {
        (200, body) => Ok(body),
        (status, body) => Err(format!("{status} {body}")),
    });
    assert!(!response.is_empty());
}

#[test]
fn isopod_says_what_is_wrong_with_what_was_typed() {
    let cluster = Cluster::shared();
    let error = cluster.isopod(&["get", "podz"]).err();
    assert!(error.contains("unknown resource type \"podz\""), "{error}");
    let error = cluster.isopod(&["push", "/absent.wasm", "registry.local/a:v1"]).err();
    assert!(error.contains("cannot read /absent.wasm"), "{error}");
    let error = cluster.isopod(&["push", "/absent.wasm", "docker.io/a"]).err();
    assert!(error.contains("registry.local/<name>:<tag>"), "{error}");
    deploy_hello_here(&cluster);
}

#[test]
fn isopod_why_follows_a_deployment_down_to_what_is_wrong() {
    let cluster = Cluster::shared();
    cluster
        .kubectl(&["create", "deployment", "web", "--image=registry.local/absent:v1", "--replicas=2"])
        .ok();
    eventually("why names the image that is missing", || {
        let why = cluster.isopod(&["why", "deployment/web"]).ok();
        let parts = ["deployment/web has 0 of 2 pods ready", "registry.local/absent:v1", "isopod push"];
        if parts.iter().all(|part| why.contains(part)) { Ok(()) } else { Err(why) }
    });
}

#[test]
fn isopod_prints_versions_and_completions() {
    let version = run(Command::new(isopod()).args(["version", "-o", "json"]), "").ok();
    let version: serde_json::Value = serde_json::from_str(&version).expect("JSON");
    assert_eq!(version["kubernetes"], "v1.36.0");
    for shell in ["bash", "zsh", "fish"] {
        let script = run(Command::new(isopod()).args(["completion", shell]), "").ok();
        assert!(script.contains("transfer-leader"), "{shell}");
    }
    // Call the completion function as bash does: with the command, the current word and the previous word.
    let completes = r#"
        eval "$("$0" completion bash)"
        COMP_WORDS=(isopod member tr) COMP_CWORD=2
        "$(complete -p isopod | sed 's/.*-F \([^ ]*\).*/\1/')" isopod tr member
        echo "${COMPREPLY[@]}"
    "#;
    let word = run(Command::new("bash").args(["-c", completes]).arg(isopod()), "").ok();
    assert_eq!(word, "transfer-leader\n");
}
