//! The official Python client: typed, dynamic and watching, by the scripts of `tests/python`.

use std::process::Command;

use isopod_tests::command::python;
use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, run};

use super::docker;

/// Runs a script, which fails at the first unexpected result.
#[track_caller]
fn script(cluster: &Cluster, name: &str) {
    let mut command = Command::new(python());
    command.env("KUBECONFIG", cluster.banner_field("kubeconfig")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.arg(format!("{}/python/{name}.py", env!("CARGO_MANIFEST_DIR")));
    run(&mut command, "").ok();
}

#[test]
fn typed_classes_write_read_page_and_patch_every_kind_they_know() {
    let cluster = Cluster::start();
    cluster.push_guest("tool");
    script(&cluster, "typed");
}

#[test]
fn the_dynamic_client_finds_kinds_by_discovery_also_those_declared_meanwhile() {
    script(&Cluster::start(), "dynamic");
}

#[test]
fn watches_begin_end_and_select_as_scripts_expect() {
    script(&Cluster::start(), "watching");
}

#[test]
fn watches_and_logs_come_over_web_sockets_with_a_token_among_the_protocols() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    script(&cluster, "sockets");
}

#[test]
#[ignore = "needs root"]
fn commands_run_in_containers_and_ports_answer_over_web_sockets() {
    let daemon = Dockerd::start();
    let cluster = docker::cluster(&daemon);
    docker::run_script(&cluster, "web", docker::SERVE, "    ports: [{containerPort: 8080}]", "");
    cluster.await_ready("web");
    cluster.await_response("web", "/name");
    script(&cluster, "exec");
}
