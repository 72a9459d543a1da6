//! Replays the requests of Helm 4 for install, upgrade and uninstall.

use std::collections::BTreeMap;

use http::Method;
use k8s_pb::api::core::v1::Secret;
use k8s_pb::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::super::harness::{Answer, Member};
use super::protobuf::{PROTOBUF, TYPED, delete_options, envelope, named};
use super::{DEPLOYMENTS, DISCOVERY, STREAMING};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// A release as Helm stores it: a Secret of a dedicated type, found by its labels.
fn release(version: &str, status: &str) -> Vec<u8> {
    let labels = [("name", "r"), ("owner", "helm"), ("status", status), ("version", version)];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let secret = Secret {
        metadata: Some(ObjectMeta {
            labels: BTreeMap::from(labels),
            ..named(&format!("sh.helm.release.v1.r.v{version}"))
        }),
        data: BTreeMap::from([("release".to_owned(), vec![b'x'; 300_000])]),
        r#type: Some("helm.sh/release.v1".to_owned()),
        ..Secret::default()
    };
    envelope("v1", "Secret", &secret)
}

async fn typed(member: &Member, method: Method, path: &str, body: &[u8]) -> Answer {
    let headers = [("content-type", PROTOBUF), ("accept", TYPED), ("user-agent", "Helm/4.2.4")];
    member.send(method, path, &headers, body).await
}

/// An object from a chart, with the metadata that Helm adds.
fn deployment(image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {
            "name": "web", "namespace": "default", "labels": {"app.kubernetes.io/managed-by": "Helm"},
            "annotations": {"meta.helm.sh/release-name": "r", "meta.helm.sh/release-namespace": "default"}
        },
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": image}]}}
        }
    })
}

async fn apply(member: &Member, object: &Value) -> Answer {
    let path = format!("{DEPLOYMENTS}/web?fieldManager=helm&fieldValidation=Strict&force=false");
    let headers = [("content-type", "application/apply-patch+yaml"), ("accept", "application/json")];
    member.send(Method::PATCH, &path, &headers, object.to_string().as_bytes()).await
}

async fn releases(member: &Member) -> Vec<Value> {
    let path = format!("{SECRETS}?labelSelector=name%3Dr%2Cowner%3Dhelm");
    let found = member.get_as(&path, TYPED).await.json();
    let labels = |item: &Value| item["metadata"]["labels"]["status"].clone();
    found["items"].as_array().expect("items, also when there are none").iter().map(labels).collect()
}

#[tokio::test]
async fn a_release_is_installed_upgraded_and_uninstalled() {
    let member = Member::start().await;
    // Helm checks connectivity, runs discovery, and checks that the release name is free.
    assert_eq!(member.get("/version").await.json()["minor"], "36");
    for path in ["/api", "/apis"] {
        let answer = member.get_as(path, DISCOVERY).await;
        assert_eq!(
            answer.header("content-type"),
            "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
        );
    }
    assert_eq!(releases(&member).await, Vec::<Value>::new());
    // It fetches the schema. The object must not exist, or must belong to the release.
    let index = member.get("/openapi/v3").await.json();
    let document =
        index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().expect("an address").to_owned();
    assert_eq!(member.get(&document).await.header("cache-control"), "public, immutable");
    assert_eq!(member.get(&format!("{DEPLOYMENTS}/web")).await.code, 404);

    let stored = typed(&member, Method::POST, SECRETS, &release("1", "pending-install")).await;
    assert_eq!(
        (stored.code, &stored.json()["type"]),
        (201, &json!("helm.sh/release.v1")),
        "{}",
        stored.text()
    );
    assert_eq!(apply(&member, &deployment("one")).await.code, 201);
    let first = format!("{SECRETS}/sh.helm.release.v1.r.v1");
    assert_eq!(typed(&member, Method::PUT, &first, &release("1", "deployed")).await.code, 200);
    // `--wait` watches each object with an informer for its kind and namespace.
    let mut frames = member.watch(&format!("{DEPLOYMENTS}?{STREAMING}")).await;
    assert_eq!([frames.event().await, frames.event().await], ["ADDED web", "BOOKMARK "]);

    let upgraded = apply(&member, &deployment("two")).await;
    assert_eq!((upgraded.code, &upgraded.json()["metadata"]["generation"]), (200, &json!(2)));
    assert_eq!(frames.event().await, "MODIFIED web");
    assert_eq!(typed(&member, Method::POST, SECRETS, &release("2", "deployed")).await.code, 201);
    assert_eq!(typed(&member, Method::PUT, &first, &release("1", "superseded")).await.code, 200);
    assert_eq!(releases(&member).await, ["superseded", "deployed"]);
    let mut strange = deployment("two");
    strange["spec"]["repliccas"] = json!(1);
    let refused = apply(&member, &strange).await.status();
    assert!(refused.contains(".spec.repliccas: field not declared in schema"), "{refused}");

    let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"});
    assert_eq!(member.delete(&format!("{DEPLOYMENTS}/web"), Some(options)).await.json()["status"], "Success");
    for version in ["v1", "v2"] {
        let path = format!("{SECRETS}/sh.helm.release.v1.r.{version}");
        let gone = typed(&member, Method::DELETE, &path, &delete_options()).await;
        assert_eq!(gone.json()["status"], "Success", "{}", gone.text());
    }
    assert_eq!(releases(&member).await, Vec::<Value>::new());
}
