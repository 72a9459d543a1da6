//! Claim and volume helpers shared by the volume controllers and the scheduler.

pub mod matching;

use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, Volume,
};

/// The provisioner of the built-in StorageClass.
pub const PROVISIONER: &str = "isopod.dev/local-path";

/// The provisioner of a class whose volumes are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// Node annotation with the directory in which it creates volumes.
pub const DIRECTORY: &str = "isopod.dev/volumes-folder";

/// Claim annotation with the node chosen for its first pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// Annotation of a claim whose binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// The name of the claim behind a pod's volume.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", helpers::name(&pod.metadata), volume.name)),
        (None, None) => None,
    }
}

/// The names of all claims that a pod uses.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| claim_of(pod, volume))
}

/// A claim's spec.
pub fn spec_of(claim: &PersistentVolumeClaim) -> &PersistentVolumeClaimSpec {
    static NOTHING: PersistentVolumeClaimSpec = PersistentVolumeClaimSpec {
        access_modes: None,
        data_source: None,
        data_source_ref: None,
        resources: None,
        selector: None,
        storage_class_name: None,
        volume_attributes_class_name: None,
        volume_mode: None,
        volume_name: None,
    };
    claim.spec.as_ref().unwrap_or(&NOTHING)
}

/// The class of a claim; empty if it has none.
pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    spec_of(claim).storage_class_name.as_deref().unwrap_or_default()
}

/// The class of a volume; empty for one that has none.
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default()
}

/// The volume that a claim is bound to, or requests by name.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    spec_of(claim).volume_name.as_deref().filter(|name| !name.is_empty())
}

/// True when the claim's binding is complete.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && helpers::annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// The claim that a volume is reserved for.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Which claim a volume is reserved for, relative to a given claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// No claim.
    Nobody,
    /// This claim, by name only: the volume's creator could not know the UID.
    ByName,
    /// This claim.
    This,
    /// Another claim.
    Other,
}

/// Compares the volume's `claimRef` with the claim.
pub fn holder(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Holder {
    let Some(reference) = claim_ref(volume) else { return Holder::Nobody };
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let same_name = text(&reference.name) == helpers::name(&claim.metadata)
        && text(&reference.namespace) == helpers::namespace(&claim.metadata);
    match reference.uid.as_deref().unwrap_or_default() {
        _ if !same_name => Holder::Other,
        "" => Holder::ByName,
        uid if uid == helpers::uid(&claim.metadata) => Holder::This,
        _ => Holder::Other,
    }
}
