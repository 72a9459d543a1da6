//! Replays the requests that real clients send. This file covers kubectl.

mod helm;
mod looking;
mod operators;
mod protobuf;

use http::Method;
use k8s_pb::api::core::v1::ConfigMap;
use k8s_pb::api::policy::v1::Eviction;
use serde_json::{Value, json};

use self::protobuf::{PROTOBUF, TYPED, delete_options, envelope, named};
use super::harness::{Member, revision};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
const STREAMING: &str =
    "allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&watch=true";

fn manifest(image: &str) -> Value {
    let mut body = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "a", "image": image, "ports": [{"containerPort": 80}]}]}
            }
        }
    });
    let applied = body.to_string();
    body["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": applied});
    body
}

async fn patch(member: &Member, path: &str, kind: &str, body: &Value) -> super::harness::Answer {
    let content_type = format!("application/{kind}+json");
    let headers = [("content-type", content_type.as_str()), ("accept", "application/json")];
    member.send(Method::PATCH, path, &headers, body.to_string().as_bytes()).await
}

#[tokio::test]
async fn apply_creates_then_patches() {
    let member = Member::start().await;
    let web = format!("{DEPLOYMENTS}/web");
    assert_eq!(member.get(&web).await.code, 404);
    let query = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";
    let made = member.created(&format!("{DEPLOYMENTS}?{query}"), &manifest("one")).await;
    assert_eq!(made["spec"]["progressDeadlineSeconds"], 600, "defaults are stored and returned");
    let difference = json!({
        "metadata": {"annotations": manifest("two")["metadata"]["annotations"]},
        "spec": {"template": {"spec": {
            "$setElementOrder/containers": [{"name": "a"}],
            "containers": [{"image": "two", "name": "a"}]
        }}}
    });
    let changed = patch(&member, &format!("{web}?{query}"), "strategic-merge-patch", &difference).await;
    assert_eq!(changed.code, 200, "{}", changed.text());
    let container = &changed.json()["spec"]["template"]["spec"]["containers"][0];
    assert_eq!((&container["image"], &container["ports"][0]["containerPort"]), (&json!("two"), &json!(80)));
}

#[tokio::test]
async fn server_side_apply_takes_over_from_client_side_apply() {
    let member = Member::start().await;
    let web = format!("{DEPLOYMENTS}/web");
    let query = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";
    let made = member.created(&format!("{DEPLOYMENTS}?{query}"), &manifest("one")).await;
    // kubectl migrates its managed fields to its new manager name, unless there was a concurrent write.
    let mut managed = made["metadata"]["managedFields"].clone();
    managed[0]["manager"] = json!("kubectl");
    managed[0]["operation"] = json!("Apply");
    let migration = |version: u64| {
        json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": managed},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": version.to_string()}
        ])
    };
    let seen = revision(&made);
    assert_eq!(patch(&member, &web, "json-patch", &migration(seen - 1)).await.code, 409);
    let moved = patch(&member, &web, "json-patch", &migration(seen)).await;
    assert_eq!(moved.code, 200, "{}", moved.text());
    let path = format!("{web}?fieldManager=kubectl&fieldValidation=Strict&force=false");
    let headers = [("content-type", "application/apply-patch+yaml"), ("accept", "application/json")];
    let applied = member.send(Method::PATCH, &path, &headers, manifest("two").to_string().as_bytes()).await;
    assert_eq!(applied.code, 200, "{}", applied.text());
    let owners = applied.json()["metadata"]["managedFields"].clone();
    assert_eq!((owners.as_array().map(Vec::len), &owners[0]["manager"]), (Some(1), &json!("kubectl")));
}

