//! Deletes objects: immediately, after a grace period, or when the last finalizer is removed.
//!
//! [`plan`] follows Kubernetes' generic registry. A repeated request may shorten the grace period or change the
//! propagation policy, but cannot extend or cancel the deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use isopod_raft_store::{Compare, Entry, Op, Revision, Snapshot, Txn};
use isopod_spec::resource::{self, Kind, Object};
use isopod_spec::status::Status;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::chain::{Attributes, Operation, Phases};
use super::convert::Conversion;
use super::managed_fields::with_managed_fields;
use super::{Commit, Objects, TRIES_MAX, at_revision, decode_stored};
use crate::admission;

/// The propagation policy for an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are deleted after the object: the default.
    Background,
    /// Dependents are deleted first.
    Foreground,
    /// Dependents are kept, without their owner.
    Orphan,
    /// Like `Orphan`, unless the object's finalizers specify a policy.
    OrphanUnlessSaid,
}

/// How to delete.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// The grace period in seconds; the kind's default when absent. Pods only.
    pub grace_period_seconds: Option<i64>,
    /// The propagation policy; when absent, the object's finalizers decide.
    pub propagation: Option<Propagation>,
    /// Whether a deletion in progress keeps its policy: a controller may not have seen a user's choice.
    pub keeps_earlier_policy: bool,
    /// Only if the object still has this uid.
    pub uid: Option<String>,
    /// Only if the object is still at this resourceVersion.
    pub resource_version: Option<String>,
}

/// The result of a deletion.
pub struct Deleted {
    /// The object's last state, or its state while it is terminating.
    pub object: Box<dyn Object>,
    /// The object's stored form.
    pub value: Bytes,
    /// The revision of that state, or of the removal.
    pub revision: Revision,
    /// Whether the object was removed.
    pub gone: bool,
}

/// The effect of a delete request on an object.
enum Step {
    /// Remove it now.
    Remove,
    /// Mark it as terminating.
    Mark(Box<dyn Object>),
    /// It is already terminating, and this request changes nothing.
    Stand,
}

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

impl Objects {
    /// Deletes an object of any kind, or starts its deletion.
    pub async fn delete_object(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
        commit: Commit,
    ) -> Result<Deleted, Status> {
        let key = Bytes::from(kind.key(namespace, name));
        let attributes =
            Attributes { kind, subresource: "", operation: Operation::Delete, namespace, name, commit };
        let (mut snapshot, mut is_current) = self.initial_state(&attributes).await?;
        for tried in 0..TRIES_MAX {
            let Some(entry) = snapshot.get(&key) else {
                if is_current {
                    return Err(Status::not_found(&**kind, name));
                }
                (snapshot, is_current) = (self.linearizable().await?, true);
                continue;
            };
            let admitted = self.admit_delete(&snapshot, attributes, entry, options).await;
            let mut deleted = match admitted {
                Ok(deleted) => deleted,
                Err(status) if is_current => return Err(status),
                Err(_) => {
                    (snapshot, is_current) = (self.linearizable().await?, true);
                    continue;
                }
            };
            let mut txn =
                Txn { compares: vec![Compare::Modified(key.clone(), entry.modified)], ops: Vec::new() };
            match plan(kind, deleted.object.as_ref(), options, Timestamp::now()) {
                Step::Stand => {
                    let Err(newest) = self.is_unchanged(&key, entry.modified).await? else {
                        return Ok(deleted);
                    };
                    (snapshot, is_current) = (newest, true);
                    continue;
                }
                Step::Remove => {
                    deleted.gone = true;
                    let additions = admission::delete(&snapshot, kind, deleted.object.as_ref());
                    txn.ops.push(Op::Delete(key.clone()));
                    txn.compares.extend(additions.compares);
                    txn.ops.extend(additions.ops);
                }
                Step::Mark(object) => {
                    let account = resource::split(&entry.value).managed;
                    deleted.value = with_managed_fields(object.to_stored(), account)?;
                    deleted.object = object;
                    let conversion = self.conversion(&snapshot, kind);
                    let stored = self.convert_to_storage(conversion.as_deref(), kind, &deleted.value).await?;
                    txn.compares.extend(conversion.as_deref().map(Conversion::is_current));
                    txn.ops.push(Op::Put(key.clone(), stored));
                }
            }
            if commit == Commit::DryRun {
                return Ok(deleted);
            }
            let response = self.propose(txn).await?;
            if response.failed.is_none() {
                deleted.revision = response.revision;
                deleted.object = at_revision(deleted.object, Some(response.revision));
                return Ok(deleted);
            }
            (snapshot, is_current) = (self.back_off(tried, self.caught_up(&response).await?).await, true);
        }
        Err(Status::server_timeout(&**kind, "delete", 1))
    }

    /// Checks preconditions, policies and webhooks. Returns the object as it is, in the version of the request.
    async fn admit_delete(
        &self,
        snapshot: &Snapshot,
        attributes: Attributes<'_>,
        entry: &Entry,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let entry = self.convert_entry(attributes.kind, entry).await?;
        let object = decode_stored(attributes.kind, &entry)?;
        admission::may_delete(attributes.kind, attributes.name)?;
        check(attributes.kind, object.as_ref(), options)?;
        if self.phases(snapshot, &attributes) != Phases::default() {
            let mut review = self.review(snapshot, attributes, None, Some(object.as_ref()))?;
            if let Some(seconds) = options.grace_period_seconds {
                review.options["gracePeriodSeconds"] = seconds.into();
            }
            if let Some(uid) = &options.uid {
                review.options["preconditions"] = json!({"uid": uid});
            }
            if let Some(propagation) = options.propagation {
                review.options["propagationPolicy"] = json!(match propagation {
                    Propagation::Background => "Background",
                    Propagation::Foreground => "Foreground",
                    Propagation::Orphan | Propagation::OrphanUnlessSaid => "Orphan",
                });
            }
            self.mutate_and_validate(&mut review).await?;
        }
        Ok(Deleted { object, value: entry.value, revision: entry.modified, gone: false })
    }
}

