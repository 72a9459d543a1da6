//! Server-side apply: a configuration lists the fields that its manager sets, and the server merges it into the object.
//!
//! Fields that the manager applied before and now omits are removed, unless another manager owns them. A field that
//! another manager owns with a different value is a conflict, unless the caller forces ownership. The rules follow
//! `sigs.k8s.io/structured-merge-diff/merge`, and the messages `k8s.io/apimachinery/pkg/util/managedfields`.

mod conflict;
mod last_applied;
mod merge;
#[cfg(test)]
mod tests;

use thiserror::Error;

pub use self::conflict::Conflicts;
use self::conflict::find;
use crate::managed::compare::Changes;
use crate::managed::shape::Shape;
use crate::managed::{
    ConfigError, Element, Entry, FieldSet, ItemError, Managed, Operation, Writer, compare, to_text,
};
use crate::schema::MessageRef;

/// The annotation in which `kubectl apply` stores the last applied configuration.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The only manager that migrates from client-side apply automatically.
const KUBECTL: &str = "kubectl";

/// The manager of the fields of an object that had no managed fields before its first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// How to handle fields that other managers own with different values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    /// Fail with a conflict.
    Refuse,
    /// Take ownership of them.
    Take,
}

/// Why a configuration was not applied.
#[derive(Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApplyError {
    /// Other managers own fields that it would change.
    #[error("{0}")]
    Conflicts(Conflicts),
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A list in the object has items that cannot be identified.
    #[error("failed to merge config: {0}")]
    Object(#[from] ItemError),
}

/// The result of an apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The object, as JSON, without managed fields.
    pub object: String,
    /// Its managed fields, as JSON.
    pub managed: Option<String>,
    /// The new value of the last-applied-configuration annotation.
    pub last_applied: Option<String>,
}

/// An object as it is stored.
#[derive(Clone, Copy, Debug)]
pub struct Live<'a> {
    /// The object, as JSON, without managed fields; `{}` when there is none.
    pub object: &'a str,
    /// Its managed fields.
    pub managed: Option<&'a str>,
}

/// Applies `config`, which has been checked against the schema, to `live`.
///
/// # Errors
/// See [`ApplyError`].
pub fn apply(
    writer: &Writer<'_>,
    live: Live<'_>,
    config: &str,
    on_conflict: OnConflict,
) -> Result<Applied, ApplyError> {
    let before = managed_before(writer, live);
    let outcome = attempt(writer, live, &before, config, on_conflict);
    let (object, managed) = match outcome {
        Err(ApplyError::Conflicts(conflicts)) if writer.manager == KUBECTL => {
            let allowed = last_applied::own_fields(live.object, writer.shape());
            match conflicts.except(&allowed) {
                Some(rest) => return Err(ApplyError::Conflicts(rest)),
                None => attempt(writer, live, &before, config, OnConflict::Take)?,
            }
        }
        outcome => outcome?,
    };
    let keeps_step = writer.manager == KUBECTL && merge::annotation(&object, LAST_APPLIED).is_some();
    Ok(Applied {
        last_applied: keeps_step.then(|| last_applied::of(config)),
        managed: to_text(&managed),
        object,
    })
}

/// Merges `config` into `live` without regard to ownership, as a MutatingAdmissionPolicy does. Both are JSON objects.
///
/// # Errors
/// `config` sets an atomic list, map or struct, which would drop what the object has there, or has list items without
/// their keys.
pub fn overlay(schema: Option<MessageRef<'_>>, live: &str, config: &str) -> Result<String, String> {
    let shape = schema.map_or(Shape::Free, Shape::Object);
    if let Some(path) = merge::first_atomic(config, shape) {
        return Err(format!("may not mutate atomic arrays, maps or structs: {path}"));
    }
    let mut object = String::with_capacity(live.len() + config.len());
    merge::merge(live, config, shape, &mut object).map_err(|error| error.to_string())?;
    Ok(object)
}

