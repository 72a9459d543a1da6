//! Admission webhooks and policies, quotas, conversion webhooks and aggregated APIs. Most scenarios are the scripts in
//! `tests/admission`, which also run against kube-apiserver.

use std::path::Path;
use std::process::Command;

use isopod_tests::command::{python, tool};
use isopod_tests::control_plane::ControlPlane;
use isopod_tests::lan::{Lan, succeeded};
use isopod_tests::{Cluster, eventually, run};
use serde_json::json;

use super::docker_hosts::{PRIVATE, docker_node, docker_pod};
use super::node_life::Fixture;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/admission");
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/webhook");

fn script(name: &str, kubeconfig: &Path) -> Command {
    let mut command = Command::new(python());
    command.env("KUBECONFIG", kubeconfig).env("KUBECTL", tool("kubectl")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.arg(format!("{SCRIPTS}/{name}.py"));
    command
}

#[track_caller]
fn run_scripts(names: &[&str]) {
    let cluster = Cluster::start();
    for name in names {
        let mut command = script(name, Path::new(&cluster.banner_field("kubeconfig")));
        // For kubectl's discovery cache.
        command.env("HOME", cluster.data_dir());
        run(&mut command, "").ok();
    }
}

#[test]
fn webhooks_are_selected_called_and_fail_as_in_kubernetes() {
    run_scripts(&["webhooks"]);
}

#[test]
fn policies_and_quotas_deny_as_in_kubernetes() {
    run_scripts(&["quotas", "policies"]);
}

#[test]
fn custom_resources_are_converted_and_apis_aggregated() {
    run_scripts(&["conversion", "aggregation"]);
}

#[test]
fn concurrent_writes_through_three_members_fill_a_quota_exactly() {
    let plane = ControlPlane::start(3);
    let mut command = script("quotas", &plane.servers[0].kubeconfig());
    command.args(plane.servers.iter().map(|server| server.kubeconfig()));
    run(&mut command, "").ok();
}

#[test]
fn a_component_is_a_webhook_without_a_certificate_and_can_be_removed_when_it_guards_its_own_pods() {
    let fixture = Fixture::start(&[]);
    let (_node, server) = (fixture.join("n1", 0), &fixture.plane.servers[0]);
    let kubectl = |line: &str| server.kubectl(&line.split(' ').collect::<Vec<_>>());
    server.isopod(&["push", &format!("{SAMPLE}/webhook.wasm"), "registry.local/webhook:v1"]).ok();
    server.kubectl(&["apply", "-f", &format!("{SAMPLE}/webhook.yaml")]).ok();
    kubectl("create namespace shop").ok();
    kubectl("label namespace shop example.com/webhook=enabled").ok();
    let creator = r"-o jsonpath={.metadata.annotations.example\.com/created-by}";
    let create = |namespace: &str, image: &str| {
        kubectl(&format!("run a -n {namespace} --image={image} --dry-run=server {creator}"))
    };
    assert_eq!(eventually("the webhook responds", || succeeded(create("shop", "app:v1"))), "isopod-admin");
    let denied = create("shop", "app:latest").err();
    assert!(
        denied.contains(r#"admission webhook "pods.example.com" denied the request: image "app:latest""#),
        "{denied}"
    );

    // Once the webhook covers its own namespace, its pods cannot be replaced.
    kubectl("label namespace webhook example.com/webhook=enabled").ok();
    kubectl("scale -n webhook deployment/webhook --replicas=0").ok();
    eventually("the webhook has no endpoints", || match create("shop", "app:v1") {
        failed if failed.stderr.contains(r#"no endpoints available for service "webhook""#) => Ok(()),
        other => Err(other.stderr),
    });
    kubectl("scale -n webhook deployment/webhook --replicas=1").ok();
    eventually("its replica set says why", || match kubectl("get events -n webhook").ok() {
        events if events.contains(r#"failed calling webhook "pods.example.com""#) => Ok(()),
        events => Err(events),
    });
    kubectl("delete mutatingwebhookconfiguration webhook").ok();
    kubectl("rollout status -n webhook deployment/webhook --timeout=90s").ok();
}

#[test]
#[ignore = "needs root"]
fn kopf_serves_webhooks_over_tls_from_a_pod_that_the_member_has_no_route_to() {
    let mut lan = Lan::new(2);
    lan.member(1, &PRIVATE);
    let _docker = docker_node(&mut lan, 2);
    let tls = tempfile::tempdir().expect("a temporary directory");
    let request =
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=kopf -addext subjectAltName=DNS:kopf.default.svc";
    let mut openssl = Command::new("openssl");
    openssl.current_dir(tls.path()).args(request.split(' ')).args(["-out", "tls.crt", "-keyout", "tls.key"]);
    run(&mut openssl, "").ok();

    let command = "USER=kopf PYTHONPATH=/kopf exec /usr/bin/python3 -m kopf run --standalone -A /admission/kopf_operator.py";
    let mut pod = docker_pod("kopf", 2, command);
    let kopf = Path::new(&std::env::var("ISOPOD_TEST_TOOLS").expect("tests/run sets it")).join("kopf");
    for (name, path) in [("kopf", kopf.as_path()), ("admission", Path::new(SCRIPTS)), ("tls", tls.path())] {
        let mount = json!({"name": name, "mountPath": format!("/{name}")});
        pod["spec"]["containers"][0]["volumeMounts"].as_array_mut().expect("a list").push(mount);
        pod["spec"]["volumes"]
            .as_array_mut()
            .expect("a list")
            .push(json!({"name": name, "hostPath": {"path": path}}));
    }
    lan.k("create clusterrolebinding kopf --clusterrole=cluster-admin --serviceaccount=default:default");
    lan.k("create service clusterip kopf --tcp=443:8443");
    lan.apply(&pod.to_string());

    let create = |size: &str| {
        let metadata = json!({"name": "order", "labels": {"kind": "order"}});
        let order =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"size": size}});
        let dry_run = if size == "10" { "--dry-run=server" } else { "--dry-run=none" };
        run(lan.kubectl_at(1).args(["create", dry_run, "-f", "-"]), &order.to_string())
    };
    eventually("kopf denies a large order", || match create("10").stderr {
        denied if denied.contains("denied the request: the order is too large") => Ok(()),
        other => Err(format!("{other}{}", lan.kubectl(&["logs", "kopf"]).stdout)),
    });
    eventually("kopf registers its mutating webhook", || {
        match lan.k("get mutatingwebhookconfigurations -o yaml") {
            registered if registered.contains("defaults") => Ok(()),
            other => Err(other),
        }
    });
    assert_eq!(create("1").stderr.trim(), "Warning: orders are final");
    eventually("the order is mutated and handled", || {
        match lan.k("get configmap order -o jsonpath={.data}") {
            data if data == r#"{"customer":"isopod-admin","size":"1","state":"accepted"}"# => Ok(()),
            other => Err(other),
        }
    });
}
