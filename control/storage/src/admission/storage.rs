//! Sets the default StorageClass on a new claim, and checks whether a claim may be resized.
//!
//! Follows Kubernetes' `DefaultStorageClass` and `PersistentVolumeClaimResize` plugins.

use isopod_raft_store::Snapshot;
use isopod_spec::registry;
use isopod_spec::status::Status;
use isopod_spec::storage::storage_class::DEFAULT_CLASS;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;

use super::default_class;
use crate::stored::try_decode;

/// The legacy annotation with which older charts name a class.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// If the claim names no class, assigns the class from its annotation, or else the default class if there is one.
pub(super) fn give_class(snapshot: &Snapshot, claim: &mut PersistentVolumeClaim) -> Result<(), Status> {
    let spec = claim.spec.get_or_insert_default();
    if spec.storage_class_name.is_none() {
        spec.storage_class_name =
            claim.metadata.annotations.as_ref().and_then(|own| own.get(CLASS_ANNOTATION)).cloned();
    }
    if spec.storage_class_name.is_none() {
        spec.storage_class_name = default_class::newest::<StorageClass>(snapshot, DEFAULT_CLASS)?;
    }
    Ok(())
}

/// Retains the class when a manifest that names it only by annotation is written again.
pub(super) fn keep_class(claim: &mut PersistentVolumeClaim, old: &PersistentVolumeClaim) {
    let named = claim.metadata.annotations.as_ref().and_then(|own| own.get(CLASS_ANNOTATION));
    if let Some((spec, before)) = claim.spec.as_mut().zip(old.spec.as_ref())
        && spec.storage_class_name.is_none()
        && named == before.storage_class_name.as_ref()
    {
        spec.storage_class_name = named.cloned();
    }
}

/// The reason to reject an increase of the claim's size; `None` if there is no increase, or it is allowed.
pub(super) fn refuse_growth(
    snapshot: &Snapshot,
    claim: &PersistentVolumeClaim,
    old: &PersistentVolumeClaim,
) -> Result<Option<&'static str>, Status> {
    let requests = |claim: &PersistentVolumeClaim| {
        claim.spec.as_ref().and_then(|spec| spec.resources.clone()).and_then(|own| own.requests)
    };
    if requests(claim) == requests(old) {
        return Ok(None);
    }
    let is_bound = old.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    if !is_bound {
        return Ok(Some("Only bound persistent volume claims can be expanded"));
    }
    let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default();
    let entry = snapshot.get(&registry::kind_of::<StorageClass>().key("", class));
    let class = entry.map(try_decode::<StorageClass>).transpose()?;
    let may_grow = class.is_some_and(|class| class.allow_volume_expansion == Some(true));
    Ok((!may_grow).then_some(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
    ))
}
