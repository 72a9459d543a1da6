//! Pods' resource usage is visible to kubectl and Prometheus, and drives autoscaling (docs/metrics.md).

use std::fs;
use std::process::{Child, Command, Stdio};

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Options, Outcome, eventually};

use crate::kubectl::assert_has;

/// A component that requests a tenth of a core, with a limit of two tenths, behind a Service.
const BUSY: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      containers:
      - name: c
        image: registry.local/unruly:v1
        ports: [{containerPort: 80}]
        resources: {requests: {cpu: 100m}, limits: {cpu: 200m}}
---
apiVersion: v1
kind: Service
metadata: {name: busy}
spec: {selector: {app: busy}, ports: [{port: 80}]}
";

const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

/// A pod with a readiness probe that mounts [`CLAIM`].
const KEEPER: &str = "
apiVersion: v1
kind: Pod
metadata: {name: keeper}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: registry.local/unruly:v1
    ports: [{containerPort: 80}]
    readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
    volumeMounts: [{name: data, mountPath: /data}]
";

/// A request that keeps a component busy, until this is dropped or half a minute has passed.
pub(super) struct Load(Child);

impl Load {
    pub(super) fn at(cluster: &Cluster, service: &str, path: &str) -> Load {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--max-time",
            "45",
            "--header",
            &format!("Host: {service}.default.localhost"),
        ]);
        let curl =
            curl.arg(format!("{}{path}", cluster.banner_field("ingress"))).stdout(Stdio::null()).spawn();
        Load(curl.expect("curl starts"))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// The sum of the millicores that `kubectl top` shows in the rows that begin with `name`.
fn millicores(table: &str, name: &str, column: usize) -> Option<u64> {
    let rows = table.lines().filter(|line| line.split_whitespace().any(|word| word.starts_with(name)));
    let cells = rows.map(|row| row.split_whitespace().nth(column)?.strip_suffix('m')?.parse::<u64>().ok());
    let cells: Option<Vec<u64>> = cells.collect();
    cells.filter(|cells| !cells.is_empty()).map(|cells| cells.iter().sum())
}

#[test]
fn kubectl_top_shows_what_is_used_and_an_autoscaler_follows_it() {
    let cluster = Cluster::start();
    cluster.push_guest("unruly");
    cluster.apply(BUSY);
    cluster.kubectl(&["rollout", "status", "deployment/busy", "--timeout=60s"]).ok();
    cluster.await_response("busy", "/count");
    assert_ne!(cluster.curl("busy", "default", "/trap").0, 200);
    let _load = Load::at(&cluster, "busy", "/spin");
    let table = eventually("kubectl top shows the load", || {
        let top = cluster.kubectl(&["top", "pods"]);
        let used = millicores(&top.stdout, "busy-", 1);
        if used.is_some_and(|used| used > 50) {
            Ok(top.stdout)
        } else {
            Err(format!("{}{}", top.stdout, top.stderr))
        }
    });
    assert_has(&table, &["NAME", "CPU(cores)", "MEMORY(bytes)", "Mi"]);

    cluster.kubectl(&["autoscale", "deployment", "busy", "--min=1", "--max=3", "--cpu=50%"]).ok();
    let older = cluster
        .field("horizontalpodautoscalers.v1.autoscaling/busy", "{.spec.targetCPUUtilizationPercentage}");
    assert_eq!(older, "50");
    check_pod_metrics(&cluster);
    check_node_metrics(&cluster);
    check_prometheus_metrics(&cluster);
    eventually("the autoscaler asks for more pods", || {
        let replicas = cluster.field("deployment/busy", "{.spec.replicas}");
        if replicas == "3" { Ok(()) } else { Err(cluster.kubectl(&["describe", "hpa", "busy"]).stdout) }
    });
    cluster.await_event("busy", "SuccessfulRescale: New size: 3; reason: cpu resource utilization (percentage of request) above target");
    cluster.kubectl(&["rollout", "status", "deployment/busy", "--timeout=60s"]).ok();
    let described = cluster.kubectl(&["describe", "hpa", "busy"]).ok();
    assert_has(
        &described,
        &[
            "AbleToScale",
            "ScalingActive",
            "ValidMetricFound",
            "ScalingLimited",
            "(as a percentage of request)",
        ],
    );
}

