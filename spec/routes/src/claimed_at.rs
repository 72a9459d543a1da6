//! Records when an object began to claim each of its hosts.
//!
//! The creation time cannot decide conflicts: an old object could be edited to name another namespace's host. So admission
//! keeps the store revision of each claim in an annotation that clients cannot set. A host without an entry was claimed
//! before this annotation existed, and is older than all that have one.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use crate::host;
use crate::object::{Document, Kind, items};

/// `HOST=REVISION`, separated by commas.
pub const ANNOTATION: &str = "isopod.dev/claimed-at";

/// Orders claims, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age {
    revision: u64,
    created: i64,
}

/// The ages of one object's claims.
pub(crate) struct Ages {
    /// By host key, sorted.
    revisions: Vec<(Box<str>, u64)>,
    created: i64,
}

impl Ages {
    pub(crate) fn of(metadata: &ObjectMeta) -> Ages {
        let revisions =
            recorded(metadata).into_iter().map(|(key, revision)| (key.into(), revision)).collect();
        Ages { revisions, created: metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second()) }
    }

    pub(crate) fn get(&self, key: &str) -> Age {
        let found = self.revisions.binary_search_by(|(known, _)| (**known).cmp(key));
        Age { revision: found.map_or(0, |index| self.revisions[index].1), created: self.created }
    }
}

fn recorded(metadata: &ObjectMeta) -> BTreeMap<&str, u64> {
    let entries = isopod_spec::helpers::annotation(metadata, ANNOTATION).unwrap_or_default().split(',');
    let entries = entries.filter_map(|entry| entry.rsplit_once('='));
    entries.filter_map(|(pattern, revision)| Some((host::key(pattern), revision.parse().ok()?))).collect()
}

/// The annotation's value for an object with this spec, which replaces `old` at `revision`.
pub fn stamp(kind: Kind, spec: &Value, old: Option<&Document>, revision: u64) -> Option<String> {
    let before = old.map(|old| hosts(kind, &old.spec)).unwrap_or_default();
    let recorded = old.map(|old| recorded(&old.metadata)).unwrap_or_default();
    let entry = |key: &str| {
        let revision = if before.contains(key) { *recorded.get(key)? } else { revision };
        Some(format!("{}={revision}", host::pattern(key)))
    };
    let entries: Vec<String> = hosts(kind, spec).into_iter().filter_map(entry).collect();
    (!entries.is_empty()).then(|| entries.join(","))
}

/// Whether a spec names this host, exactly or by a wildcard.
pub fn names(kind: Kind, spec: &Value, name: &str) -> bool {
    hosts(kind, spec).into_iter().any(|key| !key.is_empty() && host::covers(key, name))
}

/// The keys of the hosts that a spec names. A malformed host claims nothing, and could forge an entry.
fn hosts(kind: Kind, spec: &Value) -> BTreeSet<&str> {
    let named: Vec<&Value> = match kind {
        Kind::Ingress => {
            let rules = items(&spec["rules"]).iter().map(|rule| &rule["host"]);
            let tls = items(&spec["tls"]).iter().flat_map(|tls| items(&tls["hosts"]));
            rules.chain(tls).chain(spec.get("defaultBackend")).collect()
        }
        Kind::Gateway => items(&spec["listeners"]).iter().map(|listener| &listener["hostname"]).collect(),
        Kind::HttpRoute if items(&spec["hostnames"]).is_empty() => vec![&Value::Null],
        Kind::HttpRoute => items(&spec["hostnames"]).iter().collect(),
        _ => Vec::new(),
    };
    let patterns = named.into_iter().map(|pattern| pattern.as_str().unwrap_or_default());
    patterns.filter(|pattern| pattern.is_empty() || host::check(pattern).is_ok()).map(host::key).collect()
}
