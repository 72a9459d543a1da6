//! Pods in a cluster with very many Services. `bench/src/hosting.rs` measures their cost.

use std::process::Command;

use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, eventually, run};
use serde_json::json;

use super::docker::{self, run_script};
use super::kubectl::push_hello;

/// The Services `s-0` and so on, each with the ports 2000 to 2099, in front of the pod `hello`.
#[track_caller]
fn services(cluster: &Cluster, count: usize) {
    let port = |port| json!({"name": format!("p{port}"), "port": port, "targetPort": 80});
    let spec = json!({"selector": {"run": "hello"}, "ports": (2000..2100).map(port).collect::<Vec<_>>()});
    for index in 0..count {
        let metadata = json!({"name": format!("s-{index}")});
        cluster.apply(
            &json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}).to_string(),
        );
    }
}

#[track_caller]
fn hello(cluster: &Cluster) {
    push_hello(cluster, "v1");
    cluster.kubectl(&["run", "hello", "--image=registry.local/hello:v1"]).ok();
    cluster.await_ready("hello");
}

#[test]
fn a_component_runs_among_more_services_than_its_environment_can_list() {
    let cluster = Cluster::start();
    cluster.push_guest("tool");
    // With 5,000 variables a component traps as soon as it reads one.
    services(&cluster, 10);
    let image = "--image=registry.local/tool:v1";
    cluster
        .kubectl(&["run", "p", image, "--restart=Never", "--env=WANTED=$(S_1_SERVICE_PORT)", "--", "env"])
        .ok();
    cluster.await_field("pod/p", "{.status.phase}", "Succeeded");
    let log = cluster.kubectl(&["logs", "p"]).ok();
    assert!(log.contains("WANTED=2000") && log.contains("KUBERNETES_SERVICE_HOST="), "{log}");
    assert!(!log.contains("S_2_"), "{log}");
    let event = cluster.await_event("p", "TooManyServiceLinks");
    assert!(event.contains("enableServiceLinks: false"), "{event}");
}

#[test]
fn more_addresses_than_open_files_leave_the_api_its_connections() {
    let cluster = Cluster::start();
    hello(&cluster);
    run(Command::new("prlimit").args(["--nofile=300", &format!("--pid={}", cluster.pid())]), "").ok();
    services(&cluster, 4);
    cluster.await_event("s-3", "ListenFailed");
    cluster.kubectl(&["expose", "pod/hello", "--port=8080", "--target-port=80"]).ok();
    let event = cluster.await_event("hello", "300 files");
    assert!(event.starts_with("ListenFailed") && event.contains("ulimit -Hn"), "{event}");
    cluster.await_response("hello", "/");

    cluster.kubectl(&["delete", "service", "s-0", "s-1", "s-2", "s-3"]).ok();
    let address = format!("{}:8080", cluster.field("service/hello", "{.spec.clusterIP}"));
    eventually("the address is opened", || {
        std::net::TcpStream::connect(&address).map_err(|error| error.to_string())
    });
}

#[test]
#[ignore = "needs root"]
fn a_docker_pod_reaches_a_thousand_ports_of_services_by_one_listener() {
    let docker = Dockerd::start();
    let cluster = docker::cluster(&docker);
    hello(&cluster);
    services(&cluster, 11);
    run_script(&cluster, "asks", "sleep 1000", "", "");
    cluster.await_ready("asks");
    for host in ["s-0:2000", "$S_9_SERVICE_HOST:2099", &cluster.field("pod/hello", "{.status.podIP}")] {
        eventually(&format!("{host} answers"), || {
            let asked =
                cluster.kubectl(&["exec", "asks", "--", "sh", "-c", &format!("wget -q -O - http://{host}/")]);
            if asked.success { Ok(()) } else { Err(asked.stderr) }
        });
    }
    let sockets = cluster.kubectl(&["exec", "asks", "--", "cat", "/proc/net/tcp"]).ok();
    // The second listening socket is the name server's.
    assert_eq!(sockets.lines().filter(|line| line.contains(" 0A ")).count(), 2, "{sockets}");
}
