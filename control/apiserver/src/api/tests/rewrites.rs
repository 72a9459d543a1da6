//! Tests that repeated writes by several managers and API versions lose no data.

use futures::future::join_all;
use http::Method;
use serde_json::{Value, json};

use super::harness::{Answer, Member};

const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

async fn merge(member: &Member, path: &str, patch: Value) -> Answer {
    let headers = [("content-type", "application/merge-patch+json")];
    member.send(Method::PATCH, path, &headers, patch.to_string().as_bytes()).await
}

async fn apply(member: &Member, path: &str, manager: &str, object: &Value) -> Value {
    let (path, headers) =
        (format!("{path}?fieldManager={manager}"), [("content-type", "application/apply-patch+yaml")]);
    let answer = member.send(Method::PATCH, &path, &headers, object.to_string().as_bytes()).await;
    assert!(answer.code < 300, "{}", answer.text());
    answer.json()
}

fn pod(more: Value) -> Value {
    let mut spec = json!({"containers": [{"name": "c", "image": "i"}]});
    spec.as_object_mut().expect("an object").extend(more.as_object().cloned().unwrap_or_default());
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec})
}

fn job(name: &str) -> Value {
    let spec = pod(json!({"restartPolicy": "Never"}))["spec"].take();
    json!({"metadata": {"name": name}, "spec": {"template": {"metadata": {"labels": {"a": "b"}}, "spec": spec}}})
}

#[tokio::test]
async fn many_who_patch_one_object_all_get_their_turn() {
    let member = Member::start().await;
    member.config_map("a", json!({})).await;
    let path = "/api/v1/namespaces/default/configmaps/a";
    let patch =
        |number: u32| merge(&member, path, json!({"metadata": {"labels": {format!("k{number}"): "v"}}}));
    for answer in join_all((0..40).map(patch)).await {
        assert_eq!(answer.code, 200, "{}", answer.text());
    }
    let labels = member.get(path).await.json()["metadata"]["labels"].take();
    assert_eq!(labels.as_object().map(serde_json::Map::len), Some(40));
}

#[tokio::test]
async fn a_job_is_created_while_its_namespace_changes() {
    let member = Member::start().await;
    for number in 0..10 {
        let labels = json!({"metadata": {"labels": {"n": number.to_string()}}});
        let (job, change) =
            (job(&format!("j{number}")), merge(&member, "/api/v1/namespaces/default", labels));
        let (_, made) = tokio::join!(change, member.created(JOBS, &job));
        assert_eq!(made["metadata"]["labels"]["job-name"], job["metadata"]["name"]);
    }
}

#[tokio::test]
async fn a_job_that_is_deleted_without_a_policy_leaves_its_pods() {
    let member = Member::start().await;
    member.created(JOBS, &job("j")).await;
    let deleted = member.delete(&format!("{JOBS}/j"), None).await.json();
    assert_eq!(deleted["metadata"]["finalizers"], json!(["orphan"]));
    let mut decided = job("decided");
    decided["metadata"]["finalizers"] = json!(["foregroundDeletion"]);
    member.created(JOBS, &decided).await;
    let deleted = member.delete(&format!("{JOBS}/decided"), None).await.json();
    assert_eq!(deleted["metadata"]["finalizers"], decided["metadata"]["finalizers"]);
}

#[tokio::test]
async fn a_pod_with_tolerations_of_its_own_is_applied_again_without_a_change() {
    let member = Member::start().await;
    let (path, wanted) =
        (format!("{PODS}/p"), pod(json!({"tolerations": [{"key": "a", "operator": "Exists"}]})));
    let first = apply(&member, &path, "m", &wanted).await;
    let again = apply(&member, &path, "m", &wanted).await;
    assert_eq!((&again["spec"], &again["metadata"]["generation"]), (&first["spec"], &json!(1)));
}

#[tokio::test]
async fn a_pod_at_a_gate_may_be_given_fewer_nodes_and_not_more() {
    let member = Member::start().await;
    member.created(PODS, &pod(json!({"schedulingGates": [{"name": "g"}]}))).await;
    let term = json!({"matchExpressions": [{"key": "a", "operator": "Exists"}]});
    let required = |terms| json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}});
    for (spec, code) in [
        (json!({"nodeSelector": {"a": "b"}}), 200),
        (json!({"nodeSelector": {"a": "c"}}), 422),
        (json!({"affinity": required(json!([term]))}), 200),
        (json!({"affinity": required(json!([term, term]))}), 422),
        (json!({"schedulingGates": null}), 200),
        (json!({"nodeSelector": {"c": "d"}}), 422),
    ] {
        assert_eq!(merge(&member, &format!("{PODS}/p"), json!({"spec": spec})).await.code, code, "{spec}");
    }
}

#[tokio::test]
async fn a_pod_with_a_grace_period_beyond_all_times_is_deleted() {
    let member = Member::start().await;
    member.created(PODS, &pod(json!({"nodeName": "n", "terminationGracePeriodSeconds": i64::MAX}))).await;
    for query in ["", "?gracePeriodSeconds=999999999999", "?gracePeriodSeconds=1"] {
        assert_eq!(member.delete(&format!("{PODS}/p{query}"), None).await.code, 200, "{query}");
    }
}

