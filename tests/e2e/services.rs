//! Services by name and by address, from components and from external clients.

use std::process::Command;

use isopod_tests::{Cluster, eventually, run};

/// Namespaces `here` and `there`, each with a pod that sends and serves requests. `there` has a Service `web` in front
/// of two hello pods, a headless Service and an ExternalName Service.
#[track_caller]
fn two_namespaces(cluster: &Cluster) {
    cluster.push_guest("unruly");
    super::kubectl::push_hello(cluster, "v1");
    let asker = |namespace: &str| {
        format!(
            "
apiVersion: v1
kind: Namespace
metadata: {{name: {namespace}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: asker, namespace: {namespace}, labels: {{app: asker}}}}
spec: {{containers: [{{name: c, image: registry.local/unruly:v1, ports: [{{containerPort: 80}}]}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: asker, namespace: {namespace}}}
spec: {{selector: {{app: asker}}, ports: [{{port: 80}}]}}
---
"
        )
    };
    cluster.apply(&format!(
        "{}{}
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web, namespace: there}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      containers:
      - name: c
        image: registry.local/hello:v1
        ports: [{{containerPort: 80}}]
        env: [{{name: POD_NAME, valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}}}]
---
apiVersion: v1
kind: Service
metadata: {{name: web, namespace: there}}
spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: each, namespace: there}}
spec: {{clusterIP: None, selector: {{app: web}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: alias, namespace: here}}
spec: {{type: ExternalName, externalName: web.there.svc.cluster.local}}
",
        asker("here"),
        asker("there")
    ));
    for (namespace, what) in [("here", "pod/asker"), ("there", "pod/asker")] {
        cluster.kubectl(&["wait", "-n", namespace, what, "--for=condition=Ready", "--timeout=60s"]).ok();
    }
    cluster.kubectl(&["rollout", "status", "-n", "there", "deployment/web", "--timeout=60s"]).ok();
}

/// The response that the pod `asker` of a namespace gets from `target`.
#[track_caller]
fn fetched(cluster: &Cluster, namespace: &str, target: &str) -> String {
    eventually(&format!("the asker in {namespace} answers"), || {
        match cluster.curl("asker", namespace, &format!("/fetch?{target}")) {
            (200, body) => Ok(body),
            (status, body) => Err(format!("{status} {body}")),
        }
    })
}

#[test]
fn components_call_services_by_every_form_of_their_name() {
    let cluster = Cluster::start();
    two_namespaces(&cluster);
    let address =
        cluster.kubectl(&["get", "service", "-n", "there", "web", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    for (namespace, host) in [
        ("there", "web"),
        ("there", "web.there"),
        ("here", "web.there"),
        ("here", "web.there.svc"),
        ("here", "web.there.svc.cluster.local"),
        ("here", "web.there.svc.cluster.local:80"),
        ("here", &address),
        // A headless Service resolves to its pods, and an ExternalName is an alias.
        ("there", "each"),
        ("here", "each.there"),
        ("here", "alias"),
        ("there", "alias.here.svc.cluster.local"),
    ] {
        let response = fetched(&cluster, namespace, &format!("{host}/x"));
        assert!(
            response.starts_with("200 ") && response.contains("Hello from web-"),
            "{host} in {namespace}: {response}"
        );
    }
    // Short names resolve in the client's own namespace, and unknown names do not resolve.
    for (namespace, host) in [("here", "web"), ("here", "web.nowhere.svc.cluster.local"), ("there", "alias")]
    {
        let response = fetched(&cluster, namespace, &format!("{host}/x"));
        assert!(
            response.starts_with("no response") || response.starts_with("not sent"),
            "{host} in {namespace}: {response}"
        );
    }
}

#[test]
fn components_look_up_the_addresses_behind_names() {
    let cluster = Cluster::start();
    two_namespaces(&cluster);
    cluster.push_guest("tool");
    let lookup = |pod: &str, name: &str| {
        cluster.apply(&format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {pod}}}
spec: {{restartPolicy: Never, containers: [{{name: c, image: registry.local/tool:v1, args: [lookup, {name}]}}]}}
"
        ));
        cluster.await_field(&format!("pod/{pod}"), "{.status.phase}", "Succeeded");
        cluster.kubectl(&["logs", pod]).ok()
    };
    let spelled = |address: &str| format!("({})", address.replace('.', ", "));
    let get = |what: &[&str], path: &str| {
        let path = format!("jsonpath={path}");
        cluster.kubectl(&[&["get", "-n", "there"], what, &["-o", &path]].concat()).ok()
    };
    let address = get(&["service", "web"], "{.spec.clusterIP}");
    let found = lookup("one", "web.there");
    assert!(found.contains(&spelled(&address)), "{address} is missing in {found}");
    let found = lookup("two", "each.there.svc.cluster.local");
    let pods = get(&["pods", "-l", "app=web"], "{.items[*].status.podIP}");
    assert_eq!(pods.split(' ').count(), 2, "{pods}");
    for address in pods.split(' ') {
        assert!(found.contains(&spelled(address)), "{address} is missing in {found}");
    }
}