#[tokio::test]
async fn create_configmap_comes_as_protobuf() {
    let member = Member::start().await;
    let map = ConfigMap {
        metadata: Some(named("settings")),
        data: [("k".to_owned(), "v".to_owned())].into(),
        ..ConfigMap::default()
    };
    let body = envelope("v1", "ConfigMap", &map);
    let path = "/api/v1/namespaces/default/configmaps?fieldManager=kubectl-create&fieldValidation=Strict";
    let headers = [("content-type", PROTOBUF), ("accept", TYPED)];
    let made = member.send(Method::POST, path, &headers, &body).await;
    assert_eq!(made.code, 201, "{}", made.text());
    assert_eq!(made.header("content-type"), "application/json");
    assert_eq!(made.json()["data"], json!({"k": "v"}));
    let torn = member.send(Method::POST, path, &headers, &body[..body.len() - 3]).await;
    assert_eq!(torn.code, 400, "{}", torn.text());
    let path = "/api/v1/namespaces/default/configmaps/settings";
    let gone = member.send(Method::DELETE, path, &headers, &delete_options()).await;
    assert_eq!(gone.json()["status"], "Success", "{}", gone.text());
}

#[tokio::test]
async fn scale_patches_blindly_or_updates_what_it_saw() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &manifest("one")).await;
    let scale = format!("{DEPLOYMENTS}/web/scale");
    let scaled = patch(&member, &scale, "merge-patch", &json!({"spec": {"replicas": 3}})).await;
    assert_eq!((scaled.code, &scaled.json()["spec"]["replicas"]), (200, &json!(3)));
    // `--current-replicas`: the update carries the resource version that was read.
    let mut seen = member.get_as(&scale, TYPED).await.json();
    assert_eq!((&seen["kind"], &seen["apiVersion"]), (&json!("Scale"), &json!("autoscaling/v1")));
    seen["spec"]["replicas"] = json!(4);
    assert_eq!(member.put(&scale, &seen).await.code, 200);
    assert_eq!(member.put(&scale, &seen).await.json()["reason"], "Conflict");
}

#[tokio::test]
async fn drain_cordons_a_node_and_evicts_its_pods() {
    let member = Member::start().await;
    member.created("/api/v1/nodes", &json!({"metadata": {"name": "one"}})).await;
    let account = json!({"metadata": {"name": "default"}});
    member.created("/api/v1/namespaces/default/serviceaccounts", &account).await;
    let labels = json!({"app": "web"});
    let pod = json!({"metadata": {"name": "web", "labels": labels}, "spec": {"nodeName": "one", "containers": [{"name": "a", "image": "a"}]}});
    let pods = "/api/v1/namespaces/default/pods";
    member.created(pods, &pod).await;
    let budget = json!({"metadata": {"name": "web"}, "spec": {"minAvailable": 1, "selector": {"matchLabels": labels}}});
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    member.created(budgets, &budget).await;
    let status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1}});
    patch(&member, &format!("{budgets}/web/status"), "merge-patch", &status).await;
    let running =
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    patch(&member, &format!("{pods}/web/status"), "strategic-merge-patch", &running).await;

    let cordon = json!({"spec": {"unschedulable": true}});
    let cordoned = patch(&member, "/api/v1/nodes/one", "strategic-merge-patch", &cordon).await;
    assert_eq!(cordoned.json()["spec"]["unschedulable"], true);
    let found = member.get_as("/api/v1/pods?fieldSelector=spec.nodeName%3Done&limit=500", TYPED).await.json();
    assert_eq!(found["items"][0]["metadata"]["name"], "web");
    let eviction =
        envelope("policy/v1", "Eviction", &Eviction { metadata: Some(named("web")), ..Eviction::default() });
    let evict = || {
        member.send(
            Method::POST,
            "/api/v1/namespaces/default/pods/web/eviction",
            &[("content-type", PROTOBUF), ("accept", TYPED)],
            &eviction,
        )
    };
    let held = evict().await;
    assert_eq!(
        held.status(),
        "429 TooManyRequests: Cannot evict pod as it would violate the pod's disruption budget."
    );
    assert_eq!(held.json()["details"]["causes"][0]["reason"], "DisruptionBudget");
    patch(
        &member,
        &format!("{budgets}/web/status"),
        "merge-patch",
        &json!({"status": {"disruptionsAllowed": 1}}),
    )
    .await;
    let evicted = evict().await;
    assert_eq!((evicted.code, &evicted.json()["status"]), (201, &json!("Success")), "{}", evicted.text());
    let going = member.get(&format!("{pods}/web")).await.json();
    assert!(going["metadata"]["deletionTimestamp"].is_string());
}