#[tokio::test]
async fn items_that_another_manager_puts_in_another_order_keep_what_stood_before_them() {
    let member = Member::start().await;
    let with = |names: &[&str]| {
        let env: Vec<_> = names.iter().map(|name| json!({"name": name})).collect();
        let template = json!({"spec": {"containers": [{"name": "c", "image": "i", "env": env}]}});
        json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "t"}, "template": template})
    };
    let path = "/api/v1/namespaces/default/podtemplates/t";
    apply(&member, path, "a", &with(&["A", "X", "B"])).await;
    let applied = apply(&member, path, "b", &with(&["B", "A"])).await;
    let env = "/template/spec/containers/0/env";
    assert_eq!(applied.pointer(env), with(&["X", "B", "A"]).pointer(env));
}

#[tokio::test]
async fn an_autoscaler_keeps_what_the_older_version_has_no_fields_for() {
    let member = Member::start().await;
    let path = |version| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
    let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "Utilization", "averageUtilization": 5}}});
    let spec = json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        "metrics": [memory], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 7}}});
    let made = member.created(&path("v2"), &json!({"metadata": {"name": "h"}, "spec": spec})).await;
    for (patch, metrics) in
        [(json!({"maxReplicas": 3}), 1), (json!({"targetCPUUtilizationPercentage": 9}), 2)]
    {
        assert_eq!(merge(&member, &format!("{}/h", path("v1")), json!({"spec": patch})).await.code, 200);
        let now = member.get(&format!("{}/h", path("v2"))).await.json()["spec"].take();
        assert_eq!((&now["behavior"], &now["metrics"][0]), (&made["spec"]["behavior"], &memory));
        assert_eq!(now["metrics"].as_array().map(Vec::len), Some(metrics));
    }
}

#[tokio::test]
async fn a_service_keeps_its_node_ports_and_takes_no_other_ones_address() {
    let member = Member::start().await;
    let service = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let made = member
        .created(SERVICES, &service("a", json!({"type": "LoadBalancer", "ports": [{"port": 1}]})))
        .await;
    let path = format!("{SERVICES}/a");
    let kept = merge(&member, &path, json!({"spec": {"allocateLoadBalancerNodePorts": false}})).await;
    assert_eq!(kept.json()["spec"]["ports"], made["spec"]["ports"]);
    let both = json!([made["spec"]["clusterIP"], "10.43.0.1"]);
    let refused = merge(&member, &path, json!({"spec": {"clusterIPs": both}})).await;
    assert!(refused.status().contains("no more than one IP for each IP family"), "{}", refused.text());
}

#[tokio::test]
async fn a_key_that_means_something_to_the_json_library_is_a_key() {
    let member = Member::start().await;
    super::custom::declare(&member, &super::custom::definition()).await;
    let mut widget = super::custom::widget("w");
    let mut made = json!({"size": 1.0, "labels": {"$serde_json::private::RawValue": "x", "a": "b"}});
    widget["spec"] = made.clone();
    made["size"] = json!(1);
    assert_eq!(member.created(super::custom::WIDGETS, &widget).await["spec"], made);
    assert_eq!(member.delete(&format!("{}/w", super::custom::WIDGETS), None).await.code, 200);
}

#[tokio::test]
async fn bodies_that_would_grow_without_measure_are_refused() {
    let member = Member::start().await;
    for item in [json!({}), Value::Null] {
        let refused = member.post(PODS, &pod(json!({"volumes": vec![item; 200_000]}))).await;
        assert!(refused.status().contains("may hold at most 20000 objects in total"), "{}", refused.text());
    }
    let braces = json!({"metadata": {"name": "a"}, "data": {"a": ",{\\\"".repeat(50_000)}});
    member.created("/api/v1/namespaces/default/configmaps", &braces).await;

    let mut nested = json!({"type": "object"});
    for _ in 0..6 {
        let list = json!({"type": "array", "default": vec![json!({}); 80], "items": nested});
        nested = json!({"type": "object", "properties": {"list": list}});
    }
    let mut definition = super::custom::definition();
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["deep"] =
        nested;
    super::custom::declare(&member, &definition).await;
    let mut widget = super::custom::widget("w");
    widget["spec"]["deep"] = json!({});
    assert_eq!(member.post(super::custom::WIDGETS, &widget).await.code, 413);
}

#[tokio::test]
async fn an_eviction_of_another_pod_or_version_leaves_no_mark() {
    let member = Member::start().await;
    let made = member.created(PODS, &pod(json!({"nodeName": "n"}))).await;
    let evict = async |preconditions: Value| {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"},
            "deleteOptions": {"preconditions": preconditions}});
        member.post(&format!("{PODS}/p/eviction"), &eviction).await.code
    };
    assert_eq!(
        [evict(json!({"uid": "other"})).await, evict(json!({"resourceVersion": "1"})).await],
        [409, 409]
    );
    assert_eq!(member.get(&format!("{PODS}/p")).await.json(), made);
    assert_eq!(evict(json!({"resourceVersion": made["metadata"]["resourceVersion"]})).await, 201);
}
