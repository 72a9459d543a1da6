//! The stored form of objects: decoding it, and splicing responses from it without parsing.
//!
//! A stored value is the object's JSON without `kind`, `apiVersion` and `metadata.resourceVersion`, and starts with
//! exactly `{"metadata":{`. A response is that value with the missing fields inserted.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::Write as _;

use isopod_raft_store::{Entry, Revision};
use isopod_spec::registry;
use isopod_spec::resource::{self, Part, Resource, STORED_PREFIX};
use isopod_spec::status::Status;
use serde::Deserialize;

/// Appends the object's metadata as a `PartialObjectMetadata` of `api_version`.
pub fn write_partial(out: &mut Vec<u8>, api_version: &str, value: &[u8], revision: Option<Revision>) {
    put(out, format_args!(r#"{{"kind":"PartialObjectMetadata","apiVersion":"{api_version}","#));
    let end = STORED_PREFIX.len() - 1 + resource::metadata(value).len();
    write_rest(out, &value[..end], revision);
    out.push(b'}');
}

/// Like [`write_partial`], with only the name, namespace and UID.
pub fn write_names(out: &mut Vec<u8>, api_version: &str, value: &[u8], revision: Option<Revision>) {
    let MetadataView { name, namespace, uid, .. } = MetadataView::of(value);
    let names = serde_json::json!({ "metadata": { "name": name, "namespace": namespace, "uid": uid } });
    write_partial(out, api_version, names.to_string().as_bytes(), revision);
}

fn write_rest(out: &mut Vec<u8>, value: &[u8], revision: Option<Revision>) {
    let rest = value.strip_prefix(STORED_PREFIX).expect("stored values begin with their metadata");
    out.extend_from_slice(&STORED_PREFIX[1..]);
    if let Some(Revision(revision)) = revision {
        put(out, format_args!(r#""resourceVersion":"{revision}","#));
    }
    out.extend_from_slice(rest);
}

fn put(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a Vec takes every write");
}

/// The index terms of a stored value: each label of an object, and the node of a pod.
pub fn terms(key: &[u8], value: &[u8], say: &mut dyn FnMut(u64)) {
    if value.starts_with(STORED_PREFIX) {
        resource::visit_labels(value, |name, value| say(label_term(name, value)));
        if key.starts_with(b"/registry/core/pods/")
            && let Some(node) = resource::text_at(value, NODE_NAME).filter(|node| !node.is_empty())
        {
            say(node_term(&node));
        }
    }
}

/// The field of a pod that is indexed.
pub const NODE_NAME: &str = "spec.nodeName";

/// The term of the pods that are bound to `node`.
pub fn node_term(node: &str) -> u64 {
    // No label has an empty name.
    label_term("", node)
}

/// The term of the objects that have this label.
pub fn label_term(name: &str, value: &str) -> u64 {
    // Deterministic, as an index requires.
    BuildHasherDefault::<DefaultHasher>::default().hash_one((name, value))
}

/// The metadata fields that generic code needs, read without decoding the rest of the object.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MetadataView {
    /// The object's name.
    #[serde(default)]
    pub name: String,
    /// Its namespace; empty for cluster-scoped objects.
    #[serde(default)]
    pub namespace: String,
    /// Distinguishes it from another object of the same name.
    #[serde(default)]
    pub uid: String,
    /// Counts changes to the desired state, in kinds that have one.
    #[serde(default)]
    pub generation: i64,
    /// Set while the object is being deleted.
    #[serde(default)]
    pub deletion_timestamp: Option<String>,
}

impl MetadataView {
    /// Reads a stored value's metadata.
    pub fn of(value: &[u8]) -> MetadataView {
        serde_json::from_slice(&resource::plain_metadata(value))
            .expect("stored metadata is JSON that we wrote")
    }
}

/// The error for stored bytes that are not a valid object of their kind.
pub fn corrupt(error: &serde_json::Error) -> Status {
    Status::internal(format!("failed to decode a stored object: {error}"))
}

/// A stored object in its upstream type, with its resourceVersion.
///
/// # Errors
/// The entry is damaged, or was written by a newer version: never a client's fault.
pub fn try_decode<T: Resource>(entry: &Entry) -> Result<T, Status> {
    try_decode_part(entry, Part::WHOLE)
}

/// Like [`try_decode`], for the fields in `part` only.
pub fn try_decode_part<T: Resource>(entry: &Entry, part: Part) -> Result<T, Status> {
    // Goes through the kind, so that the binary contains each type's decoder only once.
    let object = registry::kind_of::<T>().decode_part(&entry.value, entry.modified.0, part);
    Ok(object.map_err(|error| corrupt(&error))?.take().expect("a kind reads objects of its type"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &[u8] = br#"{"metadata":{"name":"a","annotations":{"x":"}\"{"},"labels":{"l":"1"},"uid":"u"},"spec":{"b":1}}"#;

    #[test]
    fn metadata_is_shown_alone() {
        let mut out = Vec::new();
        write_partial(&mut out, "meta.k8s.io/v1", VALUE, Some(Revision(7)));
        assert_eq!(
            String::from_utf8(out).expect("UTF-8"),
            r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":{"resourceVersion":"7","name":"a","annotations":{"x":"}\"{"},"labels":{"l":"1"},"uid":"u"}}"#
        );
    }

    #[test]
    fn metadata_is_read_alone() {
        let view = MetadataView::of(VALUE);
        assert_eq!(view.name, "a");
        assert_eq!(view.deletion_timestamp, None);
    }
}
