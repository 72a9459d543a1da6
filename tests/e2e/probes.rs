//! How a node manages a running container: probes, hooks, limits.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use isopod_tests::command::python;
use isopod_tests::{Cluster, eventually, run};

/// A pod with an emptyDir at `/state`, in which an init container creates the file `/state/<made>`, and a Service of
/// the same name. `container` is extra YAML for its HTTP container.
#[track_caller]
fn serve(cluster: &Cluster, name: &str, made: &str, container: &str) {
    cluster.push_guest("unruly");
    cluster.push_guest("tool");
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 2
  initContainers:
  - {{name: first, image: registry.local/tool:v1, args: [write, /state/{made}], volumeMounts: [{{name: state, mountPath: /state}}]}}
  containers:
  - name: c
    image: registry.local/unruly:v1
    ports: [{{name: web, containerPort: 8080}}]
    volumeMounts: [{{name: state, mountPath: /state}}]
{container}
  volumes: [{{name: state, emptyDir: {{}}}}]
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: web}}]}}
"
    ));
}

/// Sends a request directly to the pod, whether or not it is ready.
#[track_caller]
fn request_pod(cluster: &Cluster, name: &str, path: &str) -> String {
    eventually(&format!("the pod {name} answers {path}"), || {
        let url = format!("http://{}:8080{path}", cluster.field(&format!("pod/{name}"), "{.status.podIP}"));
        let mut curl = Command::new("curl");
        let outcome = run(curl.args(["--silent", "--fail", "--show-error", "--max-time", "30", &url]), "");
        if outcome.success { Ok(outcome.stdout) } else { Err(outcome.stderr) }
    })
}

const READY: &str = "{.status.conditions[?(@.type==\"Ready\")].status}";
const RESTARTS: &str = "{.status.containerStatuses[0].restartCount}";
const ENDPOINTS: &str = "{.subsets[*].addresses[*].targetRef.name}";

#[test]
fn a_readiness_probe_decides_whether_a_pod_gets_requests() {
    let cluster = Cluster::shared();
    let probe = "    readinessProbe: {httpGet: {path: '/read?/state/ready', port: web}, periodSeconds: 1, failureThreshold: 1}";
    serve(&cluster, "gate", "other", probe);
    cluster.await_event("gate", "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 503");
    assert_eq!(cluster.field("pod/gate", READY), "False");
    assert_eq!(cluster.field("endpoints/gate", ENDPOINTS), "");
    assert_eq!(cluster.get("gate", "/").0, 503);

    request_pod(&cluster, "gate", "/write?/state/ready");
    cluster.await_ready("gate");
    cluster.await_field("endpoints/gate", ENDPOINTS, "gate");
    assert_eq!(cluster.await_response("gate", "/"), "calm\n");

    request_pod(&cluster, "gate", "/remove?/state/ready");
    cluster.await_field("pod/gate", READY, "False");
    cluster.await_field("endpoints/gate", ENDPOINTS, "");
    eventually("the Service has nobody to ask", || match cluster.get("gate", "/") {
        (503, _) => Ok(()),
        (status, body) => Err(format!("{status} {body}")),
    });
    assert_eq!(cluster.field("pod/gate", RESTARTS), "0");
}

