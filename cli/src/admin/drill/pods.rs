//! Waits for the application's pods and the nodes to recover.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Client;
use serde_json::{Value, json};

use super::application::{Application, DEFAULT_NAMESPACE};
use super::{POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::manifest::Manifest;
use crate::{client, target, why};

fn path(workload: &Manifest) -> String {
    let (namespace, kind) = (workload.namespace(DEFAULT_NAMESPACE), workload.kind.to_lowercase());
    format!("/apis/apps/v1/namespaces/{namespace}/{kind}s/{}", workload.name)
}

/// Waits until every workload has all its pods up to date and ready.
pub(super) async fn rolled_out(client: &Client, application: &Application) -> anyhow::Result<()> {
    for workload in application.workloads() {
        let name = format!("{}/{}", workload.kind.to_lowercase(), workload.name);
        let waited = until(&format!("{name} was not ready"), async || {
            let object = client::get(client, &path(workload)).await?;
            let count = |field: &str| object["status"][field].as_u64().unwrap_or(0);
            let is_current = object["metadata"]["generation"] == count("observedGeneration");
            let counts = ["replicas", "updatedReplicas", "readyReplicas"].map(count);
            Ok(is_current && counts.iter().all(|count| object["spec"]["replicas"] == *count))
        })
        .await;
        if let Err(error) = waited {
            // The cluster stops on this error, so the user cannot run `isopod why` afterwards.
            let why = Box::pin(why::sentences(client, workload.namespace(DEFAULT_NAMESPACE), &name)).await;
            bail!("{error}. {}", why.unwrap_or_default().join(" "));
        }
    }
    Ok(())
}

/// Waits until every Deployment has all its pods ready on nodes other than `node`. StatefulSets are skipped, because
/// their pods wait for the node to return.
pub(super) async fn ready_elsewhere(
    client: &Client,
    application: &Application,
    node: &str,
) -> anyhow::Result<()> {
    for workload in application.workloads().filter(|workload| workload.kind == "Deployment") {
        let what = format!("the pods of {} on {node} were not replaced", workload.name);
        until(&what, async || {
            let (wanted, places) = ready(client, workload).await?;
            Ok(places.iter().filter(|place| *place != node).count() as u64 >= wanted)
        })
        .await?;
    }
    Ok(())
}

/// Waits until every node has ready pods of the sample. Other applications may have fewer pods, or constraints.
pub(super) async fn spread(client: &Client, application: &Application, nodes: usize) -> anyhow::Result<()> {
    for workload in application.workloads().filter(|_| application.is_sample) {
        until("the pods were not spread over all nodes", async || {
            let (wanted, places) = ready(client, workload).await?;
            Ok(places.len() as u64 == wanted && places.iter().collect::<BTreeSet<_>>().len() == nodes)
        })
        .await?;
    }
    Ok(())
}

/// Waits until every workload has scaled to zero.
pub(super) async fn asleep(client: &Client, application: &Application) -> anyhow::Result<()> {
    for workload in application.workloads() {
        until(&format!("{} did not scale to zero", workload.name), async || {
            Ok(ready(client, workload).await? == (0, Vec::new()))
        })
        .await?;
    }
    Ok(())
}

/// Waits until `wanted` nodes are ready and untainted.
pub(super) async fn nodes_ready(client: &Client, wanted: usize) -> anyhow::Result<()> {
    until("the nodes were not all ready", async || {
        let nodes = client::select::<Node>(client, None, "").await?;
        let is_free = |node: &&Node| node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).is_none();
        let is_ready = |node: &Node| {
            let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            conditions.into_iter().any(|one| one.type_ == "Ready" && one.status == "True")
        };
        Ok(nodes.iter().filter(is_free).filter(|node| is_ready(node)).count() == wanted)
    })
    .await
}

/// As `kubectl rollout restart`, for every Deployment.
pub(super) async fn restart(client: &Client, application: &Application) -> anyhow::Result<()> {
    let annotations = json!({"kubectl.kubernetes.io/restartedAt": Timestamp::now().to_string()});
    let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
    for workload in application.workloads().filter(|workload| workload.kind == "Deployment") {
        let request = Request::patch(path(workload)).header(CONTENT_TYPE, "application/merge-patch+json");
        let patched = client::write(client, request, &patch).await;
        patched.with_context(|| format!("cannot restart {}", workload.name))?;
    }
    Ok(())
}

/// The workload's replica count, and the node of each of its pods that is ready and not terminating.
async fn ready(client: &Client, workload: &Manifest) -> anyhow::Result<(u64, Vec<String>)> {
    let object: Value = client::get(client, &path(workload)).await?;
    let selector = target::pod_selector(&object).unwrap_or_default();
    let pods: Vec<Pod> =
        client::select(client, Some(workload.namespace(DEFAULT_NAMESPACE)), &selector).await?;
    let is_ready = |pod: &Pod| {
        let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.into_iter().any(|one| one.type_ == "Ready" && one.status == "True")
    };
    let ready = pods.into_iter().filter(|pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none());
    Ok((
        object["spec"]["replicas"].as_u64().unwrap_or(1),
        ready.filter_map(|pod| pod.spec?.node_name).collect(),
    ))
}

pub(super) async fn until(
    what: &str,
    mut condition: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    // The client may be talking to the killed member, so errors are retried.
    while !condition().await.unwrap_or(false) {
        if Instant::now() > deadline {
            bail!("{what} within {} s", RECOVERY_TIMEOUT.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
