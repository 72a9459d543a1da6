//! Tests of metrics.k8s.io and of proxying to a node's server.

use isopod_auth::Identity;
use serde_json::{Value, json};

use super::harness::{Member, SUMMARY};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const TIME: &str = "2026-01-01T00:00:00Z";

fn cpu(nanocores: u64) -> Value {
    json!({"time": TIME, "usageNanoCores": nanocores, "usageCoreNanoSeconds": 5, "windowMilliseconds": 15_000})
}

fn memory(bytes: u64) -> Value {
    json!({"time": TIME, "usageBytes": bytes, "workingSetBytes": bytes, "rssBytes": bytes})
}

/// A member with one pod that a node runs, and one that the node has not measured.
async fn member() -> Member {
    let member = Member::start().await;
    let mut known = Vec::new();
    for (name, app) in [("web", "shop"), ("new", "shop"), ("old", "other")] {
        let pod = json!({"metadata": {"name": name, "labels": {"app": app}},
            "spec": {"nodeName": "n", "containers": [{"name": "a", "image": "i"}]}});
        let made = member.created("/api/v1/namespaces/default/pods", &pod).await;
        let container =
            json!({"name": "a", "startTime": TIME, "cpu": cpu(2_500_000), "memory": memory(3 << 20)});
        let uid = if name == "old" { json!("another") } else { made["metadata"]["uid"].clone() };
        known.push(
            json!({"podRef": {"name": name, "namespace": "default", "uid": uid}, "containers": [container],
            "cpu": cpu(2_500_000), "memory": memory(3 << 20)}),
        );
    }
    known.retain(|pod| pod["podRef"]["name"] != "new");
    let node = json!({"nodeName": "n", "cpu": cpu(1_000_000_000), "memory": memory(1 << 30)});
    let summary = json!({"node": node, "pods": known}).to_string();
    let node = json!({"metadata": {"name": "n", "labels": {"zone": "a"}, "annotations": {SUMMARY: summary}}});
    member.created("/api/v1/nodes", &node).await;
    member
}

#[tokio::test]
async fn what_pods_and_nodes_use_is_served_as_objects() {
    let member = member().await;
    let pod = json!({
        "kind": "PodMetrics", "apiVersion": "metrics.k8s.io/v1beta1", "timestamp": TIME, "window": "15s",
        "containers": [{"name": "a", "usage": {"cpu": "2500000n", "memory": "3Mi"}}],
    });
    let mut found = member.get(&format!("{METRICS}/namespaces/default/pods/web")).await.json();
    let meta = found.as_object_mut().and_then(|found| found.remove("metadata")).expect("metadata");
    assert_eq!(found, pod);
    assert_eq!((&meta["namespace"], &meta["labels"]), (&json!("default"), &json!({"app": "shop"})));
    let node = member.get(&format!("{METRICS}/nodes/n")).await.json();
    assert_eq!(
        (&node["usage"], &node["metadata"]["labels"]["zone"]),
        (&json!({"cpu": "1000000000n", "memory": "1Gi"}), &json!("a"))
    );
    for (path, kind, names) in [
        ("pods", "PodMetricsList", vec!["web"]),
        ("namespaces/default/pods", "PodMetricsList", vec!["web"]),
        ("namespaces/other/pods", "PodMetricsList", vec![]),
        ("pods?labelSelector=app%3Dshop", "PodMetricsList", vec!["web"]),
        ("pods?labelSelector=app%3Dnone", "PodMetricsList", vec![]),
        ("pods?fieldSelector=metadata.name%3Dother", "PodMetricsList", vec![]),
        ("nodes", "NodeMetricsList", vec!["n"]),
        ("nodes?labelSelector=zone%3Db", "NodeMetricsList", vec![]),
    ] {
        let list = member.get(&format!("{METRICS}/{path}")).await.json();
        let found: Vec<&str> = list["items"]
            .as_array()
            .expect("items")
            .iter()
            .filter_map(|item| item["metadata"]["name"].as_str())
            .collect();
        assert_eq!((list["kind"].as_str(), found), (Some(kind), names), "{path}");
    }
    let table =
        member.get_as(&format!("{METRICS}/pods"), "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    assert_eq!(table.json()["rows"][0]["cells"], json!(["web", "2500u", "3Mi", "15s"]));
}

#[tokio::test]
async fn what_was_not_measured_is_said_to_be_missing() {
    let member = member().await;
    for (path, want) in [
        ("namespaces/default/pods/new", "404 NotFound: podmetrics.metrics.k8s.io \"default/new\" not found"),
        ("namespaces/default/pods/old", "404 NotFound: podmetrics.metrics.k8s.io \"default/old\" not found"),
        (
            "namespaces/default/pods/none",
            "404 NotFound: podmetrics.metrics.k8s.io \"default/none\" not found",
        ),
        ("nodes/none", "404 NotFound: nodes \"none\" not found"),
    ] {
        assert_eq!(member.get(&format!("{METRICS}/{path}")).await.status(), want);
    }
    // The error names a node that returns an invalid summary.
    member.created("/api/v1/nodes", &json!({"metadata": {"name": "odd"}})).await;
    let refused = member.get(&format!("{METRICS}/nodes/odd")).await.status();
    assert!(refused.starts_with("503 ServiceUnavailable: node odd cannot be reached: "), "{refused}");
    let list = member.get(&format!("{METRICS}/nodes")).await;
    assert_eq!(list.json()["items"].as_array().map(Vec::len), Some(1));
    assert!(list.header("warning").contains("node odd cannot be reached"), "{:?}", list.headers);
    assert_eq!(member.post(&format!("{METRICS}/nodes"), &json!({})).await.code, 405);
}

#[tokio::test]
async fn a_nodes_own_server_is_asked_through_the_api() {
    let member = member().await;
    for (path, want) in [
        ("/api/v1/nodes/n/proxy/metrics/cadvisor", "n /metrics/cadvisor\n"),
        (
            "/api/v1/nodes/n:10250/proxy/containerLogs/a/b/c?tailLines=5",
            "n /containerLogs/a/b/c?tailLines=5\n",
        ),
        ("/api/v1/nodes/n/proxy", "n /\n"),
    ] {
        assert_eq!(member.get(path).await.text(), want);
    }
    let unauthorized = Identity { user: "eve".to_owned(), ..Identity::default() };
    assert_eq!(member.get_by(unauthorized, "/api/v1/nodes/n/proxy/metrics").await.code, 403);
    assert_eq!(member.get("/api/v1/nodes/none/proxy/metrics").await.code, 404);
}