#[test]
fn a_readiness_gate_holds_a_pod_back_until_somebody_opens_it() {
    let cluster = Cluster::shared();
    cluster.push_guest("unruly");
    cluster.apply(
        "
apiVersion: v1
kind: Pod
metadata: {name: gated, labels: {app: gated}}
spec:
  readinessGates: [{conditionType: example.com/open}]
  containers: [{name: c, image: 'registry.local/unruly:v1'}]
---
apiVersion: v1
kind: Service
metadata: {name: gated}
spec: {selector: {app: gated}, ports: [{port: 80}]}
",
    );
    let reason = "{.status.conditions[?(@.type==\"Ready\")].reason}";
    cluster.await_field("pod/gated", reason, "ReadinessGatesNotReady");
    cluster.await_field("pod/gated", "{.status.containerStatuses[0].ready}", "true");
    assert_eq!(cluster.field("endpoints/gated", ENDPOINTS), "");
    for (status, endpoints) in [("True", "gated"), ("False", ""), ("True", "gated")] {
        let conditions =
            format!(r#"{{"status":{{"conditions":[{{"type":"example.com/open","status":"{status}"}}]}}}}"#);
        cluster.kubectl(&["patch", "pod", "gated", "--subresource=status", "-p", &conditions]).ok();
        cluster.await_field("pod/gated", READY, status);
        cluster.await_field("endpoints/gated", ENDPOINTS, endpoints);
    }
    cluster.await_response("gated", "/");
}

#[test]
fn a_liveness_probe_that_fails_restarts_the_container() {
    let cluster = Cluster::shared();
    let probe = "    livenessProbe: {httpGet: {path: '/read?/state/alive', port: 8080}, periodSeconds: 1, failureThreshold: 6}";
    serve(&cluster, "live", "alive", probe);
    cluster.await_ready("live");
    let before = cluster.field("pod/live", "{.status.containerStatuses[0].containerID}");
    request_pod(&cluster, "live", "/remove?/state/alive");
    cluster.await_event("live", "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 503");
    cluster.await_event("live", "Killing: Container c failed liveness probe, will be restarted");
    request_pod(&cluster, "live", "/write?/state/alive");
    eventually("the container runs again", || {
        let restarts = cluster.field("pod/live", RESTARTS);
        if restarts == "0" { Err(restarts) } else { Ok(()) }
    });
    let last = cluster.field("pod/live", "{.status.containerStatuses[0].lastState.terminated}");
    assert!(last.contains("\"reason\":\"Error\"") && last.contains(&before), "{last}");
    cluster.await_field("pod/live", READY, "True");
}

#[test]
fn tcp_probes_ask_whether_a_port_is_open() {
    let cluster = Cluster::shared();
    let probes = |port: &str| {
        format!(
            "    livenessProbe: {{tcpSocket: {{port: web}}, periodSeconds: 1}}\n    readinessProbe: {{tcpSocket: {{port: {port}}}, periodSeconds: 1}}"
        )
    };
    serve(&cluster, "open", "any", &probes("8080"));
    cluster.await_ready("open");
    serve(&cluster, "closed", "any", &probes("8081"));
    let event = cluster.await_event("closed", "Unhealthy: Readiness probe failed: dial tcp 127.");
    assert!(event.ends_with(":8081: connect: connection refused"), "{event}");
    assert_eq!(cluster.field("pod/closed", READY), "False");
    assert_eq!(cluster.field("pod/closed", RESTARTS), "0");
}

/// A gRPC server that uses the official gRPC library; dropping it stops it.
struct Health(Child);

impl Health {
    #[track_caller]
    fn start(address: &str) -> Health {
        let mut command = Command::new(python());
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/python/health.py"), address]);
        Health(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python starts"))
    }

    /// Sets the health status of a service.
    #[track_caller]
    fn set_status(&mut self, service: &str, status: &str) {
        let stdin = self.0.stdin.as_mut().expect("standard input is piped");
        writeln!(stdin, "{service} {status}").expect("the server runs");
        let mut reply = String::new();
        let stdout = self.0.stdout.as_mut().expect("standard output is piped");
        BufReader::new(stdout).read_line(&mut reply).expect("the server runs");
        assert_eq!(reply, "said\n");
    }
}

impl Drop for Health {
    fn drop(&mut self) {
        drop(self.0.kill());
        self.0.wait().expect("a child can be waited for");
    }
}

#[test]
#[ignore = "needs root"]
fn grpc_probes_ask_a_grpc_server_how_it_is() {
    let docker = isopod_tests::dockerd::Dockerd::start();
    let cluster = crate::docker::cluster(&docker);
    let probe = "    readinessProbe: {grpc: {port: 50051, service: shop}, periodSeconds: 1}";
    // Only a host-network pod's probe can reach a program on the host.
    crate::docker::run_script(&cluster, "health", "sleep 3600", probe, "  hostNetwork: true");
    let event = cluster.await_event("health", "Unhealthy: Readiness probe failed: error: failed to connect");
    assert!(event.ends_with(":50051\": connect: connection refused"), "{event}");
    let address = cluster.field("pod/health", "{.status.podIP}");
    let mut health = Health::start(&format!("{address}:50051"));
    cluster.await_event("health", "error: health rpc probe failed: code 5: ");
    health.set_status("shop", "NOT_SERVING");
    cluster.await_event("health", "service unhealthy (responded with \"NOT_SERVING\")");
    assert_eq!(cluster.field("pod/health", READY), "False");
    health.set_status("shop", "SERVING");
    cluster.await_ready("health");
    // A component that serves HTTP but not gRPC is probed in process.
    serve(&cluster, "other", "any", "    readinessProbe: {grpc: {port: 8080}, periodSeconds: 1}");
    cluster.await_event("other", "error: health rpc probe failed: the server does not support gRPC");
}

#[test]
fn a_startup_probe_holds_the_others_back() {
    let cluster = Cluster::shared();
    let probes = "    startupProbe: {httpGet: {path: '/read?/state/started', port: web}, periodSeconds: 1, failureThreshold: 600}
    livenessProbe: {httpGet: {path: '/read?/state/started', port: web}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}
    readinessProbe: {httpGet: {path: '/', port: web}, periodSeconds: 1}";
    serve(&cluster, "slow", "other", probes);
    cluster.await_event("slow", "Unhealthy: Startup probe failed: HTTP probe failed with statuscode: 503");
    let started = "{.status.containerStatuses[0].started} {.status.containerStatuses[0].ready}";
    assert_eq!(cluster.field("pod/slow", started), "false false");
    request_pod(&cluster, "slow", "/write?/state/started");
    cluster.await_ready("slow");
    assert_eq!(cluster.field("pod/slow", started), "true true");
    assert_eq!(cluster.field("pod/slow", RESTARTS), "0");

    let hopeless = "    startupProbe: {httpGet: {path: '/read?/state/started', port: web}, periodSeconds: 1, failureThreshold: 2}";
    serve(&cluster, "never", "other", hopeless);
    cluster.await_event("never", "Killing: Container c failed startup probe, will be restarted");
}

#[test]
fn hooks_are_called_after_the_start_and_before_the_stop() {
    let cluster = Cluster::shared();
    cluster.push_guest("unruly");
    let host = tempfile::tempdir().expect("a temporary directory");
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: hooked}}
spec:
  terminationGracePeriodSeconds: 20
  containers:
  - name: c
    image: registry.local/unruly:v1
    ports: [{{containerPort: 8080}}]
    volumeMounts: [{{name: h, mountPath: /h}}]
    lifecycle:
      postStart: {{httpGet: {{path: '/write?/h/started', port: 8080}}}}
      preStop: {{httpGet: {{path: '/write?/h/stopping', port: 8080}}}}
  volumes: [{{name: h, hostPath: {{path: {}}}}}]
",
        host.path().display()
    ));
    cluster.await_ready("hooked");
    assert!(host.path().join("started").exists());
    assert!(!host.path().join("stopping").exists());
    cluster.kubectl(&["delete", "pod", "hooked", "--timeout=60s"]).ok();
    assert!(host.path().join("stopping").exists());
}

