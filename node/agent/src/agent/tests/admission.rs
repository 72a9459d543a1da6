//! Tests of pods that do not fit on the node.

use super::*;

fn node(allocatable: &Value) -> Value {
    let taints = json!([{"key": "soft", "effect": "NoSchedule"}]);
    json!({"metadata": {"name": "node", "labels": {"disk": "ssd"}}, "spec": {"taints": taints},
           "status": {"allocatable": allocatable}})
}

fn asking(requests: &Value) -> Value {
    json!({"containers": [container("registry.local/hello:v1", json!({"resources": {"requests": requests}}))]})
}

fn with(field: &str, value: Value) -> Value {
    let mut spec = asking(&json!({}));
    spec[field] = value;
    spec
}

/// Creates the pod and returns the reason for its rejection, or `Ready`.
async fn fate(fixture: &Fixture, name: &str, spec: Value) -> String {
    fixture.api.create_pod(name, spec);
    let pod = fixture.api.pod(name, |pod| is_ready(pod) || pod["status"]["phase"] == "Failed").await;
    pod["status"]["reason"].as_str().unwrap_or("Ready").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_names_the_node_and_does_not_fit_is_turned_away() {
    let fixture = Fixture::new().await;
    let mut node = node(&json!({"cpu": "2", "memory": "1Gi", "pods": "2"}));
    fixture.api.put_node(node.clone());
    for (name, spec, want) in [
        ("cpu", asking(&json!({"cpu": "100"})), "OutOfcpu"),
        ("memory", asking(&json!({"memory": "2Gi"})), "OutOfmemory"),
        ("os", with("os", json!({"name": "windows"})), "PodOSNotSupported"),
        ("hdd", with("nodeSelector", json!({"disk": "hdd"})), "NodeAffinity"),
        ("ssd", with("nodeSelector", json!({"disk": "ssd"})), "Ready"),
        ("all", asking(&json!({"cpu": "2", "a.b/gpu": "1"})), "Ready"),
        ("third", asking(&json!({})), "OutOfpods"),
    ] {
        assert_eq!(fate(&fixture, name, spec).await, want, "{name}");
    }
    let reported =
        "Pod was rejected: Node didn't have enough resource: cpu, requested: 100000, used: 0, capacity: 2000";
    assert_eq!(fixture.api.event("OutOfcpu").await, reported);
    node["spec"]["taints"][0]["effect"] = json!("NoExecute");
    node["status"]["allocatable"]["pods"] = json!("3");
    fixture.api.put_node(node);
    assert_eq!(fate(&fixture, "tender", asking(&json!({}))).await, "TaintToleration");
    let tolerant = with("tolerations", json!([{"operator": "Exists"}]));
    assert_eq!(fate(&fixture, "tolerant", tolerant).await, "Ready");
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_that_end_leave_their_room() {
    let fixture = Fixture::new().await;
    fixture.api.put_node(node(&json!({"cpu": "1", "pods": "1"})));
    fixture.api.create_pod("job", tool(&["exit", "0"]));
    fixture.api.pod("job", |pod| pod["status"]["phase"] == "Succeeded").await;
    let all = || asking(&json!({"cpu": "1"}));
    assert_eq!(fate(&fixture, "a", all()).await, "Ready");
    fixture.api.remove_pod("a");
    assert_eq!(fate(&fixture, "b", all()).await, "Ready");
    fixture.api.hold_pod("b");
    fixture.api.delete_pod("b", 5);
    assert_eq!(fate(&fixture, "c", all()).await, "Ready");
    assert_eq!(fate(&fixture, "d", all()).await, "OutOfpods");
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_that_were_bound_or_have_started_count_and_are_never_turned_away() {
    let mut fixture = Fixture::new().await;
    let one = || asking(&json!({"cpu": "1"}));
    fixture.api.put_node(node(&json!({"cpu": "1"})));
    assert_eq!(fate(&fixture, "named", one()).await, "Ready");
    fixture.api.bind_pod("bound", &one());
    fixture.api.pod("bound", is_ready).await;
    fixture.api.put_node(node(&json!({"cpu": "500m"})));
    fixture.restart().await;
    assert_eq!(fate(&fixture, "late", asking(&json!({"cpu": "1m"}))).await, "OutOfcpu");
    let restarted = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1 && is_ready(pod);
    for name in ["named", "bound"] {
        fixture.api.pod(name, restarted).await;
    }
}
