//! Lists the ConfigMaps, Secrets and claims that a pod's volumes refer to.

use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::env::Reference;

/// The objects that the volume refers to.
pub fn references(volume: &Volume) -> Vec<Reference> {
    let mut found = Vec::new();
    found.extend(volume.config_map.iter().map(|map| Reference::ConfigMap(map.name.clone())));
    let secret = volume.secret.iter().flat_map(|secret| &secret.secret_name);
    found.extend(secret.map(|name| Reference::Secret(name.clone())));
    for source in volume.projected.iter().flat_map(|projected| &projected.sources).flatten() {
        found.extend(source.config_map.iter().map(|map| Reference::ConfigMap(map.name.clone())));
        found.extend(source.secret.iter().map(|secret| Reference::Secret(secret.name.clone())));
    }
    found
}

/// The claim behind a pod's volume.
pub struct ClaimRef {
    /// The namespace of the claim.
    pub namespace: String,
    /// The name of the claim.
    pub name: String,
    /// The pod must not write.
    pub read_only: bool,
    /// The uid of the pod that must own it.
    pub owner: Option<String>,
}

/// The claim that the volume names, or that is generated for an ephemeral volume.
pub fn wanted(pod: &Pod, volume: &Volume) -> Option<ClaimRef> {
    let meta = &pod.metadata;
    let namespace = meta.namespace.clone().unwrap_or_default();
    if let Some(claim) = &volume.persistent_volume_claim {
        let read_only = claim.read_only == Some(true);
        return Some(ClaimRef { namespace, name: claim.claim_name.clone(), read_only, owner: None });
    }
    volume.ephemeral.as_ref()?;
    let name = format!("{}-{}", meta.name.as_deref().unwrap_or_default(), volume.name);
    Some(ClaimRef { namespace, name, read_only: false, owner: meta.uid.clone() })
}

/// The names of all claims of a pod.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(wanted(pod, volume)?.name))
}