#[test]
fn requests_are_spread_over_the_pods_of_a_service() {
    let cluster = Cluster::start();
    two_namespaces(&cluster);
    let mut pods: Vec<String> = (0..40)
        .map(|_| cluster.curl("web", "there", "/").1)
        .filter_map(|body| body.split(['!', ' ']).find(|word| word.starts_with("web-")).map(str::to_owned))
        .collect();
    assert_eq!(pods.len(), 40);
    pods.sort();
    let first = pods.iter().filter(|pod| **pod == pods[0]).count();
    assert!((5..=35).contains(&first), "{first} of 40 requests went to one of two pods");
}

#[test]
fn the_world_outside_is_closed_to_components() {
    let cluster = Cluster::start();
    two_namespaces(&cluster);
    // An address of the machine that is neither a pod's nor a Service's; 127.0.0.1 would be the pod itself.
    let outside = std::net::TcpListener::bind("127.5.0.1:0").expect("a free port");
    let address = outside.local_addr().expect("bound");
    for target in [address.to_string(), "example.com".to_owned()] {
        let response = fetched(&cluster, "here", &format!("{target}/"));
        assert!(
            response.starts_with("no response") || response.starts_with("not sent"),
            "{target}: {response}"
        );
    }
    outside.set_nonblocking(true).expect("it can be asked without waiting");
    assert!(outside.accept().is_err(), "nobody came");
}

#[test]
fn trailers_of_a_component_reach_a_client() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    cluster.await_response("unruly", "/");
    // Over HTTP/2, as gRPC does. curl prints trailers together with the headers.
    let url = format!("{}/trailers", cluster.banner_field("ingress"));
    let mut curl = Command::new("curl");
    curl.args(["--http2-prior-knowledge", "--silent", "--max-time", "30", "--dump-header", "-"]);
    curl.args(["--header", &cluster.host_header("unruly"), "--header", "TE: trailers"]);
    let response = run(curl.args(["--data", "12345", &url]), "").ok();
    assert!(response.starts_with("HTTP/2 200"), "{response}");
    assert!(response.contains("x-told: 5"), "{response}");
}

#[test]
fn a_service_without_a_selector_leads_where_its_endpoints_say() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    let ip = cluster.field("pod/unruly", "{.status.podIP}");
    let port = cluster.field("pod/unruly", "{.spec.containers[0].ports[0].containerPort}");
    cluster.apply(&format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {{name: by-hand}}, spec: {{ports: [{{port: 80}}]}}}}\n---
{{apiVersion: v1, kind: Endpoints, metadata: {{name: by-hand}}, subsets: [{{addresses: [{{ip: {ip}}}], ports: [{{port: {port}}}]}}]}}"
    ));
    cluster.await_response("by-hand", "/");
}

#[test]
fn a_load_balancer_answers_at_the_address_of_the_node_and_the_next_waits_for_its_port() {
    let cluster = Cluster::start();
    super::kubectl::deploy_unruly(&cluster);
    // Below the ephemeral port range, so that no other test is assigned it in the meantime.
    let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let port = (18_400..18_500).find(is_free).expect("a free port");
    let expose = |name: &str| {
        let (name, port) = (format!("--name={name}"), format!("--port={port}"));
        cluster
            .kubectl(&["expose", "pod/unruly", "--type=LoadBalancer", "--target-port=80", &name, &port])
            .ok();
    };
    let await_ok = || {
        eventually("the port answers at the node's address", || {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--max-time", "5", "--write-out", "\n%{http_code}"]);
            let output = curl.arg(format!("http://127.0.0.1:{port}/")).output().expect("curl runs");
            let response = String::from_utf8_lossy(&output.stdout).into_owned();
            if response.ends_with("\n200") { Ok(()) } else { Err(response) }
        });
    };
    let addresses = "{.status.loadBalancer.ingress[*].ip}";
    expose("first");
    cluster.await_field("service/first", addresses, "127.0.0.1");
    await_ok();

    expose("second");
    let event = cluster.await_event("second", &format!("default/first already uses port {port}/TCP"));
    assert!(event.contains("Its nodePort still works"), "{event}");
    let row = cluster.kubectl(&["get", "service/second"]).ok();
    assert!(row.contains("<pending>"), "{row}");

    let api = cluster.field("service/kubernetes", "{.spec.ports[0].targetPort}");
    cluster.kubectl(&["create", "service", "loadbalancer", "greedy", &format!("--tcp={api}:80")]).ok();
    cluster.await_event("greedy", "No external address: the member");

    cluster.kubectl(&["delete", "service/first"]).ok();
    cluster.await_field("service/second", addresses, "127.0.0.1");
    await_ok();
}
