//! Connectivity of Docker pods: other pods, Services and DNS.

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Options, eventually};

use super::docker::{SERVE, cluster, run_script};
use super::forwarding::Forward;

/// The output of `command` in a container, once it succeeds.
#[track_caller]
fn exec_output(cluster: &Cluster, pod: &str, command: &[&str]) -> String {
    let args = [&["exec", pod, "--"], command].concat();
    let mut output = String::new();
    eventually("the command succeeds", || {
        let response = cluster.kubectl(&args);
        output = response.stdout;
        if response.success { Ok(()) } else { Err(response.stderr) }
    });
    output
}

#[test]
#[ignore = "needs root"]
fn members_of_a_statefulset_reach_each_other_by_name_and_address() {
    let docker = Dockerd::start();
    // Two nodes, with one pod each.
    let args =
        ["--docker", &docker.socket().display().to_string(), "--nodes", "2"].map(str::to_owned).to_vec();
    let cluster = Cluster::with(Options { args, ..Options::default() });
    let serve = serde_json::to_string(SERVE).expect("a text");
    // No port is declared, since members of a clustered application use many.
    cluster.apply(&format!(
        "
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db}}
spec:
  serviceName: db
  replicas: 2
  podManagementPolicy: Parallel
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      terminationGracePeriodSeconds: 2
      containers: [{{name: c, image: '{BUSYBOX}', command: [sh, -c, {serve}]}}]
---
apiVersion: v1
kind: Service
metadata: {{name: db}}
spec: {{clusterIP: None, selector: {{app: db}}, ports: [{{name: sql, port: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: front}}
spec: {{type: NodePort, selector: {{app: db}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: nobody}}
spec: {{selector: {{app: nobody}}, ports: [{{port: 80}}]}}
"
    ));
    cluster.await_field("statefulset/db", "{.status.readyReplicas}", "2");
    let get = |url: &str| exec_output(&cluster, "db-1", &["wget", "-q", "-O", "-", url]);
    assert_eq!(get("http://db-0.db:8080/name"), "db-0\n");
    let address = cluster.field("pod/db-0", "{.status.podIP}");
    assert_eq!(get(&format!("http://{address}:8080/name")), "db-0\n");
    let node_port = cluster.field("service/front", "{.spec.ports[0].nodePort}");
    let host = cluster.field("pod/db-1", "{.status.hostIP}");
    assert!(get(&format!("http://{host}:{node_port}/name")).starts_with("db-"));

    let domain = "db.default.svc.cluster.local";
    let found = exec_output(&cluster, "db-1", &["nslookup", "-type=srv", &format!("_sql._tcp.{domain}")]);
    for member in ["db-0", "db-1"] {
        assert!(found.contains(&format!("0 100 8080 {member}.{domain}")), "{found}");
    }
    let found = exec_output(&cluster, "db-1", &["nslookup", &address]);
    assert!(found.contains(&format!("name = db-0.{domain}")), "{found}");

    // A Service without endpoints refuses connections, so a client that polls it by connecting does not proceed early.
    let response = cluster.kubectl(&["exec", "db-1", "--", "wget", "-q", "-O", "-", "http://nobody/"]);
    assert!(response.stderr.contains("Connection refused"), "{}", response.stderr);
}

#[test]
#[ignore = "needs root"]
fn a_port_is_forwarded_to_the_address_of_the_pod_and_else_to_its_localhost() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    // Each goes into the background once it listens.
    let script =
        "cd /tmp; hostname > name; httpd -p 127.0.0.1:9090 && httpd -p $IP:9091 && echo > up; sleep 1000";
    let address = "    env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]";
    run_script(&cluster, "web", script, address, "");
    cluster.await_ready("web");
    exec_output(&cluster, "web", &["sh", "-c", "[ -e /tmp/up ]"]);
    for port in [9090, 9091] {
        assert_eq!(Forward::start(&cluster, "pod/web", port).get("/name"), "web\n", "{port}");
    }
    // Listening sockets, in the kernel's notation. No socket for a Service may be reachable through localhost.
    let sockets = exec_output(&cluster, "web", &["cat", "/proc/net/tcp"]);
    let at_localhost = sockets.lines().filter(|line| line.contains(": 0100007F:") && line.contains(" 0A "));
    assert_eq!(at_localhost.count(), 1, "{sockets}");
}

#[test]
#[ignore = "needs root"]
fn sockets_of_webassembly_commands_share_localhost_with_docker_containers() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.push_guest("tool");
    let serve = serde_json::to_string(SERVE).expect("a text");
    // The sidecar listens before the pod has a network, the others after.
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: both}}
spec:
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  initContainers:
  - name: early
    image: registry.local/tool:v1
    restartPolicy: Always
    args: [echo, '0.0.0.0:7001']
    ports: [{{containerPort: 7001}}]
    startupProbe: {{tcpSocket: {{port: 7001}}, periodSeconds: 1, failureThreshold: 60}}
  - name: docker
    image: {BUSYBOX}
    restartPolicy: Always
    command: [sh, -c, {serve}]
    startupProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1, failureThreshold: 60}}
  - {{name: asks, image: 'registry.local/tool:v1', args: [ask, 'localhost:8080', \"GET /name HTTP/1.0\\n\"]}}
  containers:
  - name: late
    image: registry.local/tool:v1
    args: [echo, '0.0.0.0:7002']
    ports: [{{containerPort: 7002}}]
    readinessProbe: {{tcpSocket: {{port: 7002}}, periodSeconds: 1}}
  - name: datagrams
    image: registry.local/tool:v1
    args: [answer, '0.0.0.0:7003']
    ports: [{{containerPort: 7003, protocol: UDP}}]
"
    ));
    cluster.await_ready("both");
    let asked = cluster.kubectl(&["logs", "both", "-c", "asks"]).ok();
    assert!(asked.contains("200 OK"), "{asked}");
    let inside =
        |script: &str| cluster.kubectl(&["exec", "both", "-c", "docker", "--", "sh", "-c", script]).stdout;
    for port in [7001, 7002] {
        eventually("the command answers on localhost", || {
            let output = inside(&format!("echo hi | nc -w 2 127.0.0.1 {port}"));
            if output == "hi, hi\n" { Ok(()) } else { Err(output) }
        });
    }
    // It echoes the query twice.
    eventually("the command answers datagrams on localhost", || {
        let output = inside("nslookup -type=a example.com 127.0.0.1:7003");
        if output.contains("Parse error") { Ok(()) } else { Err(output) }
    });
    let address = cluster.field("pod/both", "{.status.podIP}");
    let tell = format!("{address}:7002");
    let run = ["run", "other", "--image=registry.local/tool:v1", "--restart=Never", "--", "ask", &tell, "ho"];
    cluster.kubectl(&run).ok();
    cluster.await_field("pod/other", "{.status.phase}", "Succeeded");
    assert_eq!(cluster.kubectl(&["logs", "other"]).ok(), "ho, ho\n");
}

#[test]
#[ignore = "needs root"]
fn a_host_network_pod_is_warned_that_it_has_no_cluster_dns() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let spec = "  restartPolicy: Never\n  hostNetwork: true\n  dnsPolicy: ClusterFirstWithHostNet";
    run_script(&cluster, "host", "true", "", spec);
    cluster.await_event("host", "MissingClusterDNS: dnsPolicy ClusterFirstWithHostNet is treated as Default");
    cluster.await_event("host", "Started: ");
}