#[tokio::test]
async fn get_asks_for_tables_page_by_page_and_watches_on() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &manifest("one")).await;
    let page = member.get_as(&format!("{DEPLOYMENTS}?limit=500"), TABLE).await.json();
    let names: Vec<_> = page["columnDefinitions"]
        .as_array()
        .expect("columns")
        .iter()
        .map(|own| own["name"].as_str().expect("a name"))
        .collect();
    assert_eq!(
        names,
        ["Name", "Ready", "Up-to-date", "Available", "Age", "Containers", "Images", "Selector"]
    );
    assert_eq!(
        page["rows"][0]["cells"].as_array().expect("cells")[..4],
        [json!("web"), json!("0/1"), json!(0), json!(0)]
    );
    let query = format!("watch=true&resourceVersion={}", revision(&page));
    let mut frames = member.watch_as(&format!("{DEPLOYMENTS}?{query}"), TABLE).await;
    patch(
        &member,
        &format!("{DEPLOYMENTS}/web/status"),
        "merge-patch",
        &json!({"status": {"replicas": 1, "readyReplicas": 1}}),
    )
    .await;
    let frame = frames.next().await.expect("an event");
    assert_eq!(frame["object"]["rows"][0]["cells"][1], "1/1");
}

#[tokio::test]
async fn rollout_status_and_wait_follow_one_object_by_name() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &manifest("one")).await;
    let mut other = manifest("one");
    other["metadata"]["name"] = json!("other");
    member.created(DEPLOYMENTS, &other).await;
    let path = format!("{DEPLOYMENTS}?fieldSelector=metadata.name%3Dweb&{STREAMING}");
    let mut frames = member.watch(&path).await;
    assert_eq!(frames.event().await, "ADDED web");
    assert_eq!(frames.event().await, "BOOKMARK ");
    patch(
        &member,
        &format!("{DEPLOYMENTS}/other/status"),
        "merge-patch",
        &json!({"status": {"replicas": 1}}),
    )
    .await;
    patch(&member, &format!("{DEPLOYMENTS}/web/status"), "merge-patch", &json!({"status": {"replicas": 1}}))
        .await;
    assert_eq!(frames.event().await, "MODIFIED web");
}

#[tokio::test]
async fn describe_finds_the_events_of_an_object() {
    let member = Member::start().await;
    for (name, about) in [("e1", "p"), ("e2", "q")] {
        let event = json!({
            "metadata": {"name": name}, "reason": "Started", "type": "Normal", "message": "m",
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": about, "uid": format!("uid-{about}")}
        });
        member.created("/api/v1/namespaces/default/events", &event).await;
    }
    let selector =
        "involvedObject.name%3Dp%2CinvolvedObject.namespace%3Ddefault%2CinvolvedObject.uid%3Duid-p";
    let found = member
        .get_as(&format!("/api/v1/namespaces/default/events?fieldSelector={selector}&limit=500"), TYPED)
        .await;
    let found = found.json();
    assert_eq!(found["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(found["items"][0]["metadata"]["name"], "e1");
}

#[tokio::test]
async fn delete_waits_until_the_object_is_gone() {
    let member = Member::start().await;
    let mut body = manifest("one");
    body["metadata"]["finalizers"] = json!(["example.com/hold"]);
    let made = member.created(DEPLOYMENTS, &body).await;
    let web = format!("{DEPLOYMENTS}/web");
    let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"});
    assert!(member.delete(&web, Some(options)).await.json()["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(member.get(&web).await.json()["metadata"]["uid"], made["metadata"]["uid"]);
    let mut frames =
        member.watch(&format!("{DEPLOYMENTS}?fieldSelector=metadata.name%3Dweb&{STREAMING}")).await;
    assert_eq!(frames.event().await, "ADDED web");
    assert_eq!(frames.event().await, "BOOKMARK ");
    patch(&member, &web, "merge-patch", &json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(frames.event().await, "DELETED web");
}

#[tokio::test]
async fn undo_replaces_the_template_and_restart_annotates_it() {
    let member = Member::start().await;
    let made = member.created(DEPLOYMENTS, &manifest("one")).await;
    let web = format!("{DEPLOYMENTS}/web");
    let now = json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}}}});
    let restarted =
        patch(&member, &format!("{web}?fieldManager=kubectl-rollout"), "strategic-merge-patch", &now).await;
    assert_eq!(restarted.json()["metadata"]["generation"], 2);
    let undo = json!([
        {"op": "replace", "path": "/spec/template", "value": made["spec"]["template"]},
        {"op": "replace", "path": "/metadata/annotations", "value": {"a": "b"}}
    ]);
    let undone = patch(&member, &web, "json-patch", &undo).await.json();
    assert_eq!(undone["spec"]["template"], made["spec"]["template"]);
    assert_eq!(undone["metadata"]["annotations"], json!({"a": "b"}));
}

