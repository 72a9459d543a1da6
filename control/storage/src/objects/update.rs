//! Updates objects: read, modify, prepare, admit, validate and store, retrying if another write intervened.

use std::sync::Arc;

use bytes::Bytes;
use isopod_raft_store::{Compare, Entry, Op, Snapshot, Txn};
use isopod_spec::resource::{self, Kind, Object, Target, write};
use isopod_spec::status::Status;

use super::chain::{Attributes, Operation, Phases};
use super::delete::unblocks_removal;
use super::managed_fields::{Sent, Stored, managed_fields_of_changed, with_managed_fields};
use super::{Commit, Objects, Ownership, TRIES_MAX, Written, at_revision};
use crate::admission::{self, Additions};
use crate::stored::corrupt;

/// Which object is updated, and how.
pub struct Change<'a> {
    /// Its kind.
    pub kind: &'a Arc<Kind>,
    /// Its namespace; empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// Its name.
    pub name: &'a str,
    /// Which part of it.
    pub target: Target,
    /// Whether it is stored.
    pub commit: Commit,
}

impl<'a> Change<'a> {
    fn attributes(&self) -> Attributes<'a> {
        let Change { kind, namespace, name, target, commit } = *self;
        let subresource = resource::Update::new(target, kind.message()).subresource();
        Attributes { kind, subresource, operation: Operation::Update, namespace, name, commit }
    }
}

/// The stored object at the start of an attempt.
pub struct Current<'a> {
    /// The stored bytes and their revision.
    pub entry: &'a Entry,
    /// The stored bytes without managed fields.
    pub plain: &'a [u8],
    /// `managedFields`, as JSON.
    pub(crate) managed: Option<&'a str>,
    /// The object, decoded, with its resourceVersion.
    pub object: &'a dyn Object,
}

/// The object that an attempt proposes to store.
pub struct Made {
    /// The object.
    pub(crate) object: Box<dyn Object>,
    /// How the write changes field ownership.
    pub(crate) ownership: Ownership,
}

impl From<Box<dyn Object>> for Made {
    fn from(object: Box<dyn Object>) -> Made {
        Made { object, ownership: Ownership::Updated }
    }
}

/// Builds the new object from the stored one. Type-erased, so that the update steps are compiled once and not for each
/// kind and caller.
type Make<'a> = dyn FnMut(&Current<'_>) -> Result<Made, Status> + Send + 'a;

/// How much of the object an update may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Anything: the stored object is normalized to the current canonical form for comparison.
    Whole,
    /// Its metadata; the rest is a copy of [`Current::object`].
    Metadata,
}

/// The decision of one attempt.
struct Decided {
    old: Box<dyn Object>,
    written: Written,
    step: Step,
}

enum Step {
    /// Nothing changed, so nothing is written.
    Unchanged,
    /// This value is to be stored.
    Replace(Bytes, Additions),
    /// Nothing blocks the terminating object's removal any more.
    Remove(Additions),
}

