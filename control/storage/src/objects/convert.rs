//! Converts custom objects between the versions of a CRD that has a conversion webhook.
//!
//! An object is stored in the version that was the storage version at its last write; see
//! [`crate::admission::definitions`]. Follows `k8s.io/apiextensions-apiserver/pkg/apiserver/conversion`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use isopod_raft_store::{Compare, Entry, Revision, Snapshot};
use isopod_spec::apiextensions::{only_version, stored_kind};
use isopod_spec::registry;
use isopod_spec::resource::{self, Kind};
use isopod_spec::status::Status;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, WebhookConversion,
};
use serde_json::Value;

use super::Objects;
use super::chain::to_json;
use super::managed_fields::with_managed_fields;
use crate::admission::definitions::storage_changes;
use crate::stored::{corrupt, try_decode};

/// The conversion webhook of one revision of a CRD.
#[derive(Debug)]
pub struct ConversionWebhook {
    /// The CRD's name.
    pub definition: String,
    /// When the CRD was last written.
    pub revision: Revision,
    /// Its `spec.conversion.webhook`.
    pub config: WebhookConversion,
}

/// The parts of a CRD that conversion needs.
pub(super) struct Conversion {
    webhook: ConversionWebhook,
    storage: Kind,
    versions: Vec<String>,
}

/// By CRD name.
#[derive(Default)]
pub(super) struct Conversions(Mutex<HashMap<String, Cached>>);

/// A revision of a CRD, and its conversion if it has a webhook.
type Cached = (Revision, Option<Arc<Conversion>>);

impl Conversion {
    fn read(name: &str, entry: &Entry) -> Option<Conversion> {
        let definition: CustomResourceDefinition = try_decode(entry).ok()?;
        only_version(&definition)?;
        let storage = stored_kind(&definition)?;
        let config = definition.spec.conversion?.webhook.unwrap_or_default();
        let webhook = ConversionWebhook { definition: name.to_owned(), revision: entry.modified, config };
        let versions = definition.spec.versions.into_iter().map(|version| version.name).collect();
        Some(Conversion { webhook, storage, versions })
    }

    /// The version in which an object is stored.
    fn version_of<'a>(&'a self, snapshot: &Snapshot, entry: &Entry) -> &'a str {
        let changes = snapshot.range(&storage_changes(&self.webhook.definition));
        let mut later = changes.filter(|(_, change)| change.modified > entry.modified);
        // Removing a version from the CRD declares that no object is left in it.
        let former = later
            .find_map(|(_, change)| self.versions.iter().find(|known| known.as_bytes() == &change.value[..]));
        former.unwrap_or(&self.storage.version)
    }

    /// Whether an object is still in a former storage version, so that even an update that changes nothing is written.
    pub(super) fn is_outdated(&self, snapshot: &Snapshot, entry: &Entry) -> bool {
        self.version_of(snapshot, entry) != self.storage.version
    }

    /// Holds while the storage version is the one that this conversion produces.
    pub(super) fn is_current(&self) -> Compare {
        Compare::Modified(definition_key(&self.webhook.definition).into(), self.webhook.revision)
    }
}

fn definition_key(name: &str) -> Vec<u8> {
    registry::kind_of::<CustomResourceDefinition>().key("", name)
}

impl Objects {
    /// Whether the kind's CRD has a conversion webhook, so that stored entries must pass [`Objects::convert_entries`].
    pub fn converts(&self, kind: &Kind) -> bool {
        kind.defined_by.is_some() && self.conversion(&self.store.snapshot(), kind).is_some()
    }

    /// Converts stored entries to the version of `kind`, with at most one call to its conversion webhook.
    pub async fn convert_entries(&self, kind: &Kind, entries: &mut [Entry]) -> Result<(), Status> {
        let snapshot = self.store.snapshot();
        let Some(conversion) = self.conversion(&snapshot, kind) else { return Ok(()) };
        let (mut positions, mut objects) = (Vec::new(), Vec::new());
        for (position, entry) in entries.iter().enumerate() {
            let version = conversion.version_of(&snapshot, entry);
            if version != kind.version {
                let mut object = parse(kind, version, &entry.value)?;
                object["metadata"]["resourceVersion"] = entry.modified.to_string().into();
                positions.push(position);
                objects.push(object);
            }
        }
        let converted = self.call_converter(&conversion, &objects, kind).await?;
        for (position, object) in positions.into_iter().zip(&converted) {
            entries[position].value = encode(kind, object, &entries[position].value)?;
        }
        Ok(())
    }

    /// [`Objects::convert_entries`] for one entry.
    pub async fn convert_entry(&self, kind: &Kind, entry: &Entry) -> Result<Entry, Status> {
        let mut entries = [entry.clone()];
        if kind.defined_by.is_some() {
            Box::pin(self.convert_entries(kind, &mut entries)).await?;
        }
        let [entry] = entries;
        Ok(entry)
    }

