//! Provisions a volume for a claim that no existing volume matches.

use isopod_reconcile::events::Level;
use isopod_reconcile::volumes::{DIRECTORY, NO_PROVISIONER, PROVISIONER, SELECTED_NODE, class_of, spec_of};
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{
    LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{Action, Observed, normal_event, reference};
use crate::volumes::{DELAYED, HOSTNAME, MADE_FOR, PROVISIONED_BY, annotate};

/// Claim annotations that name its provisioner.
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.beta.kubernetes.io/storage-provisioner", "volume.kubernetes.io/storage-provisioner"];

pub(super) fn plan(claim: &PersistentVolumeClaim, observed: &Observed) -> Vec<Action> {
    let class = match (class_of(claim), &observed.class) {
        ("", _) => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            return vec![normal_event("FailedBinding", message.to_owned())];
        }
        (name, None) => return vec![failed(format!("storageclass.storage.k8s.io \"{name}\" not found"))],
        (_, Some(class)) => class,
    };
    match class.provisioner.as_str() {
        PROVISIONER => ours(claim, class, observed),
        // Another claim took the selected node's matching volume first.
        NO_PROVISIONER if helpers::annotation(&claim.metadata, SELECTED_NODE).is_some() => reschedule(claim),
        NO_PROVISIONER => {
            vec![normal_event("FailedBinding", "no persistent volumes available for this claim".to_owned())]
        }
        other => foreign(claim, other),
    }
}

/// Makes the scheduler choose another node.
fn reschedule(claim: &PersistentVolumeClaim) -> Vec<Action> {
    let mut claim = claim.clone();
    claim.metadata.annotations.iter_mut().for_each(|own| drop(own.remove(SELECTED_NODE)));
    vec![Action::PutClaim(Box::new(claim))]
}

fn failed(message: String) -> Action {
    Action::RecordEvent(Level::Warning, "ProvisioningFailed", message)
}

/// Annotates the claim so that an external provisioner picks it up.
fn foreign(claim: &PersistentVolumeClaim, provisioner: &str) -> Vec<Action> {
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
    );
    let mut actions = vec![normal_event("ExternalProvisioning", message)];
    let is_marked = |key: &&str| helpers::annotation(&claim.metadata, key) == Some(provisioner);
    if !PROVISIONER_ANNOTATIONS.iter().all(is_marked) {
        let mut claim = claim.clone();
        annotate(&mut claim.metadata, &PROVISIONER_ANNOTATIONS.map(|key| (key, provisioner)));
        actions.push(Action::PutClaim(Box::new(claim)));
    }
    actions
}

fn ours(claim: &PersistentVolumeClaim, class: &StorageClass, observed: &Observed) -> Vec<Action> {
    let name = helpers::name(&class.metadata);
    let refuse =
        |why: &str| vec![failed(format!("failed to provision volume with StorageClass \"{name}\": {why}"))];
    if let Some(why) = unfit(claim, class) {
        return refuse(why);
    }
    // The node may be gone.
    let Some(node) = &observed.node else { return reschedule(claim) };
    let Some(directory) = helpers::annotation(&node.metadata, DIRECTORY) else {
        return refuse(&format!("node {} does not provision volumes", helpers::name(&node.metadata)));
    };
    let volume = volume(claim, class, node, directory);
    let made = format!("Successfully provisioned volume {}", helpers::name(&volume.metadata));
    vec![
        normal_event(
            "Provisioning",
            format!(
                "provisioner \"{PROVISIONER}\" is provisioning volume for claim \"{}/{}\"",
                helpers::namespace(&claim.metadata),
                helpers::name(&claim.metadata)
            ),
        ),
        Action::CreateVolume(Box::new(volume)),
        normal_event("ProvisioningSucceeded", made),
    ]
}

/// Why a directory on a node cannot satisfy the claim or class.
fn unfit(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let wanted = spec_of(claim);
    if class.volume_binding_mode.as_deref() != Some(DELAYED) {
        Some(
            "volumeBindingMode must be WaitForFirstConsumer: a volume is a directory on the node of its first pod",
        )
    } else if wanted.volume_mode.as_deref() == Some("Block") {
        Some("volumeMode Block is not supported: a volume is a directory")
    } else if wanted.access_modes.iter().flatten().any(|mode| mode == "ReadWriteMany") {
        Some("accessMode ReadWriteMany is not supported: a volume is a directory on one node")
    } else if wanted.selector.is_some() {
        Some("claim.Spec.Selector is not supported for dynamic provisioning")
    } else if wanted.data_source.is_some() || wanted.data_source_ref.is_some() {
        Some("data sources are not supported")
    } else {
        None
    }
}

fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    directory: &str,
) -> PersistentVolume {
    let name = format!("pvc-{}", helpers::uid(&claim.metadata));
    let labels = node.metadata.labels.as_ref();
    let host = labels.and_then(|labels| labels.get(HOSTNAME)).map(String::as_str);
    let host = host.unwrap_or_else(|| helpers::name(&node.metadata)).to_owned();
    let requirement = NodeSelectorRequirement {
        key: HOSTNAME.to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![host]),
    };
    let term = NodeSelectorTerm { match_expressions: Some(vec![requirement]), match_fields: None };
    let wanted = spec_of(claim);
    let mut metadata = ObjectMeta { name: Some(name.clone()), ..ObjectMeta::default() };
    annotate(
        &mut metadata,
        &[(PROVISIONED_BY, PROVISIONER), (MADE_FOR, isopod_spec::node::volumes_id(node))],
    );
    PersistentVolume {
        metadata,
        spec: Some(PersistentVolumeSpec {
            access_modes: wanted.access_modes.clone(),
            capacity: wanted.resources.as_ref().and_then(|resources| resources.requests.clone()),
            claim_ref: Some(reference(claim)),
            local: Some(LocalVolumeSource {
                path: format!("{}/{name}", directory.trim_end_matches('/')),
                fs_type: None,
            }),
            node_affinity: Some(VolumeNodeAffinity {
                required: Some(NodeSelector { node_selector_terms: vec![term] }),
            }),
            mount_options: class.mount_options.clone(),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: Some("Filesystem".to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    }
}