#[tokio::test]
async fn labels_select_in_lists_and_watches() {
    let member = Member::start().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    member.config_map("a", json!({"tier": "web"})).await;
    member.config_map("b", json!({"tier": "db"})).await;
    member.config_map("c", json!({})).await;
    for (selector, expected) in [
        ("tier%3Dweb", vec!["a"]),
        ("tier%21%3Dweb", vec!["b", "c"]),
        ("tier+in+%28web%2Cdb%29", vec!["a", "b"]),
        ("%21tier", vec!["c"]),
        ("tier", vec!["a", "b"]),
    ] {
        let list = member.get(&format!("{maps}?labelSelector={selector}&limit=500")).await.json();
        let names: Vec<_> = list["items"]
            .as_array()
            .expect("items")
            .iter()
            .map(|item| item["metadata"]["name"].as_str().expect("a name"))
            .collect();
        assert_eq!(names, expected, "{selector}");
        assert!(list["metadata"]["remainingItemCount"].is_null());
    }
    let first = member.get(&format!("{maps}?labelSelector=tier&limit=1")).await.json();
    assert!(first["metadata"]["continue"].is_string() && first["metadata"]["remainingItemCount"].is_null());
    assert_eq!(member.get(&format!("{maps}?labelSelector=a%3D%3D%3Db")).await.code, 400);
    let mut frames = member.watch(&format!("{maps}?watch=1&labelSelector=tier%3Dweb")).await;
    assert_eq!(frames.event().await, "ADDED a");
    patch(&member, &format!("{maps}/c"), "merge-patch", &json!({"metadata": {"labels": {"tier": "web"}}}))
        .await;
    assert_eq!(frames.event().await, "ADDED c");
    let left =
        patch(&member, &format!("{maps}/a"), "merge-patch", &json!({"metadata": {"labels": {"tier": "db"}}}))
            .await
            .json();
    let frame = frames.next().await.expect("an event");
    assert_eq!(
        (frame["type"].as_str(), &frame["object"]["metadata"]["labels"]),
        (Some("DELETED"), &json!({"tier": "web"}))
    );
    assert_eq!(
        revision(&frame["object"]),
        revision(&left),
        "the last state that matched, at the new version"
    );
    let gone = member.delete(&format!("{maps}?labelSelector=tier%3Ddb"), None).await.json();
    assert_eq!(gone["items"].as_array().map(Vec::len), Some(2));
}

#[tokio::test]
async fn a_page_of_what_labels_select_is_of_the_first_pages_state() {
    let member = Member::start().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    for name in ["a", "b", "c"] {
        member.config_map(name, json!({"tier": if name == "c" { "db" } else { "web" }})).await;
    }
    let selected = format!("{maps}?labelSelector=tier%3Dweb&limit=1");
    let first = member.get(&selected).await.json();
    assert_eq!(first["items"][0]["metadata"]["name"], "a");
    for (name, tier) in [("b", "db"), ("c", "web")] {
        let labels = json!({"metadata": {"labels": {"tier": tier}}});
        patch(&member, &format!("{maps}/{name}"), "merge-patch", &labels).await;
    }
    let token = first["metadata"]["continue"].as_str().expect("another page");
    let second = member.get(&format!("{selected}&continue={token}")).await.json();
    assert_eq!(second["items"][0]["metadata"]["name"], "b");
    assert_eq!(second["items"].as_array().map(Vec::len), Some(1));
    assert!(second["metadata"]["continue"].is_null(), "the third was not selected then");
    let now = member.get(&format!("{maps}?labelSelector=tier%3Dweb")).await.json();
    assert_eq!(now["items"][1]["metadata"]["name"], "c");
}