/// Preconditions of the request.
pub(super) fn check(kind: &Kind, old: &dyn Object, options: &DeleteOptions) -> Result<(), Status> {
    let meta = old.meta();
    for (what, wanted, found) in [
        ("UID", &options.uid, &meta.uid),
        ("ResourceVersion", &options.resource_version, &meta.resource_version),
    ] {
        if let Some(wanted) = wanted
            && Some(wanted) != found.as_ref()
        {
            let found = found.as_deref().unwrap_or_default();
            return Err(Status::precondition_failed(kind, old.name(), what, wanted, found));
        }
    }
    Ok(())
}

fn plan(kind: &Kind, old: &dyn Object, options: &DeleteOptions, now: Timestamp) -> Step {
    let grace = if kind.graceful_delete { old.deletion_grace(options.grace_period_seconds) } else { 0 };
    if let Some(step) = plan_again(kind, old, options, grace, now) {
        return step;
    }
    let mut object = old.boxed_clone();
    object.meta_mut().finalizers = finalizers(kind, old.meta(), options.propagation);
    let held = is_held(object.as_ref());
    if grace == 0 && !held {
        return Step::Remove;
    }
    mark(kind, object.as_mut(), grace, now);
    Step::Mark(object)
}

/// Plans for an object that is already terminating; `None` if this request can be treated as the first.
fn plan_again(
    kind: &Kind,
    old: &dyn Object,
    options: &DeleteOptions,
    grace: i64,
    now: Timestamp,
) -> Option<Step> {
    old.meta().deletion_timestamp.as_ref()?;
    let left = old.meta().deletion_grace_period_seconds.unwrap_or(0);
    let shortens = kind.graceful_delete && options.grace_period_seconds.is_some() && grace < left;
    if !shortens && left > 0 {
        return Some(Step::Stand);
    }
    let mut object = old.boxed_clone();
    // A background deletion unblocks an object that waits for dependents that are never deleted.
    let propagation = options.propagation.filter(|_| !options.keeps_earlier_policy);
    object.meta_mut().finalizers = finalizers(kind, old.meta(), propagation);
    let names =
        |object: &dyn Object| object.meta().finalizers.iter().flatten().cloned().collect::<BTreeSet<_>>();
    if !shortens && names(object.as_ref()) == names(old) {
        return Some(Step::Stand);
    }
    let grace = if shortens { grace } else { 0 };
    if grace == 0 && !is_held(object.as_ref()) {
        return Some(Step::Remove);
    }
    let meta = object.meta_mut();
    let began = meta.deletion_timestamp.as_ref().map_or(now, |end| end.0 - span(left));
    meta.deletion_timestamp = Some(Time(began + span(grace)));
    meta.deletion_grace_period_seconds = Some(grace);
    Some(Step::Mark(object))
}

/// A grace period, capped at a century so that the timestamp cannot overflow.
fn span(seconds: i64) -> SignedDuration {
    SignedDuration::from_secs(seconds.clamp(0, 100 * 365 * 24 * 3600))
}

/// Marks the object as being deleted: it ends after `grace` seconds, or when its finalizers are gone.
fn mark(kind: &Kind, object: &mut dyn Object, grace: i64, now: Timestamp) {
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let meta = object.meta_mut();
    meta.deletion_timestamp = Some(Time(now + span(grace)));
    meta.deletion_grace_period_seconds = Some(grace);
    if kind.has_generation {
        meta.generation = Some(meta.generation.unwrap_or(0) + 1);
    }
    object.begin_deletion();
}

/// The finalizers that make the garbage collector apply the requested propagation policy.
fn finalizers(kind: &Kind, meta: &ObjectMeta, propagation: Option<Propagation>) -> Option<Vec<String>> {
    let propagation = if kind.is_collected { propagation } else { Some(Propagation::Background) };
    let is_said = meta.finalizers.iter().flatten().any(|own| own == ORPHAN || own == FOREGROUND);
    let wanted = match propagation {
        // Keep the choice of an earlier request or of the object's author.
        None => return meta.finalizers.clone(),
        Some(Propagation::OrphanUnlessSaid) if is_said => return meta.finalizers.clone(),
        Some(Propagation::Background) => None,
        Some(Propagation::Foreground) => Some(FOREGROUND),
        Some(Propagation::Orphan | Propagation::OrphanUnlessSaid) => Some(ORPHAN),
    };
    let others = meta.finalizers.iter().flatten().filter(|own| *own != ORPHAN && *own != FOREGROUND).cloned();
    let all: Vec<String> = others.chain(wanted.map(str::to_owned)).collect();
    if all.is_empty() { None } else { Some(all) }
}

fn is_held(object: &dyn Object) -> bool {
    object.meta().finalizers.as_ref().is_some_and(|own| !own.is_empty()) || object.holds_deletion()
}

/// Whether the update from `old` to `object` removes the last thing that blocked the object's deletion.
pub(super) fn unblocks_removal(old: &dyn Object, object: &dyn Object) -> bool {
    let meta = old.meta();
    meta.deletion_timestamp.is_some()
        && meta.deletion_grace_period_seconds.unwrap_or(0) == 0
        && !is_held(object)
}

#[cfg(test)]
mod tests;
