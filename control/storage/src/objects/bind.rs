//! Binds pods to nodes, for the scheduler and the `binding` subresource.

use bytes::Bytes;
use futures::future::join_all;
use isopod_raft_store::{Compare, Op, Txn};
use isopod_spec::core::pod::binding;
use isopod_spec::registry;
use isopod_spec::resource::{self, Object as _, Target, Typed};
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use super::chain::{Attributes, Operation, Phases};
use super::managed_fields::with_managed_fields;
use super::{Change, Commit, Objects, Written, typed};
use crate::stored::try_decode;

/// The decision that a pod runs on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid; when given, another pod of the same name is not bound.
    pub uid: Option<String>,
    /// The node.
    pub node: String,
}

impl From<&Binding> for core::Binding {
    fn from(binding: &Binding) -> core::Binding {
        let metadata = ObjectMeta {
            namespace: Some(binding.namespace.clone()),
            name: Some(binding.name.clone()),
            uid: binding.uid.clone(),
            ..ObjectMeta::default()
        };
        let target = ObjectReference { name: Some(binding.node.clone()), ..ObjectReference::default() };
        core::Binding { metadata, target }
    }
}

fn attributes<'a>(namespace: &'a str, name: &'a str, commit: Commit) -> Attributes<'a> {
    let kind = registry::kind_of::<Pod>();
    Attributes { kind, subresource: "binding", operation: Operation::Create, namespace, name, commit }
}

impl Objects {
    /// Assigns a node to a pod. A pod that already has one, or is being deleted, is a Conflict.
    pub async fn bind(&self, binding: &Binding) -> Result<Pod, Status> {
        self.bind_object(&binding.namespace, &binding.into(), Commit::Write).await.map(typed)
    }

    /// Like [`Objects::bind`], for a recently read pod, which is not checked again unless it was modified since. `pod`
    /// may be partial.
    pub async fn bind_seen(&self, pod: &Pod, node: &str) -> Result<(), Status> {
        let meta = &pod.metadata;
        let binding = Binding {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone(),
            node: node.to_owned(),
        };
        let seen = meta.resource_version.as_deref().and_then(|version| version.parse().ok());
        let key = Bytes::from(registry::kind_of::<Pod>().key(&binding.namespace, &binding.name));
        let snapshot = self.store.snapshot();
        let phases = self.phases(&snapshot, &attributes(&binding.namespace, &binding.name, Commit::Write));
        let stored =
            snapshot.get(&key).filter(|entry| seen == Some(entry.modified.0) && phases == Phases::default());
        if let Some(stored) = stored {
            let mut bound = try_decode::<Pod>(stored)?;
            binding::bind(&mut bound, &(&binding).into(), Timestamp::now())?;
            let account = resource::split(&stored.value).managed;
            let value = with_managed_fields(Typed(bound).to_stored(), account)?;
            let compares = vec![Compare::Modified(key.clone(), stored.modified)];
            let txn = Txn { compares, ops: vec![Op::Put(key, value)] };
            if self.propose(txn).await?.failed.is_none() {
                return Ok(());
            }
        }
        self.bind(&binding).await.map(drop)
    }

    /// Like [`Objects::bind`], for a batch: the writes share Raft entries. Results are in input order.
    pub async fn bind_many(&self, bindings: &[Binding]) -> Vec<Result<Pod, Status>> {
        join_all(bindings.iter().map(|binding| self.bind(binding))).await
    }

    /// Binds the pod that `metadata.name` names in `namespace`.
    pub async fn bind_object(
        &self,
        namespace: &str,
        binding: &core::Binding,
        commit: Commit,
    ) -> Result<Written, Status> {
        let name = binding.metadata.name.as_deref().unwrap_or_default();
        let mutated = self.admit_other(attributes(namespace, name, commit), || json!(binding)).await?;
        let mutated = mutated.map(serde_json::from_value::<core::Binding>).transpose();
        let mutated = mutated
            .map_err(|error| Status::internal(format!("a mutation made the Binding invalid: {error}")))?;
        let binding = mutated.as_ref().unwrap_or(binding);
        let kind = registry::kind_of::<Pod>();
        let change = Change { kind, namespace, name, target: Target::Binding, commit };
        self.update_object(&change, |current| {
            let mut pod = current.object.get::<Pod>().expect("the key is a pod's").clone();
            binding::bind(&mut pod, binding, Timestamp::now())?;
            Ok(Box::new(Typed(pod)))
        })
        .await
    }
}