impl Objects {
    /// Replaces an object with the result of `make` on the stored one. `make` runs again after a concurrent write, so a
    /// fixed resourceVersion results in a Conflict.
    pub async fn update_object(
        &self,
        change: &Change<'_>,
        mut make: impl FnMut(&Current<'_>) -> Result<Box<dyn Object>, Status> + Send,
    ) -> Result<Written, Status> {
        self.update_owned(change, Reach::Whole, &mut |current| make(current).map(Made::from)).await
    }

    /// Like `update_object`, but every field keeps its manager.
    pub async fn update_unmanaged(
        &self,
        change: &Change<'_>,
        mut make: impl FnMut(&Current<'_>) -> Result<Box<dyn Object>, Status> + Send,
    ) -> Result<Written, Status> {
        let mut make = |current: &Current<'_>| {
            Ok(Made {
                object: make(current)?,
                ownership: Ownership::Applied(current.managed.map(str::to_owned)),
            })
        };
        self.update_owned(change, Reach::Whole, &mut make).await
    }

    /// Like `update_object`, for a `make` that may set field ownership itself, or that changes only part of the object.
    pub async fn update_owned(
        &self,
        change: &Change<'_>,
        reach: Reach,
        make: &mut Make<'_>,
    ) -> Result<Written, Status> {
        let key = change.kind.key(change.namespace, change.name);
        let (mut snapshot, mut is_current) = self.initial_state(&change.attributes()).await?;
        for tried in 0..TRIES_MAX {
            let Some(entry) = snapshot.get(&key) else {
                if is_current {
                    return Err(Status::not_found(&**change.kind, change.name));
                }
                (snapshot, is_current) = (self.linearizable().await?, true);
                continue;
            };
            let decided = self.decide(change, reach, entry, &snapshot, make).await;
            let decided = match decided {
                Ok(decided) => decided,
                Err(status) if is_current => return Err(status),
                Err(_) => {
                    (snapshot, is_current) = (self.linearizable().await?, true);
                    continue;
                }
            };
            let committed = self.commit(change, &snapshot, &key, entry, decided).await?;
            match committed {
                Ok(written) => return Ok(written),
                Err(newer) => (snapshot, is_current) = (self.back_off(tried, newer).await, true),
            }
        }
        Err(Status::server_timeout(&**change.kind, "update", 1))
    }

    async fn decide(
        &self,
        change: &Change<'_>,
        reach: Reach,
        entry: &Entry,
        snapshot: &Snapshot,
        make: &mut Make<'_>,
    ) -> Result<Decided, Status> {
        let (kind, target, attributes) = (&**change.kind, change.target, change.attributes());
        let conversion = self.conversion(snapshot, kind);
        let is_outdated =
            conversion.as_ref().is_some_and(|conversion| conversion.is_outdated(snapshot, entry));
        let entry = &self.convert_entry(kind, entry).await?;
        let resource::Split { managed, plain } = resource::split(&entry.value);
        let old = match target {
            Target::Main if reach == Reach::Whole => kind.decode_to_compare(&plain, entry.modified.0),
            _ => kind.decode_stored(&plain, entry.modified.0),
        };
        let mut old = old.map_err(|error| corrupt(&error))?;
        if reach == Reach::Metadata {
            // The copy gets defaults too, which must not count as a change.
            old.set_defaults();
        }
        let mut made = make(&Current { entry, plain: &plain, managed, object: old.as_ref() })?;
        let stored = Stored { managed, plain: &plain };
        // A binding was already reviewed as a Binding.
        let phases =
            if target == Target::Binding { Phases::default() } else { self.phases(snapshot, &attributes) };
        if phases.mutates {
            made = Box::pin(self.mutate_changed(change, snapshot, made, old.as_ref(), &stored)).await?;
        }
        let Made { mut object, ownership } = made;
        let sent = Sent::take(kind, object.as_mut(), target);
        write::prepare_update(kind, object.as_mut(), old.as_ref(), target)?;
        let additions =
            admission::update(&self.policy, snapshot, kind, object.as_mut(), old.as_ref(), rand::random())?;
        write::validate_update(kind, object.as_ref(), old.as_ref(), target)?;
        let request = self.request(snapshot, attributes, target, object.as_ref(), Some(old.as_ref()));
        self.run_plugins(&request)?;
        if phases.validates {
            Box::pin(self.validate(attributes, &request)).await?;
        }
        let value = self.stored_form(change, object.as_ref(), sent, &ownership, &stored)?;
        let step = if unblocks_removal(old.as_ref(), object.as_ref()) {
            Step::Remove(admission::delete(snapshot, kind, old.as_ref()))
        } else if value == entry.value && !is_outdated {
            Step::Unchanged
        } else {
            Step::Replace(self.convert_to_storage(conversion.as_deref(), kind, &value).await?, additions)
        };
        let written = Written { object, value, revision: Some(entry.modified), created: false };
        Ok(Decided { old, written, step })
    }

    /// Runs mutating policies and webhooks. No manager owns what they change.
    async fn mutate_changed(
        &self,
        change: &Change<'_>,
        snapshot: &Snapshot,
        mut made: Made,
        old: &dyn Object,
        stored: &Stored<'_>,
    ) -> Result<Made, Status> {
        let (kind, target) = (&**change.kind, change.target);
        let mutated = self.mutate(snapshot, change.attributes(), made.object.as_ref(), Some(old)).await?;
        let Some(object) = mutated else { return Ok(made) };
        let sent = Sent::take(kind, made.object.as_mut(), target);
        write::prepare_update(kind, made.object.as_mut(), old, target)?;
        let (writer, plain) = (self.writer(kind, target), made.object.to_stored());
        let account = managed_fields_of_changed(
            &writer,
            kind,
            sent,
            &made.ownership,
            stored,
            (made.object.as_ref(), &plain),
        );
        Ok(Made { object, ownership: Ownership::Applied(account) })
    }

    /// The stored form of the object, including managed fields.
    fn stored_form(
        &self,
        change: &Change<'_>,
        object: &dyn Object,
        sent: Sent,
        ownership: &Ownership,
        stored: &Stored<'_>,
    ) -> Result<Bytes, Status> {
        let plain = object.to_stored();
        let writer = self.writer(change.kind, change.target);
        let account =
            managed_fields_of_changed(&writer, change.kind, sent, ownership, stored, (object, &plain));
        with_managed_fields(plain, account.as_deref())
    }

    /// `Err` is the state after a conflicting write.
    async fn commit(
        &self,
        change: &Change<'_>,
        snapshot: &Snapshot,
        key: &[u8],
        entry: &Entry,
        decided: Decided,
    ) -> Result<Result<Written, Snapshot>, Status> {
        let key = Bytes::copy_from_slice(key);
        let Decided { old, mut written, step } = decided;
        let (op, additions) = match step {
            Step::Unchanged => {
                written.object = at_revision(written.object, written.revision);
                return Ok(self.is_unchanged(&key, entry.modified).await?.map(|()| written));
            }
            Step::Replace(value, additions) => (Op::Put(key.clone(), value), additions),
            Step::Remove(additions) => (Op::Delete(key.clone()), additions),
        };
        let mut txn = Txn { compares: vec![Compare::Modified(key, entry.modified)], ops: vec![op] };
        txn.compares.extend(additions.compares);
        txn.ops.extend(additions.ops);
        let request = self.request(
            snapshot,
            change.attributes(),
            change.target,
            written.object.as_ref(),
            Some(old.as_ref()),
        );
        let response = self.commit_within_quota(&request, txn).await?;
        if let Some(response) = response {
            if response.failed.is_some() {
                return Ok(Err(self.caught_up(&response).await?));
            }
            written.revision = Some(response.revision);
        }
        written.object = at_revision(written.object, written.revision);
        Ok(Ok(written))
    }
}
