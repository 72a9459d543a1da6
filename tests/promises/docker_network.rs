//! What pods in Docker reach: each other, Services, and names.

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Options, eventually};

use super::docker::SERVE;

/// What `command` says in a container, once it succeeds.
#[track_caller]
fn said(cluster: &Cluster, pod: &str, command: &[&str]) -> String {
    let args = [&["exec", pod, "--"], command].concat();
    let mut said = String::new();
    eventually("the command succeeds", || {
        let answer = cluster.kubectl(&args);
        said = answer.stdout;
        if answer.success { Ok(()) } else { Err(answer.stderr) }
    });
    said
}

#[test]
fn members_of_a_statefulset_reach_each_other_by_name_and_address() {
    let Some(docker) = Dockerd::start() else { return };
    // Two nodes have one each.
    let args =
        ["--docker", &docker.socket().display().to_string(), "--nodes", "2"].map(str::to_owned).to_vec();
    let cluster = Cluster::with(Options { args, ..Options::default() });
    let serve = serde_json::to_string(SERVE).expect("a text");
    // No port is declared: members speak on many.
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
    let get = |url: &str| said(&cluster, "db-1", &["wget", "-q", "-O", "-", url]);
    assert_eq!(get("http://db-0.db:8080/name"), "db-0\n");
    let address = cluster.field("pod/db-0", "{.status.podIP}");
    assert_eq!(get(&format!("http://{address}:8080/name")), "db-0\n");
    let node_port = cluster.field("service/front", "{.spec.ports[0].nodePort}");
    let host = cluster.field("pod/db-1", "{.status.hostIP}");
    assert!(get(&format!("http://{host}:{node_port}/name")).starts_with("db-"));

    let domain = "db.default.svc.cluster.local";
    let found = said(&cluster, "db-1", &["nslookup", "-type=srv", &format!("_sql._tcp.{domain}")]);
    for member in ["db-0", "db-1"] {
        assert!(found.contains(&format!("0 100 8080 {member}.{domain}")), "{found}");
    }
    let found = said(&cluster, "db-1", &["nslookup", &address]);
    assert!(found.contains(&format!("name = db-0.{domain}")), "{found}");

    // Who waits for a Service by connecting to it is not told that it is there before it is.
    let answer = cluster.kubectl(&["exec", "db-1", "--", "wget", "-q", "-O", "-", "http://nobody/"]);
    assert!(answer.stderr.contains("Connection refused"), "{}", answer.stderr);
}
