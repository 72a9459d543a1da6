//! The key-value stores, SQLite databases and blob stores that a pod's annotations name.
//!
//! Admission, the node authorizer and the node all read them here. They grant access to Secrets and data, so they cannot
//! change while the pod exists.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::annotations::{Annotations, BadAnnotation};
use crate::field_error::{FieldErrors, Path};
use crate::meta;

/// Key-value stores, as `carts, cache=secret:my-redis`.
pub const KEY_VALUE_STORES: &str = "isopod.dev/key-value-stores";
/// SQLite databases, as `default=/data/app.db`.
pub const SQLITE_DATABASES: &str = "isopod.dev/sqlite-databases";
/// Blob stores, as `photos=/data/photos, archive=secret:my-s3`.
pub const BLOB_STORES: &str = "isopod.dev/blob-stores";
/// The CronJob that owns a pod's Job. Set by the Job controller.
pub const CRON_JOB: &str = "isopod.dev/cron-job";

/// The key-value store that every pod has without naming it.
pub const DEFAULT_STORE: &str = "default";

const MAX_ENTRIES: usize = 32;
const MAX_NAME_BYTES: usize = 63;

/// The backend of a key-value store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyValueStore {
    /// The built-in store of this name in the pod's namespace.
    BuiltIn(String),
    /// The Redis or Valkey server that the Secret of this name describes.
    Secret(String),
}

/// The backend of a blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlobStore {
    /// A directory on a volume, by its path in the container.
    Directory(String),
    /// The S3 bucket that the Secret of this name describes.
    Secret(String),
}

/// The key-value stores of a pod, by the names that its components open. Always contains [`DEFAULT_STORE`].
pub fn key_value_stores(pod: &ObjectMeta) -> Result<BTreeMap<String, KeyValueStore>, BadAnnotation> {
    let mut stores = named_key_value_stores(pod.annotations.as_ref())?;
    if !matches!(stores.get(DEFAULT_STORE), Some(KeyValueStore::Secret(_))) {
        stores.insert(DEFAULT_STORE.to_owned(), KeyValueStore::BuiltIn(workload_store(pod)));
    }
    Ok(stores)
}

/// The name of the built-in store that is private to a pod's workload: `KIND.NAME` of its top controller, such as
/// `deployment.web`, or of the pod itself if it has none. It contains a dot, so no annotation can name it.
pub fn workload_store(pod: &ObjectMeta) -> String {
    let Some(owner) = meta::controller_of(pod) else {
        return format!("pod.{}", pod.name.as_deref().unwrap_or_default());
    };
    let parent = match owner.kind.as_str() {
        "ReplicaSet" => {
            let hash = pod.labels.as_ref().and_then(|labels| labels.get("pod-template-hash"));
            hash.and_then(|hash| Some(("deployment", owner.name.strip_suffix(hash)?.strip_suffix('-')?)))
        }
        "Job" => pod.annotations.as_ref().and_then(|all| Some(("cronjob", all.get(CRON_JOB)?.as_str()))),
        _ => None,
    };
    let (kind, name) = parent.unwrap_or((&owner.kind, &owner.name));
    format!("{kind}.{name}").to_lowercase()
}

fn named_key_value_stores(
    annotations: Option<&Annotations>,
) -> Result<BTreeMap<String, KeyValueStore>, BadAnnotation> {
    entries(annotations, KEY_VALUE_STORES, "NAME or NAME=secret:SECRET", |name, target| match target {
        None => Some(KeyValueStore::BuiltIn(name.to_owned())),
        Some(target) => secret(target).map(KeyValueStore::Secret),
    })
}

/// The paths of a pod's SQLite databases in its containers, by name.
pub fn sqlite_databases(
    annotations: Option<&Annotations>,
) -> Result<BTreeMap<String, String>, BadAnnotation> {
    entries(annotations, SQLITE_DATABASES, "NAME=/PATH, with no \".\" or \"..\" in the path", |_, target| {
        path(target?)
    })
}

