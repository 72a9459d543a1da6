//! Decides which cached pods may be started, and which cached objects they still need.
//!
//! The control plane replaces a StatefulSet pod, or reuses its volumes, once the node reports that the pod has ended.
//! The cache lags behind the API, so the node first writes `released/UID`, and never restores a pod with that marker.

use std::borrow::Borrow;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures::StreamExt as _;
use isopod_node_pod::env::{self, Reference};
use isopod_node_pod::state::each_container;
use isopod_node_pod::volume_refs;
use isopod_spec::core::pod::{is_finished, stores};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::runtime::watcher::Event;

use super::log::{Batch, Log};
use super::watches::replay;
use super::{Cache, Inner};
use crate::watches::{Watch, Watched};

pub(super) const PODS: &str = "pods/";
const RELEASED: &str = "released/";

/// Whether running the pod again after its reported end could do harm. A surplus stateless replica does none.
pub fn is_exclusive(pod: &Pod) -> bool {
    let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
    controller.is_none_or(|owner| owner.kind != "ReplicaSet")
        || volume_refs::claim_names(pod).next().is_some()
}

impl Cache {
    /// [`Cache::or_restored`] for the agent's pods.
    pub fn or_restored_pods<K: Watched + Borrow<Pod>>(&self, open: impl Fn() -> Watch<K>) -> Watch<K> {
        let Some(inner) = self.0.clone() else { return open() };
        let shared = Arc::clone(&inner);
        let restored =
            replay(Arc::clone(&inner)).filter_map(move |event| restorable(Arc::clone(&shared), event));
        let live = open().inspect(move |event| {
            if !matches!(event, Event::Init) && inner.restored.swap(false, Relaxed) {
                tracing::info!("the API is back; reconciling the restored pods");
            }
        });
        self.with_fallback(open(), restored.chain(live).boxed())
    }

    /// Ensures that the pod is never restored. Call it before reporting the pod's end.
    pub async fn release(&self, uid: &str) {
        if let Some(inner) = &self.0 {
            inner.set(format!("{RELEASED}{uid}"), Some("true".to_owned()));
            inner.flush().await;
        }
    }

    /// Undoes an earlier run's [`Cache::release`] for a pod whose end never reached the API.
    pub fn reclaim(&self, uid: &str) {
        if let Some(inner) = &self.0 {
            inner.set(format!("{RELEASED}{uid}"), None);
        }
    }
}

pub(super) async fn restorable<K: kube::Resource + Borrow<Pod>>(
    inner: Arc<Inner>,
    event: Event<K>,
) -> Option<Event<K>> {
    inner.restored.store(true, Relaxed);
    let Event::InitApply(pod) = event else { return Some(event) };
    // A pod without an address has not been admitted yet.
    Borrow::<Pod>::borrow(&pod).status.as_ref()?.pod_ip.as_ref()?;
    let marker = format!("{RELEASED}{}", pod.uid()?);
    inner.keys(marker).await.is_empty().then_some(Event::InitApply(pod))
}

/// Removes the objects and markers that no cached pod refers to.
pub(super) fn sweep(log: &mut Log) -> io::Result<()> {
    if log.is_outdated() {
        return Ok(());
    }
    let mut unused: Batch =
        log.keys("/").chain(log.keys(RELEASED)).map(|key| (key.to_owned(), None)).collect();
    for key in log.keys(PODS) {
        if unused.is_empty() {
            break;
        }
        let pod: Pod = isopod_spec::decode::from_json(log.get(key)?.unwrap_or_default().as_bytes())?;
        for key in needed_by(&pod, log)? {
            unused.remove(&key);
        }
    }
    log.write(&unused)?;
    // Removal only appends; a Secret's bytes must leave the file too.
    if unused.keys().any(|key| key.contains("/secrets/")) { log.compact() } else { Ok(()) }
}

fn needed_by(pod: &Pod, log: &Log) -> io::Result<Vec<String>> {
    let mut keys = vec![format!("{RELEASED}{}", pod.uid().unwrap_or_default())];
    let Some(spec) = pod.spec.as_ref().filter(|_| !is_finished(pod)) else { return Ok(keys) };
    let namespace = format!("/api/v1/namespaces/{}", pod.namespace().unwrap_or_default());
    let references = each_container(spec)
        .flat_map(|(container, _)| env::references(container))
        .chain(spec.volumes.iter().flatten().flat_map(volume_refs::references))
        .chain(stores::secrets(pod.metadata.annotations.as_ref()).map(Reference::Secret))
        .chain(spec.image_pull_secrets.iter().flatten().map(|secret| Reference::Secret(secret.name.clone())));
    keys.extend(references.map(|reference| match reference {
        Reference::ConfigMap(name) => format!("{namespace}/configmaps/{name}"),
        Reference::Secret(name) => format!("{namespace}/secrets/{name}"),
    }));
    keys.extend(
        spec.runtime_class_name.iter().map(|name| format!("/apis/node.k8s.io/v1/runtimeclasses/{name}")),
    );
    for name in volume_refs::claim_names(pod) {
        let key = format!("{namespace}/persistentvolumeclaims/{name}");
        let Some(json) = log.get(&key)? else { continue };
        let claim: Option<PersistentVolumeClaim> = serde_json::from_str(&json)?;
        let volume = claim.and_then(|claim| claim.spec?.volume_name);
        keys.extend(volume.map(|name| format!("/api/v1/persistentvolumes/{name}")));
        keys.push(key);
    }
    Ok(keys)
}
