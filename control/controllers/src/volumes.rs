//! The persistent volume controllers.
//!
//! [`claims`] binds claims and provisions volumes, [`reclaim`] maintains volume phases and deletes released volumes,
//! and [`ephemeral`] creates the claims of ephemeral volumes. A provisioned volume is a directory on the node chosen
//! for the claim's first pod. The node creates it on mount and removes it on request.

pub(crate) mod claims;
pub(crate) mod ephemeral;
pub(crate) mod reclaim;
#[cfg(test)]
mod tests;

use isopod_reconcile::volumes::PROVISIONER;
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Annotation of objects that this controller bound.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Volume annotation with the name of its provisioner.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Volume annotation with the volumes ID of the Node that it was provisioned for. A node whose ID has changed since
/// does not recreate the directory.
const MADE_FOR: &str = "isopod.dev/node-uid";
/// The label that identifies a node.
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The binding mode that delays choosing a volume until the first pod's node is chosen.
const DELAYED: &str = "WaitForFirstConsumer";

/// True for a volume that our provisioner created.
fn is_ours(volume: &PersistentVolume) -> bool {
    helpers::annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
}

/// The node that holds one of our volumes.
fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let expressions =
        required.node_selector_terms.iter().flat_map(|term| term.match_expressions.iter().flatten());
    let mut hosts = expressions.filter(|own| own.key == HOSTNAME && own.operator == "In");
    hosts.find_map(|own| own.values.as_ref()?.first().map(String::as_str))
}

/// True when the object has this protection finalizer.
fn is_protected(meta: &ObjectMeta, finalizer: &str) -> bool {
    meta.finalizers.iter().flatten().any(|own| own == finalizer)
}

fn unprotect(meta: &mut ObjectMeta, finalizer: &str) {
    if let Some(finalizers) = &mut meta.finalizers {
        finalizers.retain(|own| own != finalizer);
    }
}

fn annotate(meta: &mut ObjectMeta, annotations: &[(&str, &str)]) {
    let own = meta.annotations.get_or_insert_default();
    own.extend(annotations.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
}