/// The blob stores of a pod, by name.
pub fn blob_stores(annotations: Option<&Annotations>) -> Result<BTreeMap<String, BlobStore>, BadAnnotation> {
    let form = "NAME=secret:SECRET or NAME=/PATH, with no \".\" or \"..\" in the path";
    entries(annotations, BLOB_STORES, form, |_, target| {
        secret(target?).map(BlobStore::Secret).or_else(|| path(target?).map(BlobStore::Directory))
    })
}

/// The Secrets that a pod's stores are bound to. An invalid annotation names none.
pub fn secrets(annotations: Option<&Annotations>) -> impl Iterator<Item = String> + use<> {
    let key_value = named_key_value_stores(annotations).unwrap_or_default().into_values();
    let key_value = key_value.filter_map(|store| match store {
        KeyValueStore::Secret(name) => Some(name),
        KeyValueStore::BuiltIn(_) => None,
    });
    key_value.chain(blob_stores(annotations).unwrap_or_default().into_values().filter_map(
        |store| match store {
            BlobStore::Secret(name) => Some(name),
            BlobStore::Directory(_) => None,
        },
    ))
}

/// The errors in the store annotations of a pod or a template.
pub(super) fn faults(annotations: Option<&Annotations>) -> impl Iterator<Item = BadAnnotation> {
    let key_value = named_key_value_stores(annotations).err();
    [key_value, sqlite_databases(annotations).err(), blob_stores(annotations).err()].into_iter().flatten()
}

/// Refuses a change of the annotations in an existing pod, also through its status.
pub(super) fn validate_change(new: &ObjectMeta, old: &ObjectMeta, errors: &mut FieldErrors) {
    for annotation in [KEY_VALUE_STORES, SQLITE_DATABASES, BLOB_STORES, CRON_JOB] {
        let [new, old] = [new, old].map(|meta| meta.annotations.as_ref().and_then(|all| all.get(annotation)));
        if new != old {
            let detail =
                "may not change in an existing pod; change the pod template, or create the pod again";
            errors.forbidden(&Path::new("metadata").child("annotations").key(annotation), detail);
        }
    }
}

/// Parses `NAME[=TARGET], ...`. `parse` returns `None` for an entry that does not have the form `form`.
fn entries<T>(
    annotations: Option<&Annotations>,
    annotation: &'static str,
    form: &str,
    parse: impl Fn(&str, Option<&str>) -> Option<T>,
) -> Result<BTreeMap<String, T>, BadAnnotation> {
    let text = annotations.and_then(|all| all.get(annotation)).map_or("", String::as_str);
    let mut found = BTreeMap::new();
    for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let fault = |detail: &str| BadAnnotation { annotation, detail: format!("entry {entry:?} {detail}") };
        let (name, target) =
            entry.split_once('=').map_or((entry, None), |(name, target)| (name.trim(), Some(target.trim())));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(fault(&format!(
                "must have a name of 1 to {MAX_NAME_BYTES} letters, digits, '-' and '_'"
            )));
        }
        let value = parse(name, target).ok_or_else(|| fault(&format!("must have the form {form}")))?;
        if found.insert(name.to_owned(), value).is_some() {
            return Err(fault("repeats a name"));
        }
        if found.len() > MAX_ENTRIES {
            return Err(fault(&format!("exceeds the limit of {MAX_ENTRIES} entries")));
        }
    }
    Ok(found)
}

fn secret(target: &str) -> Option<String> {
    target
        .strip_prefix("secret:")
        .filter(|name| meta::dns_1123_subdomain_faults(name).is_empty())
        .map(Into::into)
}

