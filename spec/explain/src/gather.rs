//! Reads the objects that an explanation needs.

use isopod_spec::selector::Selector;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize as _;
use serde_json::Value;

/// Maximum depth of the owner chain: pod, ReplicaSet, Deployment, and one more for custom owners.
const OWNERS_MAX: usize = 4;

/// An object and the related objects needed to explain it.
#[derive(Debug, Default)]
pub struct Facts {
    /// The object to explain.
    pub object: Value,
    /// Its owners, nearest first.
    pub owners: Vec<Value>,
    /// The pods that it selects (for a pod, the pod itself).
    pub pods: Vec<Value>,
    /// Events about the object and its pods, oldest first.
    pub events: Vec<Value>,
    /// All nodes, if the object is a Node or has scheduled pods.
    pub nodes: Vec<Value>,
    /// Endpoint slices, when it is a Service.
    pub slices: Vec<Value>,
    /// The NetworkPolicies of the pods' namespace.
    pub policies: Vec<Value>,
}

/// Read access to the API, with the permissions of the requesting user.
pub trait Source {
    /// Why a request failed.
    type Error;

    /// The items of the collection at an API path.
    fn list(&self, path: &str) -> impl Future<Output = Result<Vec<Value>, Self::Error>> + Send;

    /// The object that an owner reference names, if it can be read.
    fn owner(&self, namespace: &str, reference: &Value) -> impl Future<Output = Option<Value>> + Send;
}

/// Reads the facts about `object`. `namespace` is searched for events if the object has none.
pub async fn facts<S: Source>(source: &S, namespace: &str, object: Value) -> Result<Facts, S::Error> {
    let owners = owners(source, namespace, &object).await;
    let pods = pods(source, namespace, &object).await?;
    let events = events(source, namespace, &object, &pods).await?;
    let nodes = nodes(source, &object, &pods).await;
    let slices = match kind_of(&object) {
        "Service" => slices(source, namespace, name_of(&object)).await?,
        _ => Vec::new(),
    };
    let path = format!("/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies", escape(namespace));
    let policies = if pods.is_empty() { Vec::new() } else { source.list(&path).await.unwrap_or_default() };
    Ok(Facts { policies, object, owners, pods, events, nodes, slices })
}

/// The object's kind, or an empty string.
pub fn kind_of(object: &Value) -> &str {
    object["kind"].as_str().unwrap_or_default()
}

/// The object's name, or an empty string.
pub fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The elements of an array; none for any other value.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

async fn owners(source: &impl Source, namespace: &str, object: &Value) -> Vec<Value> {
    let mut chain: Vec<Value> = Vec::new();
    while chain.len() < OWNERS_MAX {
        let below = chain.last().unwrap_or(object);
        let references = items(&below["metadata"]["ownerReferences"]);
        let Some(reference) = references.iter().find(|r| r["controller"] == true).or(references.first())
        else {
            break;
        };
        let owner = source.owner(namespace, reference).await;
        match owner {
            Some(owner) if owner["metadata"]["uid"] == reference["uid"] => chain.push(owner),
            _ => break,
        }
    }
    chain
}

/// The pods that the object's selector matches.
async fn pods<S: Source>(source: &S, namespace: &str, object: &Value) -> Result<Vec<Value>, S::Error> {
    if kind_of(object) == "Pod" {
        return Ok(vec![object.clone()]);
    }
    let Some(selector) = pod_selector(object) else { return Ok(Vec::new()) };
    let path = format!("/api/v1/namespaces/{}/pods?labelSelector={}", escape(namespace), escape(&selector));
    source.list(&path).await
}

async fn events<S: Source>(
    source: &S,
    namespace: &str,
    object: &Value,
    pods: &[Value],
) -> Result<Vec<Value>, S::Error> {
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
    let path = format!("/api/v1/namespaces/{}/events", escape(namespace));
    let mut events = source.list(&path).await?;
    let uids: Vec<&Value> = std::iter::once(object).chain(pods).map(|o| &o["metadata"]["uid"]).collect();
    events.retain(|event| uids.contains(&&event["involvedObject"]["uid"]));
    let time = |event: &Value| {
        event["lastTimestamp"].as_str().or(event["eventTime"].as_str()).unwrap_or_default().to_owned()
    };
    events.sort_by_key(time);
    Ok(events)
}

/// Empty for a user who may not list nodes: the rest of the explanation is still useful.
async fn nodes(source: &impl Source, object: &Value, pods: &[Value]) -> Vec<Value> {
    if kind_of(object) != "Node" && !pods.iter().any(|pod| pod["spec"]["nodeName"].is_string()) {
        return Vec::new();
    }
    source.list("/api/v1/nodes").await.unwrap_or_default()
}

async fn slices<S: Source>(source: &S, namespace: &str, service: &str) -> Result<Vec<Value>, S::Error> {
    let path = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector={}",
        escape(namespace),
        escape(&format!("kubernetes.io/service-name={service}"))
    );
    source.list(&path).await
}

/// `spec.selector` of a workload or a Service as the text of a label selector; `None` if it is missing or empty.
pub fn pod_selector(owner: &Value) -> Option<String> {
    let written = &owner["spec"]["selector"];
    let selector = match Option::deserialize(written) {
        Ok(labels) => Selector::of_map(Some(&labels?)),
        Err(_) => Selector::of(Some(&serde_json::from_value(written.clone()).ok()?)),
    };
    (!selector.requirements().is_empty()).then(|| selector.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_of_services_and_of_workloads_are_read_whole() {
        let expression = json!({ "key": "tier", "operator": "In", "values": ["a", "b"] });
        for (selector, text) in [
            (json!({ "app": "web" }), Some("app=web")),
            (json!({ "matchLabels": { "app": "web" } }), Some("app=web")),
            (json!({ "matchExpressions": [expression] }), Some("tier in (a,b)")),
            (json!({}), None),
            (json!("app=web"), None),
            (Value::Null, None),
        ] {
            assert_eq!(pod_selector(&json!({ "spec": { "selector": selector } })).as_deref(), text);
        }
    }
}
