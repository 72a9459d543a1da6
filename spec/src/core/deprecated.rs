//! Warnings about deprecated annotations, node labels and volume types, with Kubernetes' texts.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;

use crate::field_error::Path;

const SECCOMP: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;

/// Deprecated annotations, by prefix.
const ANNOTATIONS: [(&str, &str); 5] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("seccomp.security.alpha.kubernetes.io/pod", SECCOMP),
    ("container.seccomp.security.alpha.kubernetes.io/", SECCOMP),
    (
        "container.apparmor.security.beta.kubernetes.io/",
        r#"deprecated since v1.30; use the "appArmorProfile" field instead"#,
    ),
    (
        "volume.beta.kubernetes.io/storage-class",
        r#"deprecated since v1.8; use "storageClassName" attribute instead"#,
    ),
];

/// The label, the version that deprecated it, and its replacement.
const NODE_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    ("beta.kubernetes.io/instance-type", "v1.17", "node.kubernetes.io/instance-type"),
    ("failure-domain.beta.kubernetes.io/region", "v1.17", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "v1.17", "topology.kubernetes.io/zone"),
];

const VOLUME_TYPES: [(&str, &str); 9] = [
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// `path` is that of the metadata.
pub(super) fn annotations(metadata: &ObjectMeta, path: &Path<'_>) -> Vec<String> {
    let path = path.child("annotations");
    let warning = |name: &String| {
        let (_, text) = ANNOTATIONS.iter().find(|(prefix, _)| name.starts_with(prefix))?;
        Some(format!("{}: {text}", path.key(name)))
    };
    metadata.annotations.iter().flat_map(|all| all.keys()).filter_map(warning).collect()
}

/// `path` is that of the node selector.
pub(super) fn node_label(label: &str, path: &Path<'_>) -> Option<String> {
    let (_, version, new) = NODE_LABELS.iter().find(|(old, ..)| *old == label)?;
    Some(format!("{}: deprecated since {version}; use \"{new}\" instead", path.key(label)))
}

/// `volume` is a pod's volume or a PersistentVolume's spec, at `path`.
pub(super) fn volume_type(volume: &impl Serialize, path: &Path<'_>) -> Option<String> {
    let fields = serde_json::to_value(volume).ok()?;
    let (name, text) = VOLUME_TYPES.iter().find(|(name, _)| fields.get(name).is_some())?;
    Some(format!("{}: {text}", path.child(name)))
}
