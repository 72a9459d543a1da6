//! Watches the pods that are bound to this node. `managedFields` is skipped while decoding: it is large, and the
//! agent does not use it.

use std::borrow::{Borrow, Cow};

use isopod_node_client::cache::Cache;
use isopod_node_client::watches::{Watch, watch};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher;
use kube::{Api, Resource};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// An endless stream: a list of all pods, then each change.
pub(super) type Changes = Watch<BoundPod>;

/// Watches the pods of the node `node_name`.
pub(super) fn changes(client: &kube::Client, cache: &Cache, node_name: &str) -> Changes {
    let config = watcher::Config::default().fields(&format!("spec.nodeName={node_name}"));
    cache.or_restored_pods(|| cache.record(watch(Api::all(client.clone()), config.clone())))
}

/// A pod without `managedFields`. Boxed, since it takes kilobytes and is moved through several streams.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Fields")]
pub(super) struct BoundPod(pub Box<Pod>);

#[derive(Deserialize)]
struct Fields {
    metadata: Metadata,
    spec: Option<PodSpec>,
    status: Option<PodStatus>,
}

#[derive(Deserialize)]
struct Metadata {
    #[serde(default, rename = "managedFields")]
    _unread: IgnoredAny,
    #[serde(flatten)]
    rest: ObjectMeta,
}

impl From<Fields> for BoundPod {
    fn from(Fields { metadata, spec, status }: Fields) -> Self {
        Self(Box::new(Pod { metadata: metadata.rest, spec, status }))
    }
}

impl Borrow<Pod> for BoundPod {
    fn borrow(&self) -> &Pod {
        &self.0
    }
}

impl Resource for BoundPod {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind(of: &()) -> Cow<'_, str> {
        Pod::kind(of)
    }

    fn group(of: &()) -> Cow<'_, str> {
        Pod::group(of)
    }

    fn version(of: &()) -> Cow<'_, str> {
        Pod::version(of)
    }

    fn plural(of: &()) -> Cow<'_, str> {
        Pod::plural(of)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.0.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.0.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_is_read_but_who_owns_what() {
        let json = r#"{"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Running"},
            "metadata": {"name": "p", "managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}], "generation": 2,
                "labels": {"a": "\"b"}, "creationTimestamp": null, "deletionTimestamp": "2026-01-01T00:00:00Z", "newer": 1,
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u", "controller": true}]}}"#;
        let mut whole: Pod = serde_json::from_str(json).unwrap();
        assert!(whole.metadata.managed_fields.take().is_some());
        assert_eq!(*serde_json::from_str::<BoundPod>(json).unwrap().0, whole);
    }
}
