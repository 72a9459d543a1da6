//! Tests of controllers while a CRD changes.

use isopod_spec::helpers;
use isopod_storage::objects::{Commit, Propagation};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::json;

use super::budgets::declare_squads;
use super::cluster::Cluster;
use super::{named, propagating};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_older_than_its_definition_is_orphaned() {
    let cluster = Cluster::start(1).await;
    let (kind, objects) = (declare_squads(&cluster).await, cluster.objects());
    let owner = objects.create(ConfigMap { metadata: named("owner"), ..ConfigMap::default() }).await.unwrap();
    let owners = [helpers::controller_reference("v1", "ConfigMap", &owner.metadata)];
    let squad = kind.decode_value(&json!({"metadata": {"name": "red", "ownerReferences": owners}})).unwrap();
    objects.create_object(&kind, "default", squad, Commit::Write).await.unwrap();
    cluster
        .until("the definition is changed", async || {
            let mut definition = cluster.get::<CustomResourceDefinition>("", "squads.example.com").await?;
            definition.spec.versions[0].subresources = None;
            objects.update(&definition).await.ok()
        })
        .await;
    objects.delete::<ConfigMap>("default", "owner", &propagating(Some(Propagation::Orphan))).await.unwrap();
    cluster
        .until("the owner is gone", async || {
            cluster.get::<ConfigMap>("default", "owner").await.is_none().then_some(())
        })
        .await;
    cluster.stop().await;
}
