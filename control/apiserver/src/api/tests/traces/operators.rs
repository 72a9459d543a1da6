//! Replays the requests of controller-runtime, kube-rs and the Python client.

use http::Method;
use k8s_pb::api::coordination::v1::{Lease, LeaseSpec};
use k8s_pb::api::core::v1::{Event, ObjectReference};
use k8s_pb::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use serde_json::json;

use super::super::harness::{Answer, Member, revision};
use super::protobuf::{PROTOBUF, envelope, named};
use super::{DEPLOYMENTS, STREAMING, manifest, patch};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// controller-runtime's `Accept` header for built-in kinds.
const TYPED_OR_ANY: &str = "application/vnd.kubernetes.protobuf, */*";

async fn typed(member: &Member, method: Method, path: &str, body: &[u8]) -> Answer {
    let agent = "manager/v0.0.0 (linux/amd64) kubernetes/$Format/leader-election";
    let headers = [("content-type", PROTOBUF), ("accept", TYPED_OR_ANY), ("user-agent", agent)];
    member.send(method, path, &headers, body).await
}

#[tokio::test]
async fn a_manager_of_controller_runtime_elects_watches_and_reports() {
    let member = Member::start().await;
    // It acquires the lease, and renews it with updates that carry a resource version.
    let lease = |holder: &str, version: Option<u64>| {
        let metadata =
            ObjectMeta { resource_version: version.map(|own| own.to_string()), ..named("example") };
        let time = Some(MicroTime { seconds: Some(1_800_000_000), nanos: Some(123_456_000) });
        let spec = LeaseSpec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(15),
            renew_time: time,
            ..LeaseSpec::default()
        };
        envelope("coordination.k8s.io/v1", "Lease", &Lease { metadata: Some(metadata), spec: Some(spec) })
    };
    let own = format!("{LEASES}/example");
    assert_eq!(typed(&member, Method::GET, &own, b"").await.code, 404);
    let made = typed(&member, Method::POST, LEASES, &lease("one", None)).await;
    assert_eq!(
        (made.code, made.header("content-type").as_str()),
        (201, "application/json"),
        "{}",
        made.text()
    );
    assert_eq!(made.json()["spec"]["renewTime"], "2027-01-15T08:00:00.123456Z");
    assert_eq!(made.json()["metadata"]["managedFields"][0]["manager"], "manager");
    let version = revision(&made.json());
    assert_eq!(typed(&member, Method::PUT, &own, &lease("one", Some(version))).await.code, 200);
    let lost = typed(&member, Method::PUT, &own, &lease("two", Some(version - 1))).await;
    assert_eq!(lost.json()["reason"], "Conflict", "{}", lost.text());

    // Its cache is filled by a streaming list of each kind.
    member.created(DEPLOYMENTS, &manifest("one")).await;
    let mut frames =
        member.watch_as(&format!("{DEPLOYMENTS}?{STREAMING}&timeoutSeconds=587"), TYPED_OR_ANY).await;
    assert_eq!([frames.event().await, frames.event().await], ["ADDED web", "BOOKMARK "]);
    let event = Event {
        metadata: Some(named("web.1")),
        involved_object: Some(ObjectReference {
            kind: Some("Deployment".to_owned()),
            namespace: Some("default".to_owned()),
            name: Some("web".to_owned()),
            ..ObjectReference::default()
        }),
        reason: Some("Reconciled".to_owned()),
        r#type: Some("Normal".to_owned()),
        ..Event::default()
    };
    let events = "/api/v1/namespaces/default/events";
    assert_eq!(typed(&member, Method::POST, events, &envelope("v1", "Event", &event)).await.code, 201);
    // A status write is conditional on the observed resource version.
    let status = |version: u64| json!({"metadata": {"resourceVersion": version.to_string()}, "status": {"replicas": 1}});
    let seen = revision(&member.get(&format!("{DEPLOYMENTS}/web")).await.json());
    let path = format!("{DEPLOYMENTS}/web/status");
    assert_eq!(patch(&member, &path, "merge-patch", &status(seen - 1)).await.code, 409);
    assert_eq!(patch(&member, &path, "merge-patch", &status(seen)).await.code, 200);
    assert_eq!(frames.event().await, "MODIFIED web");
}

#[tokio::test]
async fn an_operator_of_kube_rs_lists_watches_and_applies() {
    let member = Member::start().await;
    member.config_map("a", json!({})).await;
    // Neither request has an `Accept` header.
    let list = member.get(&format!("{MAPS}?&limit=500")).await.json();
    assert_eq!((&list["kind"], list["items"].as_array().map(Vec::len)), (&json!("ConfigMapList"), Some(1)));
    let watch = format!(
        "{MAPS}?&watch=true&timeoutSeconds=290&allowWatchBookmarks=true&resourceVersion={}",
        revision(&list)
    );
    let mut frames = member.watch_as(&watch, "").await;
    let partial = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
    let mut metadata = member.watch_as(&watch, partial).await;
    let path = format!("{MAPS}/b?&force=true&fieldManager=operator");
    let body =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "b"}, "data": {"k": "v"}});
    let headers = [("content-type", "application/apply-patch+yaml"), ("accept", "application/json")];
    let applied = member.send(Method::PATCH, &path, &headers, body.to_string().as_bytes()).await;
    assert_eq!(applied.code, 201, "{}", applied.text());
    assert_eq!(frames.event().await, "ADDED b");
    let seen = metadata.next().await.expect("an event");
    assert_eq!(
        (&seen["object"]["kind"], &seen["object"]["data"]),
        (&json!("PartialObjectMetadata"), &json!(null))
    );
}

#[tokio::test]
async fn the_python_client_relists_when_its_version_is_too_old() {
    let member = Member::start_with_history(2).await;
    let first = revision(&member.config_map("a", json!({})).await);
    for name in ["b", "c", "d", "e"] {
        member.config_map(name, json!({})).await;
    }
    // Booleans are capitalized, as in Python.
    let mut frames = member.watch(&format!("{MAPS}?watch=True&resourceVersion={first}")).await;
    let error = frames.next().await.expect("an event");
    assert_eq!((&error["type"], &error["object"]["code"]), (&json!("ERROR"), &json!(410)));
    assert!(frames.next().await.is_none());
    let list = member.get(MAPS).await.json();
    let mut frames = member.watch(&format!("{MAPS}?watch=True&resourceVersion={}", revision(&list))).await;
    // The client infers the patch type from the body: a list is a JSON patch.
    let labels = json!([{"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}]);
    assert_eq!(patch(&member, &format!("{MAPS}/a"), "json-patch", &labels).await.code, 200);
    assert_eq!(frames.event().await, "MODIFIED a");
}
