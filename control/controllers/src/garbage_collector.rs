//! Garbage collection: deletes objects whose owners are gone, and handles foreground and orphan deletion.
//!
//! The [`graph`] holds every object's owners at one revision, and [`judge`] decides about one object. Owners are
//! matched by UID, so a new object with the same name inherits no dependents.

pub(crate) mod controller;
pub(crate) mod graph;
#[cfg(test)]
mod tests;

use self::graph::{Dependent, Graph, Object};

/// The garbage collector's decision about an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No action.
    Stays,
    /// Delete it, since no owner is left. Its finalizers determine how its own dependents are handled.
    Delete,
    /// Delete it in the foreground, since its owner is waiting for it and it has dependents of its own.
    DeleteForeground,
    /// Remove the references to these deleted or terminating owners (by UID); other owners remain.
    Unlink(Vec<String>),
    /// Its foreground deletion has no blocking dependents left.
    RemoveForegroundFinalizer,
    /// Orphan these dependents (by UID), then let the deletion finish.
    Orphan(Vec<String>),
}

/// Decides about the object with this uid.
pub(crate) fn judge(graph: &Graph, uid: &str) -> Verdict {
    let Some(object) = graph.get(uid) else { return Verdict::Stays };
    if object.is_terminating {
        return judge_leaving(graph, uid, object);
    }
    judge_by_owners(graph, uid, object)
}

fn judge_leaving(graph: &Graph, uid: &str, object: &Object) -> Verdict {
    if object.orphans_dependents {
        return Verdict::Orphan(graph.dependents(uid).map(|dependent| dependent.uid.to_owned()).collect());
    }
    if !object.waits_for_dependents {
        return Verdict::Stays;
    }
    // Objects in an ownership cycle would wait for each other forever.
    let waits_for = |own: &Dependent<'_>| own.blocks() && !graph.is_below(uid, own.uid);
    let mut blocking = graph.dependents(uid).filter(waits_for);
    if blocking.next().is_some() { Verdict::Stays } else { Verdict::RemoveForegroundFinalizer }
}

fn judge_by_owners(graph: &Graph, uid: &str, object: &Object) -> Verdict {
    if object.owners.is_empty() {
        return Verdict::Stays;
    }
    let (mut solid, mut waiting, mut absent) = (0, Vec::new(), Vec::new());
    for owner in &object.owners {
        match graph.owner_state(object, owner) {
            OwnerState::Present | OwnerState::Unknown => solid += 1,
            OwnerState::WaitsForDependents => waiting.push(owner.uid.clone()),
            OwnerState::Absent => absent.push(owner.uid.clone()),
        }
    }
    if solid > 0 {
        absent.append(&mut waiting);
        return if absent.is_empty() { Verdict::Stays } else { Verdict::Unlink(absent) };
    }
    if !waiting.is_empty() && graph.dependents(uid).next().is_some() {
        return Verdict::DeleteForeground;
    }
    Verdict::Delete
}

/// The state of the owner that a reference names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnerState {
    /// The owner exists.
    Present,
    /// It exists, and is being deleted after its dependents.
    WaitsForDependents,
    /// No object with this UID exists in a scope from which it could own the dependent.
    Absent,
    /// The owner is of a kind that is not served here: nothing is known about it, so nothing is done.
    Unknown,
}
