//! Tests of disruption budgets for pods owned by a custom resource.

use std::sync::Arc;

use isopod_spec::helpers;
use isopod_spec::resource::{Kind, Target};
use isopod_storage::objects::{Change, Commit};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use super::cluster::Cluster;

/// A custom kind with the desired number of pods in `spec.size`.
fn squads() -> Value {
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let version = json!({
        "name": "v1", "served": true, "storage": true, "subresources": {"scale": scale},
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
    });
    let names = json!({"plural": "squads", "kind": "Squad"});
    json!({
        "metadata": {"name": "squads.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]},
    })
}

/// Creates the CRD, and waits until it is served.
pub(super) async fn declare_squads(cluster: &Cluster) -> Arc<Kind> {
    cluster.create::<CustomResourceDefinition>(serde_json::from_value(squads()).unwrap()).await;
    let objects = cluster.objects();
    cluster
        .until("the kind is served", async || {
            let kinds = objects.kinds_at(&objects.store().snapshot());
            kinds.by_kind("example.com/v1", "Squad").cloned()
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_custom_resource_says_how_many_pods_there_should_be() {
    let cluster = Cluster::start(1).await;
    let (kind, objects) = (declare_squads(&cluster).await, cluster.objects());
    let squad = kind.decode_value(&json!({"metadata": {"name": "red"}, "spec": {"size": 3}})).unwrap();
    let squad = objects.create_object(&kind, "default", squad, Commit::Write).await.unwrap().object;
    let owner = helpers::controller_reference("example.com/v1", "Squad", squad.meta());
    let labels = json!({"squad": "red"});
    for name in ["one", "two"] {
        let owners = json!([owner]);
        let metadata =
            json!({"name": name, "namespace": "default", "labels": labels, "ownerReferences": owners});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "app", "image": "v1"}]}});
        cluster.create::<Pod>(serde_json::from_value(pod).unwrap()).await;
    }
    let budget = json!({
        "metadata": {"name": "red", "namespace": "default"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}},
    });
    cluster.create::<PodDisruptionBudget>(serde_json::from_value(budget).unwrap()).await;
    let counts = async |expected: i32, allowed: i32| {
        cluster
            .until("the budget counts with the pods that are wanted", async || {
                let status = cluster.get::<PodDisruptionBudget>("default", "red").await?.status?;
                let found = (status.expected_pods?, status.disruptions_allowed?);
                (found == (expected, allowed)).then_some(())
            })
            .await;
    };
    counts(3, 0).await;
    let target = Target::Scale;
    let change = Change { kind: &kind, namespace: "default", name: "red", target, commit: Commit::Write };
    let scaled = objects.update_object(&change, |current| {
        let mut object = current.object.boxed_clone();
        object.set_replicas(2);
        Ok(object)
    });
    scaled.await.unwrap();
    counts(2, 1).await;
    cluster.stop().await;
}
