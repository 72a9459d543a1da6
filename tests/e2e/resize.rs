//! In-place resizing, pod-level resources and container restart rules, for WebAssembly and Docker.

use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, eventually};

use crate::docker::{SERVE, cluster, run_script};

const RESTARTS: &str = "{.status.containerStatuses[0].restartCount}";
const MEMORY: &str = "{.status.containerStatuses[0].resources.limits.memory}";
const PENDING: &str = r#"{.status.conditions[?(@.type=="PodResizePending")].reason}"#;
const IN_PROGRESS: &str = r#"{.status.conditions[?(@.type=="PodResizeInProgress")].status}"#;

fn resize(cluster: &Cluster, pod: &str, resources: &str) {
    let patch = format!(r#"{{"spec": {{"containers": [{{"name": "c", "resources": {resources}}}]}}}}"#);
    cluster.kubectl(&["patch", "pod", pod, "--subresource=resize", "-p", &patch]).ok();
}

/// A pod of the `unruly` component with a Service.
fn serve(cluster: &Cluster, name: &str, spec: &str, container: &str) {
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: {name}}}}},
           spec: {{{spec} containers: [{{name: c, image: registry.local/unruly:v1, {container}}}]}}}}
---
{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}}}"
    ));
    cluster.await_ready(name);
}

fn await_out_of_memory(cluster: &Cluster, name: &str) {
    eventually("a request to exceed the limit", || {
        assert_ne!(cluster.curl(name, "default", "/").0, 200);
        let last = "{.status.containerStatuses[0].lastState.terminated.reason}";
        let reason = cluster.field(&format!("pod/{name}"), last);
        if reason == "OOMKilled" { Ok(()) } else { Err(reason) }
    });
}

#[test]
fn a_component_is_resized_in_place_and_bound_by_its_pods_limit() {
    let mut cluster = Cluster::start();
    cluster.push_guest("unruly");
    serve(&cluster, "own", "", "resources: {requests: {cpu: 10m}, limits: {memory: 64Ki}}");
    serve(&cluster, "whole", "resources: {limits: {memory: 64Ki}},", "");
    let policy = "resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]";
    serve(&cluster, "restarted", "", &format!("resources: {{limits: {{memory: 32Mi}}}}, {policy}"));
    await_out_of_memory(&cluster, "own");
    await_out_of_memory(&cluster, "whole");

    resize(&cluster, "own", r#"{"limits": {"memory": "64Mi"}}"#);
    let written = r#"jsonpath={.metadata.managedFields[?(@.manager=="kubectl-patch")].subresource}"#;
    assert_eq!(cluster.kubectl(&["get", "pod/own", "--show-managed-fields", "-o", written]).ok(), "resize");
    let patch = r#"{"spec": {"resources": {"limits": {"memory": "64Mi"}}}}"#;
    cluster.kubectl(&["patch", "pod", "whole", "--subresource=resize", "-p", patch]).ok();
    for name in ["own", "whole"] {
        cluster.await_response(name, "/");
        assert_eq!(cluster.field(&format!("pod/{name}"), RESTARTS), "0");
    }
    resize(&cluster, "restarted", r#"{"limits": {"memory": "64Mi"}}"#);
    cluster.await_field("pod/restarted", RESTARTS, "1");

    resize(&cluster, "own", r#"{"requests": {"cpu": "9000"}, "limits": {"memory": "96Mi"}}"#);
    cluster.await_field("pod/own", PENDING, "Infeasible");
    cluster.kill_and_restart();
    cluster.await_field("pod/own", RESTARTS, "1");
    assert_eq!(
        (cluster.field("pod/own", PENDING), cluster.field("pod/own", MEMORY)),
        ("Infeasible".into(), "64Mi".into())
    );
    resize(&cluster, "own", r#"{"requests": {"cpu": "20m"}}"#);
    cluster.await_field("pod/own", MEMORY, "96Mi");
    cluster.await_field("pod/own", &format!("{PENDING}{IN_PROGRESS}"), "");
}

#[test]
#[ignore = "needs root"]
fn a_docker_container_is_resized_in_place_and_bound_by_its_pods_limit() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    run_script(&cluster, "own", SERVE, "    resources: {limits: {cpu: 100m, memory: 32Mi}}", "");
    run_script(&cluster, "whole", SERVE, "", "  resources: {limits: {cpu: 200m, memory: 48Mi}}");
    let await_limits = |pod: &str, expected: &str| {
        cluster.await_ready(pod);
        let id = cluster.field(&format!("pod/{pod}"), "{.status.containerStatuses[0].containerID}");
        eventually("the daemon to have the limits", || {
            let format = "--format={{.HostConfig.CpuQuota}} {{.HostConfig.Memory}}";
            let limits = docker.docker(&["inspect", format, id.trim_start_matches("docker://")]).ok();
            if limits.trim() == expected { Ok(()) } else { Err(limits) }
        });
    };
    await_limits("whole", "20000 50331648");
    await_limits("own", "10000 33554432");
    let larger = r#"{"cpu": "300m", "memory": "64Mi"}"#;
    resize(&cluster, "own", &format!(r#"{{"requests": {larger}, "limits": {larger}}}"#));
    await_limits("own", "30000 67108864");
    assert_eq!(cluster.field("pod/own", RESTARTS), "0");
}

#[test]
fn a_containers_own_policy_and_rules_decide_its_restarts() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    let container = |name: &str, args: &str, more: &str| {
        format!("{{name: {name}, image: registry.local/tool:v1, args: [{args}], {more}}}")
    };
    let rule = |action: &str| {
        format!(
            "restartPolicy: Never, restartPolicyRules: [{{action: {action}, exitCodes: {{operator: In, values: [42]}}}}]"
        )
    };
    let all = format!(
        "initContainers: [{}], containers: [{}, {}]",
        container("i", "exit, '0'", ""),
        container("c", "sleep", ""),
        container("trigger", "exit, '42'", &rule("RestartAllContainers")),
    );
    for (name, policy, containers) in [
        ("matched", "Never", format!("containers: [{}]", container("c", "exit, '42'", &rule("Restart")))),
        ("unmatched", "Always", format!("containers: [{}]", container("c", "exit, '1'", &rule("Restart")))),
        ("all", "Never", all),
    ] {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{restartPolicy: {policy}, {containers}}}}}"
        ));
    }
    cluster.await_field("pod/unmatched", "{.status.phase}", "Failed");
    for (pod, count) in
        [("pod/matched", RESTARTS), ("pod/all", "{.status.initContainerStatuses[0].restartCount}")]
    {
        eventually("a restart", || {
            let restarts = cluster.field(pod, count);
            if restarts.parse().is_ok_and(|restarts: u32| restarts > 0) { Ok(()) } else { Err(restarts) }
        });
        assert_ne!(cluster.field(pod, "{.status.phase}"), "Failed");
    }
}