    /// Converts an object, as JSON, to another version or group of the same resource.
    pub async fn translate(&self, from: &Kind, to: &Kind, mut object: Value) -> Result<Value, Status> {
        if let Some(conversion) = self.conversion(&self.store.snapshot(), from) {
            return Ok(self.call_converter(&conversion, &[object], to).await?.pop().unwrap_or_default());
        }
        if from.defined_by.is_some() {
            object["apiVersion"] = to.api_version().into();
            return Ok(object);
        }
        to_json(to, from.decode_value(&object)?.as_ref())
    }

    pub(super) fn conversion(&self, snapshot: &Snapshot, kind: &Kind) -> Option<Arc<Conversion>> {
        let name = kind.defined_by.as_deref()?;
        let entry = snapshot.get(&definition_key(name))?;
        let lock = || self.conversions.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = lock().get(name).filter(|(revision, _)| *revision == entry.modified).cloned();
        if let Some((_, conversion)) = cached {
            return conversion;
        }
        let conversion = Conversion::read(name, entry).map(Arc::new);
        let mut known = lock();
        known.retain(|name, _| snapshot.get(&definition_key(name)).is_some());
        known.insert(name.to_owned(), (entry.modified, conversion.clone()));
        conversion
    }

    /// Converts the stored form of an object of `kind` to the storage version.
    pub(super) async fn convert_to_storage(
        &self,
        conversion: Option<&Conversion>,
        kind: &Kind,
        value: &Bytes,
    ) -> Result<Bytes, Status> {
        let Some(conversion) = conversion.filter(|conversion| conversion.storage.version != kind.version)
        else {
            return Ok(value.clone());
        };
        let objects = [parse(kind, &kind.version, value)?];
        let converted = Box::pin(self.call_converter(conversion, &objects, &conversion.storage)).await?;
        encode(&conversion.storage, &converted[0], value)
    }

    /// Returns as many objects as it is given.
    async fn call_converter(
        &self,
        conversion: &Conversion,
        objects: &[Value],
        to: &Kind,
    ) -> Result<Vec<Value>, Status> {
        let Some(first) = objects.first() else { return Ok(Vec::new()) };
        let from = first["apiVersion"].as_str().unwrap_or_default();
        let converted = match self.dynamic() {
            Some(dynamic) => dynamic.convert(&conversion.webhook, objects, to.api_version()).await,
            None => Err("this process does not call webhooks".to_owned()),
        };
        converted.and_then(|converted| checked(objects, converted, to)).map_err(|why| {
            let message = format!("conversion webhook for {from}, Kind={} failed: {why}", to.kind);
            Status { message, ..Status::internal(why) }
        })
    }
}

/// Checks a webhook's objects, and restores the metadata that it may not change: all but labels and annotations.
fn checked(sent: &[Value], mut converted: Vec<Value>, to: &Kind) -> Result<Vec<Value>, String> {
    if converted.len() != sent.len() {
        return Err(format!("returned {} objects, expected {}", converted.len(), sent.len()));
    }
    for (index, (sent, object)) in sent.iter().zip(&mut converted).enumerate() {
        let invalid = |why: String| format!("returned invalid converted object at index {index}: {why}");
        for (field, wanted) in [("apiVersion", to.api_version()), ("kind", to.kind.as_str())] {
            if object[field] != wanted {
                return Err(invalid(format!(
                    "invalid {field} (expected {wanted}, received {})",
                    object[field]
                )));
            }
        }
        let (mut metadata, returned) = (sent["metadata"].clone(), &object["metadata"]);
        if let Some(field) =
            ["name", "namespace", "uid"].into_iter().find(|field| returned[*field] != metadata[*field])
        {
            return Err(invalid(format!(
                "must have the same {field}: {} != {}",
                metadata[field], returned[field]
            )));
        }
        for field in ["labels", "annotations"] {
            if !returned[field].is_null() || !metadata[field].is_null() {
                metadata[field] = returned[field].clone();
            }
        }
        object["metadata"] = metadata;
    }
    Ok(converted)
}

fn parse(kind: &Kind, version: &str, value: &[u8]) -> Result<Value, Status> {
    let mut object: Value =
        serde_json::from_slice(&resource::split(value).plain).map_err(|error| corrupt(&error))?;
    object["apiVersion"] = format!("{}/{version}", kind.group).into();
    object["kind"] = kind.kind.as_str().into();
    Ok(object)
}

/// The stored form of a converted object, pruned by the schema of `kind`, with the managed fields of `original`.
fn encode(kind: &Kind, object: &Value, original: &[u8]) -> Result<Bytes, Status> {
    let invalid = |status| {
        Status::internal(format!("conversion webhook for {} returned an invalid object: {status}", kind.kind))
    };
    with_managed_fields(
        kind.decode_value(object).map_err(invalid)?.to_stored(),
        resource::split(original).managed,
    )
}
