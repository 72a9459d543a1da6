//! Reads what a manifest refers to, and validates new manifests by the OCI image specification.

use serde_json::Value;

use crate::error::Error;
use crate::reference::Digest;

pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const INDEX_TYPES: [&str; 2] = [OCI_INDEX, "application/vnd.docker.distribution.manifest.list.v2+json"];
const IMAGE_TYPES: [&str; 2] =
    ["application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"];
/// Maximum number of layers in an image, and of entries in an index.
const DESCRIPTORS_MAX: usize = 4096;

/// A reference to content, with the size that the manifest states.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

/// All that a manifest refers to.
#[derive(Debug, Clone, Default)]
pub(crate) struct Parts {
    /// The layers and the config.
    pub(crate) blobs: Vec<Descriptor>,
    /// The entries of an index.
    pub(crate) children: Vec<Descriptor>,
    /// The manifest that this one is attached to, for example as its signature.
    pub(crate) subject: Option<Digest>,
}

impl Parts {
    /// Skips what is malformed: earlier releases stored any JSON.
    pub(crate) fn of(manifest: &Value) -> Parts {
        let descriptor = |part: &Value| {
            let digest = Digest::parse(part["digest"].as_str()?).ok()?;
            Some(Descriptor { digest, size: part["size"].as_u64().unwrap_or(0) })
        };
        let list = |field: &str| manifest[field].as_array().into_iter().flatten();
        Parts {
            blobs: list("layers").chain(manifest.get("config")).filter_map(descriptor).collect(),
            children: list("manifests").filter_map(descriptor).collect(),
            subject: descriptor(&manifest["subject"]).map(|subject| subject.digest),
        }
    }
}

/// Checks the form of a manifest, and returns its media type.
pub(crate) fn validate(manifest: &Value, content_type: Option<&str>) -> Result<&'static str, Error> {
    if !manifest.is_object() {
        return Err(Error::manifest_invalid("a manifest must be a JSON object"));
    }
    let media_type = media_type(manifest, content_type)?;
    if manifest["schemaVersion"] != 2 {
        return Err(Error::manifest_invalid("schemaVersion must be 2"));
    }
    let is_index = INDEX_TYPES.contains(&media_type);
    let (list, foreign): (_, &[&str]) =
        if is_index { ("manifests", &["config", "layers"]) } else { ("layers", &["manifests"]) };
    if let Some(field) = foreign.iter().find(|field| !manifest[**field].is_null()) {
        return Err(Error::manifest_invalid(format!("{media_type} has no field {field}")));
    }
    let entries = match &manifest[list] {
        Value::Array(entries) if entries.len() <= DESCRIPTORS_MAX => entries.as_slice(),
        // Go writes an empty list as null.
        Value::Null if manifest.get(list).is_some() => &[],
        _ => {
            let message = format!("{list} must be a list of at most {DESCRIPTORS_MAX} descriptors");
            return Err(Error::manifest_invalid(message));
        }
    };
    for (index, entry) in entries.iter().enumerate() {
        check_descriptor(entry, &format!("{list}[{index}]"))?;
    }
    if !is_index {
        check_descriptor(&manifest["config"], "config")?;
    }
    if !manifest["subject"].is_null() {
        check_descriptor(&manifest["subject"], "subject")?;
    }
    match &manifest["annotations"] {
        Value::Null => Ok(media_type),
        Value::Object(annotations) if annotations.values().all(Value::is_string) => Ok(media_type),
        _ => Err(Error::manifest_invalid("annotations must map strings to strings")),
    }
}

/// The type that the header and the `mediaType` field agree on. A header that names no manifest type is ignored.
fn media_type(manifest: &Value, content_type: Option<&str>) -> Result<&'static str, Error> {
    let known = |text: &str| IMAGE_TYPES.into_iter().chain(INDEX_TYPES).find(|known| *known == text);
    let header = content_type.and_then(|text| known(text.split(';').next().unwrap_or_default().trim()));
    let field = &manifest["mediaType"];
    match header {
        Some(header) if field.is_null() || *field == header => Ok(header),
        Some(header) => {
            Err(Error::manifest_invalid(format!("mediaType differs from the Content-Type {header}")))
        }
        None => field.as_str().and_then(known).ok_or_else(|| {
            let types = [IMAGE_TYPES, INDEX_TYPES].concat().join(", ");
            Error::manifest_invalid(format!("Content-Type must be one of {types}"))
        }),
    }
}

fn check_descriptor(descriptor: &Value, place: &str) -> Result<(), Error> {
    match descriptor["digest"].as_str() {
        Some(digest) if descriptor["mediaType"].is_string() && descriptor["size"].is_u64() => {
            Digest::parse(digest).map(drop)
        }
        _ => Err(Error::manifest_invalid(format!("{place} must have a mediaType, a digest and a size"))),
    }
}