fn path(target: &str) -> Option<String> {
    let target = target.strip_suffix('/').unwrap_or(target);
    let mut parts = target.strip_prefix('/')?.split('/');
    parts.all(|part| !matches!(part, "" | "." | "..") && !part.contains('\0')).then(|| target.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn meta(value: Value) -> ObjectMeta {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn the_default_store_belongs_to_the_top_controller() {
        let owned = |kind: &str, name: &str, mut rest: Value| {
            rest["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": kind, "name": name, "uid": "u", "controller": true}]);
            workload_store(&meta(rest))
        };
        let hashed = json!({"labels": {"pod-template-hash": "5d4"}});
        assert_eq!(owned("ReplicaSet", "web-5d4", hashed.clone()), "deployment.web");
        assert_eq!(owned("ReplicaSet", "web", hashed), "replicaset.web");
        assert_eq!(owned("StatefulSet", "db", json!({})), "statefulset.db");
        assert_eq!(owned("Job", "report-20261228", json!({})), "job.report-20261228");
        assert_eq!(
            owned("Job", "report-2999", json!({"annotations": {CRON_JOB: "report"}})),
            "cronjob.report"
        );
        assert_eq!(workload_store(&meta(json!({"name": "alone"}))), "pod.alone");
    }

    #[test]
    fn stores_are_built_in_unless_bound_to_a_secret() {
        let stores = |text: &str| {
            let stores =
                key_value_stores(&meta(json!({"name": "p", "annotations": {KEY_VALUE_STORES: text}})));
            format!("{:?}", stores.unwrap())
        };
        assert_eq!(
            stores("carts, default, cache = secret:my-redis,"),
            r#"{"cache": Secret("my-redis"), "carts": BuiltIn("carts"), "default": BuiltIn("pod.p")}"#
        );
        assert_eq!(stores("default=secret:r"), r#"{"default": Secret("r")}"#);
        let pod =
            meta(json!({"annotations": {KEY_VALUE_STORES: "a,b=secret:r", BLOB_STORES: "c=/d/,e=secret:s"}}));
        assert_eq!(secrets(pod.annotations.as_ref()).collect::<Vec<_>>(), ["r", "s"]);
    }

    #[test]
    fn invalid_entries_are_refused() {
        let many = (0..=MAX_ENTRIES).map(|index| format!("s{index},")).collect::<String>();
        for (annotation, text, expected) in [
            (KEY_VALUE_STORES, "deployment.other", "must have a name of 1 to 63"),
            (KEY_VALUE_STORES, "other/carts", "must have a name of 1 to 63"),
            (KEY_VALUE_STORES, "a=redis://host", "must have the form NAME or NAME=secret:SECRET"),
            (KEY_VALUE_STORES, "a=secret:other/name", "must have the form"),
            (KEY_VALUE_STORES, "a, a", "repeats a name"),
            (KEY_VALUE_STORES, &many, "exceeds the limit of 32"),
            (SQLITE_DATABASES, "default", "must have the form NAME=/PATH"),
            (SQLITE_DATABASES, "default=/data/../etc/x", "must have the form"),
            (BLOB_STORES, "photos=data", "must have the form"),
        ] {
            let annotations = Annotations::from([(annotation.to_owned(), text.to_owned())]);
            let fault = faults(Some(&annotations)).next().unwrap().to_string();
            assert!(fault.contains(annotation) && fault.contains(expected), "{text}: {fault}");
        }
    }

    #[test]
    fn an_existing_pod_cannot_gain_a_secret_even_through_its_status() {
        use k8s_openapi::api::core::v1::Pod;

        use crate::resource::{Resource as _, Target};

        let old: Pod = serde_json::from_value(json!({"spec": {"containers": []}})).unwrap();
        let new = Pod { metadata: meta(json!({"annotations": {BLOB_STORES: "a=secret:s"}})), ..old.clone() };
        for target in [Target::Main, Target::Status] {
            let mut errors = FieldErrors::new();
            new.validate_change(&old, target, &mut errors);
            assert!(errors.message().contains("may not change in an existing pod"), "{}", errors.message());
        }
    }
}
