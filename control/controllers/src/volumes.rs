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

/// Annotation of what this controller bound.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Annotation of a volume: who made it.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Annotation of a volume: the uid of the Node that it was made for. One that has joined again since makes no directory for it.
const MADE_FOR: &str = "isopod.dev/node-uid";
/// The label by which nodes are told apart.
const HOSTNAME: &str = "kubernetes.io/hostname";
/// The binding mode of a class of which volumes are chosen together with the node of the first pod.
const DELAYED: &str = "WaitForFirstConsumer";

/// True for a volume that our provisioner made.
fn is_ours(volume: &PersistentVolume) -> bool {
    helpers::annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
}

/// The node that a volume of ours lies on.
fn home_of(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let expressions =
        required.node_selector_terms.iter().flat_map(|term| term.match_expressions.iter().flatten());
    let mut hosts = expressions.filter(|own| own.key == HOSTNAME && own.operator == "In");
    hosts.find_map(|own| own.values.as_ref()?.first().map(String::as_str))
}

/// True when nothing keeps the object any more but the protection that is ours to take away.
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
