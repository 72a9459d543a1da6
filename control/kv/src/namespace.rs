//! The parts of a Namespace object that the key-value store uses: its UID and its quota annotations.

use std::collections::BTreeMap;

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::key_value::{QUOTA_ANNOTATION, TOTAL_QUOTA_ANNOTATION};
use isopod_spec::quantity::Amount;
use isopod_spec::status::Status;
use isopod_spec::{registry, resource};
use k8s_openapi::api::core::v1::Namespace;
use serde::Deserialize;

const DEFAULT_QUOTA_BYTES: u64 = 64 << 20;
const DEFAULT_TOTAL_QUOTA_BYTES: u64 = 512 << 20;
/// The namespace whose annotation sets the total quota.
const SYSTEM: &str = "kube-system";

#[derive(Default, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) uid: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// The keys of all Namespace objects.
pub(crate) fn range() -> KeyRange {
    KeyRange::prefix(registry::kind_of::<Namespace>().prefix(None))
}

pub(crate) fn find(control: &Snapshot, name: &str) -> Result<Option<Metadata>, Status> {
    let entry = control.get(&registry::kind_of::<Namespace>().key("", name));
    let metadata = entry.map(|entry| serde_json::from_slice(&resource::plain_metadata(&entry.value)));
    metadata.transpose().map_err(|error| Status::internal(format!("cannot decode namespace {name}: {error}")))
}

/// A limit, and where to change it.
pub(crate) struct Quota {
    /// Zero if the annotation is invalid, so that data cannot grow until it is corrected.
    pub(crate) bytes: u64,
    namespace: String,
    annotation: &'static str,
    is_valid: bool,
}

impl Quota {
    pub(crate) fn of(name: &str, metadata: &Metadata) -> Quota {
        Quota::read(name, metadata, QUOTA_ANNOTATION, DEFAULT_QUOTA_BYTES)
    }

    pub(crate) fn total(control: &Snapshot) -> Result<Quota, Status> {
        let metadata = find(control, SYSTEM)?.unwrap_or_default();
        Ok(Quota::read(SYSTEM, &metadata, TOTAL_QUOTA_ANNOTATION, DEFAULT_TOTAL_QUOTA_BYTES))
    }

    fn read(namespace: &str, metadata: &Metadata, annotation: &'static str, default: u64) -> Quota {
        let parse = |text: &String| u64::try_from(Amount::parse(text).ok()?.value()).ok();
        let bytes = metadata.annotations.get(annotation).map_or(Some(default), parse);
        Quota {
            bytes: bytes.unwrap_or(0),
            namespace: namespace.to_owned(),
            annotation,
            is_valid: bytes.is_some(),
        }
    }

    /// The message for a write that this quota refused.
    pub(crate) fn exceeded(&self) -> String {
        let Quota { bytes, namespace, annotation, is_valid } = self;
        if !is_valid {
            return format!(
                "the annotation {annotation} of namespace {namespace} is not a quantity: set it to a size such as 256Mi"
            );
        }
        let scope = match *annotation {
            QUOTA_ANNOTATION => format!("namespace {namespace}"),
            _ => "the cluster".to_owned(),
        };
        format!(
            "the write would exceed the key-value quota of {scope}, {bytes} bytes: delete keys, or raise it with \
             `kubectl annotate --overwrite namespace {namespace} {annotation}=SIZE`"
        )
    }
}
