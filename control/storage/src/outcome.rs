//! Classifies the errors of writes, for callers that retry or ignore some of them.

use isopod_spec::status::{Reason, Status};

/// True if the object does not exist.
pub fn is_gone(status: &Status) -> bool {
    status.reason == Reason::NotFound
}

/// True if the object was replaced or modified since it was read.
pub fn is_conflict(status: &Status) -> bool {
    status.reason == Reason::Conflict
}

/// True when the name is taken.
pub fn is_taken(status: &Status) -> bool {
    status.reason == Reason::AlreadyExists
}

/// True when nothing can be created because the namespace is being deleted: trying again is pointless.
pub fn is_namespace_going(status: &Status) -> bool {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    causes.into_iter().any(|cause| cause.reason == "NamespaceTerminating")
}

/// Treats a delete that finds no object, or a newer one, as complete.
pub fn settled(deleted: Result<(), Status>) -> Result<(), Status> {
    deleted.or_else(|status| if is_gone(&status) || is_conflict(&status) { Ok(()) } else { Err(status) })
}