#[test]
fn a_hook_or_probe_that_cannot_run_here_says_so() {
    let cluster = Cluster::shared();
    let hook = "    lifecycle: {preStop: {exec: {command: [sh]}}}\n    readinessProbe: {exec: {command: [sh]}, periodSeconds: 1}";
    serve(&cluster, "exec", "any", hook);
    cluster.await_event("exec", "exec probes are not available for WebAssembly containers");
    cluster.kubectl(&["delete", "pod", "exec", "--timeout=60s"]).ok();
    cluster.await_event("exec", "exec hooks are not available for WebAssembly containers");

    let failing = "    lifecycle: {postStart: {httpGet: {path: /, port: absent}}}";
    serve(&cluster, "fails", "any", failing);
    cluster.await_event("fails", "FailedPostStartHook");
}

#[test]
fn a_cpu_limit_holds_a_spinning_guest_to_its_share() {
    let cluster = Cluster::start();
    cluster.push_guest("tool");
    let names = ["little", "much"];
    for (name, limit) in names.iter().zip(["50m", "1"]) {
        cluster.apply(&format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  containers: [{{name: c, image: registry.local/tool:v1, args: [count, \"3\"], resources: {{limits: {{cpu: {limit}}}}}}}]
"
        ));
    }
    let [little, much] = names.map(|name| {
        cluster.await_field(&format!("pod/{name}"), "{.status.phase}", "Succeeded");
        let printed = cluster.kubectl(&["logs", name]).ok();
        printed.trim().parse::<f64>().unwrap_or_else(|_| panic!("{name} printed {printed:?}"))
    });
    // The limits differ by a factor of 20, but the machine may have had less than a core available.
    let ratio = much / little;
    assert!((2.0..200.0).contains(&ratio), "{much} to {little} is {ratio}");
}

#[test]
fn a_request_beyond_the_memory_limit_fails_alone_and_is_reported() {
    let cluster = Cluster::shared();
    serve(&cluster, "hungry", "any", "    resources: {limits: {memory: 16Mi}}");
    cluster.await_ready("hungry");
    cluster.await_response("hungry", "/");
    assert_eq!(cluster.get("hungry", "/hog").0, 500);
    assert_eq!(cluster.get("hungry", "/").0, 200);
    cluster.await_event(
        "hungry",
        "OOMKilled: A request failed because it exceeded the container's memory limit",
    );
    assert_eq!(cluster.field("pod/hungry", RESTARTS), "0");
}

#[test]
fn a_pod_ends_in_the_middle_of_its_hook_and_keeps_no_other_from_starting() {
    let cluster = Cluster::start();
    cluster.push_guest("unruly");
    let pod = |name: &str, deadline: u32| {
        format!(
            "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{activeDeadlineSeconds: {deadline},
              terminationGracePeriodSeconds: 3600, containers: [{{name: c, image: 'registry.local/unruly:v1',
              lifecycle: {{postStart: {{sleep: {{seconds: 3000}}}}}}}}]}}}}\n"
        )
    };
    // More pods than a node starts concurrently.
    cluster.apply(&(0..40).map(|number| pod(&format!("p{number}"), 3000)).collect::<String>());
    for name in ["p0", "p39"] {
        cluster.await_event(name, "Created container");
    }
    cluster.apply(&pod("late", 1));
    cluster.await_field("pod/late", "{.status.phase} {.status.reason}", "Failed DeadlineExceeded");
    cluster.kubectl(&["delete", "pods", "p0", "p39", "--timeout=60s"]).ok();
}
