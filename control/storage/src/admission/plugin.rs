//! The interfaces of admission plugins that live in other crates, and what they report to the client and the audit log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use isopod_raft_store::{Snapshot, Txn};
use isopod_spec::resource::{Kind, Object, Target};
use isopod_spec::status::Status;

/// Maximum warnings, and maximum audit annotations, per request.
const NOTES_MAX: usize = 128;
/// Each is truncated to this length.
const NOTE_BYTES_MAX: usize = 16 << 10;

/// A validating plugin. It sees every create and update that passed schema validation, including those of subresources
/// and of controllers. A write may be checked several times, so a plugin has no side effects.
pub trait Plugin: Send + Sync {
    /// Its name in logs.
    fn name(&self) -> &'static str;

    /// Allows or denies a write.
    fn validate(&self, request: &Request<'_>) -> Result<(), Status>;
}

/// The last step of admission, which has to hold when the write commits.
pub trait Quota: Send + Sync {
    /// Denies a write, or returns compares and operations to add to its transaction. If one of these compares fails, it
    /// is called again with the next `attempt`, counting from 0.
    fn reserve<'a>(&'a self, request: &'a Request<'_>, attempt: usize) -> BoxFuture<'a, Result<Txn, Status>>;
}

/// A create or an update, as plugins see it.
pub struct Request<'a> {
    /// The state on which the write is based.
    pub snapshot: &'a Snapshot,
    /// The object's kind.
    pub kind: &'a Kind,
    /// The part of the object that is written; [`Target::Main`] for a create.
    pub target: Target,
    /// Empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// The object as it will be stored.
    pub object: &'a dyn Object,
    /// The stored object; `None` for a create.
    pub old: Option<&'a dyn Object>,
    /// The user who makes the write.
    pub requester: &'a Requester,
    /// Whether nothing will be stored.
    pub dry_run: bool,
    /// Receives warnings and audit annotations.
    pub notes: &'a Notes,
}

impl Request<'_> {
    /// Adds a `Warning` header to the response.
    pub fn warn(&self, warning: String) {
        self.notes.warn(warning);
    }

    /// Adds an annotation to the request's audit event.
    pub fn annotate(&self, key: &str, value: String) {
        self.notes.annotate(key, value);
    }
}

/// The authenticated user of a write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Requester {
    /// The user name.
    pub user: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// The user's uid, or empty.
    pub uid: String,
    /// Extra attributes from the authenticator.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Requester {
    /// The controllers, the scheduler, and other writers inside a member.
    pub fn control_plane() -> Requester {
        let groups = ["system:masters", "system:authenticated"].map(str::to_owned).to_vec();
        Requester { user: "system:isopod".to_owned(), groups, ..Requester::default() }
    }
}

/// The audit annotations of a request, as an extension of its response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditAnnotations(pub BTreeMap<String, String>);

/// Collects the warnings and audit annotations of one request. Clones share them. The default value discards them.
#[derive(Debug, Clone, Default)]
pub struct Notes(Option<Arc<Mutex<Collected>>>);

#[derive(Debug, Default)]
struct Collected {
    warnings: Vec<String>,
    annotations: BTreeMap<String, String>,
}

impl Notes {
    /// Notes that collect their input instead of discarding it.
    pub fn collecting() -> Notes {
        Notes(Some(Arc::default()))
    }

    /// Adds a warning, unless it is a duplicate.
    pub fn warn(&self, mut warning: String) {
        warning.truncate(warning.floor_char_boundary(NOTE_BYTES_MAX));
        let Some(mut collected) = self.lock() else { return };
        if collected.warnings.len() < NOTES_MAX && !collected.warnings.contains(&warning) {
            collected.warnings.push(warning);
        }
    }

    /// Sets an audit annotation.
    pub fn annotate(&self, key: &str, mut value: String) {
        value.truncate(value.floor_char_boundary(NOTE_BYTES_MAX));
        let Some(mut collected) = self.lock() else { return };
        if collected.annotations.len() < NOTES_MAX {
            collected.annotations.insert(key[..key.floor_char_boundary(NOTE_BYTES_MAX)].to_owned(), value);
        }
    }

    /// The warnings so far.
    pub fn warnings(&self) -> Vec<String> {
        self.lock().map(|collected| collected.warnings.clone()).unwrap_or_default()
    }

    /// The audit annotations so far.
    pub fn annotations(&self) -> BTreeMap<String, String> {
        self.lock().map(|collected| collected.annotations.clone()).unwrap_or_default()
    }

    fn lock(&self) -> Option<MutexGuard<'_, Collected>> {
        self.0.as_ref().map(|collected| collected.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
