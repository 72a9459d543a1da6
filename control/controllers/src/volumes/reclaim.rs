//! Plans a volume's phase and applies its reclaim policy.
//!
//! A provisioned volume's object is deleted only after its node has removed the directory.

pub(crate) mod controller;

use std::sync::Arc;

use isopod_reconcile::volumes::{claim_ref, volume_name};
use isopod_spec::core::persistent_volume::PROTECTION;
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};

use super::{PROVISIONED_BY, is_ours, is_protected, unprotect};

/// One step.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Replaces the status.
    PutStatus(Box<PersistentVolume>),
    /// Replaces the volume.
    Put(Box<PersistentVolume>),
    /// Has the node, if it still exists, remove the directory. Later actions run only after this succeeds.
    RemoveDirectory(Option<Arc<Node>>),
    /// Deletes the object.
    Delete,
    /// Records an Event on why the volume cannot be deleted or recycled.
    RecordEvent(&'static str, String),
}

/// The inputs to the plan for a volume.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The claim that it names.
    pub(crate) claim: Option<Arc<PersistentVolumeClaim>>,
    /// The node that has its directory.
    pub(crate) node: Option<Arc<Node>>,
}

/// A volume's binding state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    /// It has no claim.
    Free,
    /// It is bound to a claim, or is being bound.
    Taken,
    /// Its claim was deleted.
    Left,
}

/// Plans the actions for a volume.
pub(crate) fn plan(volume: &PersistentVolume, observed: &Observed) -> Vec<Action> {
    let (found, claim) = (use_of(volume, observed.claim.as_deref()), observed.claim.as_deref());
    if helpers::is_terminating(&volume.metadata) && found != Use::Taken {
        return remove(volume, observed);
    }
    match found {
        Use::Free => phase(volume, "Available", None),
        Use::Taken => {
            let is_done = claim.and_then(volume_name) == volume.metadata.name.as_deref();
            // Between the two writes of a binding, it is neither available nor bound.
            if is_done { phase(volume, "Bound", None) } else { Vec::new() }
        }
        Use::Left => after_claim(volume),
    }
}

fn use_of(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Use {
    let Some(reference) = claim_ref(volume) else { return Use::Free };
    let uid = reference.uid.as_deref().unwrap_or_default();
    if uid.is_empty() {
        return Use::Free;
    }
    let holds = claim.filter(|claim| helpers::uid(&claim.metadata) == uid);
    match holds.map(|claim| volume_name(claim)) {
        Some(None) => Use::Taken,
        Some(named) if named == volume.metadata.name.as_deref() => Use::Taken,
        Some(_) | None => Use::Left,
    }
}

fn after_claim(volume: &PersistentVolume) -> Vec<Action> {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let maker = helpers::annotation(&volume.metadata, PROVISIONED_BY);
    match policy {
        Some("Delete") if is_ours(volume) => vec![Action::Delete],
        // Its external provisioner deletes it.
        Some("Delete") if maker.is_some() => phase(volume, "Released", None),
        Some("Delete") => {
            let name = helpers::name(&volume.metadata);
            let why = format!(
                "error getting deleter volume plugin for volume \"{name}\": no deletable volume plugin matched"
            );
            fail(volume, "VolumeFailedDelete", why)
        }
        Some("Recycle") => {
            fail(volume, "VolumeFailedRecycle", "No recycler plugin found for the volume!".into())
        }
        _ => phase(volume, "Released", None),
    }
}

fn fail(volume: &PersistentVolume, reason: &'static str, why: String) -> Vec<Action> {
    let mut actions = phase(volume, "Failed", Some((reason, &why)));
    if !actions.is_empty() {
        actions.push(Action::RecordEvent(reason, why));
    }
    actions
}

/// A status write with this phase, if the phase differs.
fn phase(volume: &PersistentVolume, phase: &str, why: Option<(&str, &str)>) -> Vec<Action> {
    let stored = volume.status.clone().unwrap_or_default();
    let status = PersistentVolumeStatus {
        phase: Some(phase.to_owned()),
        reason: why.map(|(reason, _)| reason.to_owned()),
        message: why.map(|(_, message)| message.to_owned()),
        last_phase_transition_time: stored.last_phase_transition_time.clone(),
    };
    if status == stored {
        return Vec::new();
    }
    vec![Action::PutStatus(Box::new(PersistentVolume { status: Some(status), ..volume.clone() }))]
}

/// The actions for a terminating volume that is not bound.
fn remove(volume: &PersistentVolume, observed: &Observed) -> Vec<Action> {
    if !is_protected(&volume.metadata, PROTECTION) {
        return Vec::new();
    }
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let mut free = volume.clone();
    unprotect(&mut free.metadata, PROTECTION);
    let put = Action::Put(Box::new(free));
    match is_ours(volume) && policy == Some("Delete") {
        true => vec![Action::RemoveDirectory(observed.node.clone()), put],
        false => vec![put],
    }
}