/// Every form of `kubectl top pods`.
fn check_pod_metrics(cluster: &Cluster) {
    let containers = cluster.kubectl(&["top", "pods", "-A", "--containers", "--sort-by=cpu"]).ok();
    assert_has(&containers, &["NAMESPACE", "POD", "NAME", "default", "busy-"]);
    let chosen = cluster.kubectl(&["top", "pods", "-l", "app=busy", "--no-headers", "--sort-by=memory"]).ok();
    // The autoscaler may have added pods by now.
    assert!((1..=3).contains(&chosen.lines().count()), "{chosen}");
    let none = cluster.kubectl(&["top", "pods", "-l", "app=none"]);
    assert_has(&none.stderr, &["No resources found in default namespace."]);
    let missing = cluster.kubectl(&["top", "pod", "none"]).err();
    assert_has(&missing, &["NotFound", "none\" not found"]);
    let table = cluster.kubectl(&["get", "podmetrics"]).ok();
    assert_has(&table, &["NAME", "CPU", "MEMORY", "WINDOW", "busy-"]);
    assert_has(&cluster.kubectl(&["explain", "podmetrics.containers"]).ok(), &["usage"]);
}

fn check_node_metrics(cluster: &Cluster) {
    let nodes = cluster.kubectl(&["top", "nodes"]).ok();
    assert_has(&nodes, &["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)", "Mi"]);
    assert!(!nodes.contains("<unknown>"), "{nodes}");
}

/// Queries the node through the API, as docs/metrics.md describes.
fn query_node(cluster: &Cluster, path: &str) -> Outcome {
    cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/isopod/proxy/{path}")])
}

/// The node's response for `path`.
pub(crate) fn of_node(cluster: &Cluster, path: &str) -> String {
    query_node(cluster, path).ok()
}

/// The value on the line that starts with `begin`.
pub(crate) fn value(metrics: &str, begin: &str) -> Option<f64> {
    let line = metrics.lines().find(|line| line.starts_with(begin))?;
    line.rsplit_once(' ')?.1.parse().ok()
}

fn check_prometheus_metrics(cluster: &Cluster) {
    let get = |path: &str| of_node(cluster, path);
    for (path, parts) in [
        (
            "metrics",
            &[
                "kubelet_running_pods ",
                "kubelet_pod_start_duration_seconds_bucket",
                "kubelet_node_name",
                "kubelet_runtime_operations_total{operation_type=\"pull_image\"}",
            ][..],
        ),
        (
            "metrics/cadvisor",
            &[
                "container_cpu_usage_seconds_total{container=\"c\",id=\"wasmtime://",
                "image=\"registry.local/unruly:v1\"",
                "container_memory_working_set_bytes{",
                "container_cpu_cfs_throttled_seconds_total{",
                "isopod_container_request_duration_seconds_bucket{",
                "isopod_container_traps_total{",
                "machine_memory_bytes ",
            ],
        ),
        (
            "metrics/resource",
            &["node_cpu_usage_seconds_total ", "pod_memory_working_set_bytes{namespace=\"default\""],
        ),
        ("stats/summary", &["\"podRef\":{\"name\":\"busy-", "\"usageNanoCores\":"]),
        ("pods", &["\"kind\":\"PodList\"", "\"name\":\"busy-"]),
    ] {
        assert_has(&get(path), parts);
    }
    let metrics = get("metrics/cadvisor");
    let traps: f64 = metrics.lines().filter_map(|line| value(line, "isopod_container_traps_total{")).sum();
    assert_eq!(traps, 1.0, "{metrics}");
    let counted = |line| value(line, "isopod_container_request_duration_seconds_count{");
    assert!(metrics.lines().filter_map(counted).sum::<f64>() >= 2.0, "the answer and the trap: {metrics}");
    let periods: f64 =
        metrics.lines().filter_map(|line| value(line, "container_cpu_cfs_periods_total{")).sum();
    assert!(periods > 0.0, "{metrics}");
}