/// The managed fields before the apply. If there are none, one manager owns all existing fields.
fn managed_before(writer: &Writer<'_>, live: Live<'_>) -> Managed {
    match live.managed.and_then(Managed::read) {
        Some(managed) if !managed.entries.is_empty() => managed,
        _ => {
            let first = Writer { manager: BEFORE_FIRST_APPLY, ..*writer };
            let mut fields = compare::whole_object(live.object, writer.shape());
            first.reach(&mut fields);
            let entry = (!fields.is_empty()).then(|| first.entry(Operation::Update, fields));
            Managed { entries: entry.into_iter().collect() }
        }
    }
}

fn attempt(
    writer: &Writer<'_>,
    live: Live<'_>,
    before: &Managed,
    config: &str,
    on_conflict: OnConflict,
) -> Result<(String, Managed), ApplyError> {
    let shape = writer.shape();
    let mut fields = compare::named_fields(config, shape)?;
    writer.reach(&mut fields);
    let mut managed = before.clone();
    let mine = writer.entry(Operation::Apply, fields);
    let last = managed.put(mine.clone());
    let mut object = String::with_capacity(live.object.len() + config.len());
    merge::merge(live.object, config, shape, &mut object)?;
    if let Some(last) = &last {
        let pruned = prune(&object, last, &managed, shape);
        if pruned != object {
            // Merge again, so that a container that lost its last member takes the configuration's value, which may be
            // null.
            object.clear();
            merge::merge(&pruned, config, shape, &mut object)?;
        }
    }
    let changes = writer.compare(live.object, &object);
    if on_conflict == OnConflict::Refuse
        && let Some(conflicts) = find(&managed, &mine, &changes)
    {
        return Err(ApplyError::Conflicts(conflicts));
    }
    take_from_others(&mut managed, &mine, &changes);
    managed.entries.retain(|entry| !entry.fields.is_empty());
    if let (Some(last), true) = (&last, changes.is_empty()) {
        keep_time(&mut managed, last);
    }
    Ok((object, managed))
}

/// Removes changed and deleted fields from all managers except the writer.
fn take_from_others(managed: &mut Managed, mine: &Entry, changes: &Changes) {
    for entry in managed.entries.iter_mut().filter(|entry| !entry.is_of(mine)) {
        for taken in [&changes.written, &changes.removed] {
            entry.fields = std::mem::take(&mut entry.fields).difference(taken);
        }
    }
}

/// Keeps the manager's previous timestamp if its apply changed nothing.
fn keep_time(managed: &mut Managed, last: &Entry) {
    let own = managed.entries.iter_mut().find(|entry| entry.is_of(last));
    if let Some(own) = own.filter(|own| own.fields == last.fields && own.api_version == last.api_version) {
        own.time.clone_from(&last.time);
    }
}

/// Removes the fields that the manager applied last time and that nobody owns now.
fn prune(object: &str, last: &Entry, managed: &Managed, shape: Shape<'_>) -> String {
    let owned = managed.entries.iter().map(|entry| entry.fields.clone());
    let owned = owned.fold(FieldSet::default(), FieldSet::union);
    let mut gone = with_containers(last.fields.clone(), shape).difference(&with_containers(owned, shape));
    // `metadata` itself is never removed: it holds the name and the like, whoever owns the rest.
    gone.retain(|element, node| node.member &= *element != Element::Field("metadata".into()));
    let mut pruned = String::with_capacity(object.len());
    merge::without(object, &gone, shape, &mut pruned);
    pruned
}

/// Adds to the set the object fields that it contains only as parents of other fields.
fn with_containers(fields: FieldSet, shape: Shape<'_>) -> FieldSet {
    let nodes = fields.into_nodes().into_iter().map(|(element, mut node)| {
        let below = match &element {
            Element::Field(name) => {
                let (below, is_field) = shape.member(name);
                node.member |= is_field && !node.children.is_empty();
                below
            }
            _ => shape.item(),
        };
        node.children = with_containers(node.children, below);
        (element, node)
    });
    FieldSet::of(nodes.collect())
}
