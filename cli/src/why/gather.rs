//! Reads the objects that an explanation needs.

use k8s_openapi::api::core::v1::{Event, Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use serde_json::Value;

use crate::client::{get, list};
use crate::kinds::{Kind, escape};
use crate::target;

/// Owners are followed upward this far: pod, replica set, deployment, and one for custom owners.
const OWNERS_MAX: usize = 4;

/// What is known about an object.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The object to explain.
    pub(super) object: Value,
    /// Its owners, nearest first.
    pub(super) owners: Vec<Value>,
    /// The pods that it selects (for a pod, the pod itself).
    pub(super) pods: Vec<Value>,
    /// Events about the object and its pods, oldest first.
    pub(super) events: Vec<Value>,
    /// All nodes, if it is one or has pods on any.
    pub(super) nodes: Vec<Value>,
    /// Endpoint slices, when it is a Service.
    pub(super) slices: Vec<Value>,
}

pub(super) async fn facts(
    client: &Client,
    namespace: &str,
    kind: &Kind,
    name: &str,
) -> anyhow::Result<Facts> {
    let object = get(client, &kind.object(namespace, name)).await?;
    let owners = owners(client, namespace, &object).await?;
    let pods = pods(client, namespace, &object).await?;
    let events = events(client, namespace, &object, &pods).await?;
    let nodes = nodes(client, &object, &pods).await?;
    let slices = match kind_of(&object) {
        "Service" => slices(client, namespace, name).await?,
        _ => Vec::new(),
    };
    Ok(Facts { object, owners, pods, events, nodes, slices })
}

pub(super) fn kind_of(object: &Value) -> &str {
    object["kind"].as_str().unwrap_or_default()
}

pub(super) fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

async fn owners(client: &Client, namespace: &str, object: &Value) -> anyhow::Result<Vec<Value>> {
    let mut chain: Vec<Value> = Vec::new();
    while chain.len() < OWNERS_MAX {
        let below = chain.last().unwrap_or(object);
        let references = items(&below["metadata"]["ownerReferences"]);
        let Some(reference) = references.iter().find(|r| r["controller"] == true).or(references.first())
        else {
            break;
        };
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        let Ok(kind) = Kind::named(client, text("apiVersion"), text("kind")).await else { break };
        let path = kind.object(namespace, text("name"));
        match get(client, &path).await {
            Ok(owner) if owner["metadata"]["uid"] == reference["uid"] => chain.push(owner),
            _ => break,
        }
    }
    Ok(chain)
}

/// The pods that the object's selector matches.
async fn pods(client: &Client, namespace: &str, object: &Value) -> anyhow::Result<Vec<Value>> {
    if kind_of(object) == "Pod" {
        return Ok(vec![object.clone()]);
    }
    let Some(selector) = target::pod_selector(object) else { return Ok(Vec::new()) };
    let path = Kind::of::<Pod>().collection(Some(namespace));
    list(client, &format!("{path}?labelSelector={}", escape(&selector))).await
}

async fn events(
    client: &Client,
    namespace: &str,
    object: &Value,
    pods: &[Value],
) -> anyhow::Result<Vec<Value>> {
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
    let path = Kind::of::<Event>().collection(Some(namespace));
    let mut events = list(client, &path).await?;
    let uids: Vec<&Value> = std::iter::once(object).chain(pods).map(|o| &o["metadata"]["uid"]).collect();
    events.retain(|event| uids.contains(&&event["involvedObject"]["uid"]));
    let time = |event: &Value| {
        event["lastTimestamp"].as_str().or(event["eventTime"].as_str()).unwrap_or_default().to_owned()
    };
    events.sort_by_key(time);
    Ok(events)
}

async fn nodes(client: &Client, object: &Value, pods: &[Value]) -> anyhow::Result<Vec<Value>> {
    if kind_of(object) != "Node" && !pods.iter().any(|pod| pod["spec"]["nodeName"].is_string()) {
        return Ok(Vec::new());
    }
    list(client, &Kind::of::<Node>().collection(None)).await
}

async fn slices(client: &Client, namespace: &str, service: &str) -> anyhow::Result<Vec<Value>> {
    let path = Kind::of::<EndpointSlice>().collection(Some(namespace));
    list(
        client,
        &format!("{path}?labelSelector={}", escape(&format!("kubernetes.io/service-name={service}"))),
    )
    .await
}