#[test]
fn a_node_tells_of_probes_claims_and_starts_as_a_kubelet_does() {
    let cluster = Cluster::start();
    cluster.push_guest("unruly");
    cluster.apply(CLAIM);
    cluster.apply(KEEPER);
    cluster.await_ready("keeper");
    let metrics = of_node(&cluster, "metrics");
    let of_claim = "{namespace=\"default\",persistentvolumeclaim=\"data\"}";
    for name in ["capacity_bytes", "available_bytes", "used_bytes", "inodes", "inodes_free", "inodes_used"] {
        let found = value(&metrics, &format!("kubelet_volume_stats_{name}{of_claim} "));
        assert!(found.is_some_and(|found| found > 0.0), "{name} in {metrics}");
    }
    for (begin, least, most) in [
        ("volume_manager_total_volumes{plugin_name=\"kubernetes.io/local-volume\",state=\"actual", 1.0, 1.0),
        (
            "storage_operation_duration_seconds_count{operation_name=\"volume_mount\",volume_plugin=\"kubernetes.io/local-volume\",status=\"success\"}",
            1.0,
            1.0,
        ),
        ("kubelet_pod_start_sli_duration_seconds_count ", 1.0, 1.0),
        ("kubelet_pod_worker_duration_seconds_count{operation_type=\"create\"} ", 1.0, 1.0),
        ("kubelet_certificate_manager_client_ttl_seconds ", 60.0, f64::MAX),
        ("kubelet_certificate_manager_server_ttl_seconds ", 60.0, f64::MAX),
        ("kubelet_server_expiration_renew_errors ", 0.0, 0.0),
    ] {
        let found = value(&metrics, begin);
        assert!(found.is_some_and(|found| (least..=most).contains(&found)), "{begin} in {metrics}");
    }
    let probes = "prober_probe_total{probe_type=\"Readiness\",result=\"successful\",container=\"c\",\
                  namespace=\"default\",pod=\"keeper\",";
    assert!(value(&of_node(&cluster, "metrics/probes"), probes).is_some_and(|count| count >= 1.0));
    cluster.kubectl(&["delete", "pod", "keeper", "--timeout=60s"]).ok();
    eventually("what was told of the pod goes with it", || {
        let left = of_node(&cluster, "metrics") + &of_node(&cluster, "metrics/probes");
        if left.contains(of_claim) || left.contains("keeper") { Err(left) } else { Ok(()) }
    });
}

#[test]
#[ignore = "needs root"]
fn kubectl_top_shows_what_docker_pods_use() {
    let docker = Dockerd::start();
    let args = vec!["--docker".to_owned(), docker.socket().display().to_string()];
    let mut cluster = Cluster::with(Options { args, ..Options::default() });
    cluster.apply(CLAIM);
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: worker}}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
  containers:
  - name: c
    image: {BUSYBOX}
    command: [sh, -c, 'while true; do :; done']
    volumeMounts: [{{name: data, mountPath: /data}}]
    resources: {{limits: {{cpu: 300m, memory: 64Mi}}}}
"
    ));
    cluster.await_ready("worker");
    let table = eventually("kubectl top shows the load", || {
        let top = cluster.kubectl(&["top", "pod", "worker", "--containers"]);
        let used = millicores(&top.stdout, "worker", 2);
        if used.is_some_and(|used| used > 50) {
            Ok(top.stdout)
        } else {
            Err(format!("{}{}", top.stdout, top.stderr))
        }
    });
    // A shell uses less memory than `kubectl top` can show.
    let memory = "jsonpath={.containers[0].usage.memory}";
    let memory = cluster.kubectl(&["get", "podmetrics", "worker", "-o", memory]).ok();
    assert!(!memory.is_empty() && memory != "0", "{memory}\n{table}");

    limit_disks(&docker, &cluster.field("pod/worker", "{.status.containerStatuses[0].containerID}"));
    let write =
        ["exec", "worker", "--", "dd", "if=/dev/zero", "of=/file", "bs=64k", "count=16", "conv=fsync"];
    cluster.kubectl(&write).ok();
    let metrics = of_node(&cluster, "metrics/cadvisor");
    let written = value(&metrics, "container_fs_writes_bytes_total{container=\"c\",device=\"/dev/");
    assert!(written.is_some_and(|bytes| bytes >= 16.0 * 65_536.0), "{metrics}");
    assert_has(&metrics, &["container_fs_reads_total{", "container_memory_swap{container=\"c\""]);

    // The container keeps running while the node restarts, and the node recovers its state.
    cluster.kill_and_restart();
    eventually("the node tells of the claim", || {
        let metrics = query_node(&cluster, "metrics");
        match value(&metrics.stdout, "kubelet_volume_stats_capacity_bytes{namespace=\"default\"") {
            Some(_) => Ok(()),
            None => Err(metrics.stdout + &metrics.stderr),
        }
    });
}

#[test]
#[ignore = "needs root"]
fn what_pods_receive_and_send_is_counted_for_each_of_them() {
    const BYTES: f64 = 100_000.0;
    let docker = Dockerd::start();
    let cluster = super::docker::cluster(&docker);
    cluster.push_guest("unruly");
    for name in ["giver", "taker"] {
        super::outside::apply_client(&cluster, name, "");
    }
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: worker}}
spec: {{terminationGracePeriodSeconds: 0, containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '600']}}]}}
"
    ));
    cluster.await_ready("worker");
    cluster.await_response("taker", "/fetch?giver/large?100000");
    let wget = ["exec", "worker", "--", "wget", "-q", "-O", "/dev/null", "http://giver/large?100000"];
    eventually("the worker is answered", || match cluster.kubectl(&wget) {
        response if response.success => Ok(()),
        response => Err(response.stderr),
    });
    eventually("the node tells of it", || {
        let metrics = of_node(&cluster, "metrics/cadvisor");
        let count = |way: &str, pod: &str| {
            let of_pod = format!("interface=\"eth0\",namespace=\"default\",pod=\"{pod}\"}}");
            let name = format!("container_network_{way}_bytes_total{{");
            let line = metrics.lines().find(|line| line.starts_with(&name) && line.contains(&of_pod));
            line.and_then(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).unwrap_or(0.0)
        };
        let gave = count("transmit", "giver") >= 2.0 * BYTES && count("receive", "giver") < BYTES;
        let took = ["taker", "worker"].iter().all(|pod| count("receive", pod) >= BYTES);
        let passed_on = count("transmit", "taker") >= BYTES && count("transmit", "worker") < BYTES;
        if gave && took && passed_on { Ok(()) } else { Err(metrics) }
    });
    assert_has(&of_node(&cluster, "stats/summary"), &["\"rxBytes\":", "\"name\":\"eth0\""]);
}

/// Enables disk I/O accounting for the container, which cgroup v1 does only under a limit.
fn limit_disks(docker: &Dockerd, id: &str) {
    let id = id.trim_start_matches("docker://");
    let pid = docker.docker(&["inspect", "--format", "{{.State.Pid}}", id]).ok();
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", pid.trim())).expect("the container runs");
    let Some((_, group)) = groups.lines().find_map(|line| line.split_once(":blkio:")) else { return };
    for disk in fs::read_dir("/sys/block").expect("the kernel lists disks").flatten() {
        let numbers = fs::read_to_string(disk.path().join("dev")).expect("a disk has numbers");
        let file = format!("/sys/fs/cgroup/blkio{group}/blkio.throttle.write_bps_device");
        // Faster than any disk.
        fs::write(file, format!("{} {}", numbers.trim(), 1_u64 << 40)).expect("a limit can be set");
    }
}
