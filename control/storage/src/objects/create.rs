//! Creates objects: prepare, admit, validate, and store if the name is free.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use isopod_raft_store::{Compare, Op, Snapshot, Txn};
use isopod_spec::resource::write::{self, NewObject};
use isopod_spec::resource::{Kind, Object, Target};
use isopod_spec::status::Status;
use k8s_openapi::jiff::Timestamp;

use super::chain::{Attributes, Operation};
use super::managed_fields::with_managed_fields;
use super::{Commit, Objects, Ownership, TRIES_MAX, Written, at_revision, new_uid};
use crate::admission::{self, Additions};

/// Maximum names tried for one `generateName` before the request fails.
const NAMES_MAX: usize = 8;

/// An object that only needs a free name.
struct Prepared {
    object: Box<dyn Object>,
    key: Bytes,
    value: Bytes,
    /// The encoded object in the storage version.
    stored: Bytes,
    additions: Additions,
}

/// The outcome of one attempt.
enum Tried {
    Done(Box<Written>),
    NameTaken(Snapshot),
    Overtaken(Snapshot),
}

impl Objects {
    /// Stores a new object of any kind in `namespace` (empty for cluster-scoped kinds).
    pub async fn create_object(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        object: Box<dyn Object>,
        commit: Commit,
    ) -> Result<Written, Status> {
        self.create_owned(kind, namespace, object, &Ownership::Updated, commit).await
    }

    /// Like `create_object`, with explicit field ownership.
    pub(crate) async fn create_owned(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        mut object: Box<dyn Object>,
        ownership: &Ownership,
        commit: Commit,
    ) -> Result<Written, Status> {
        let attributes =
            Attributes { kind, subresource: "", operation: Operation::Create, namespace, name: "", commit };
        let (mut snapshot, mut is_current) = self.initial_state(&attributes).await?;
        // Managed fields of the object as the client sent it: a retry may start from values that the server generated.
        let account = OnceLock::new();
        if self.phases(&snapshot, &attributes).mutates {
            object = Box::pin(self.mutate_new(&snapshot, attributes, object, (ownership, &account))).await?;
        }
        let names = if object.name().is_empty() { NAMES_MAX } else { 1 };
        // An attempt fills in a name, addresses or defaults; the next one must start from the client's original.
        let mut draft = Draft::new(kind, object, names > 1);
        // The UID is the same in each attempt, since values from an earlier attempt may refer to it.
        let (uid, mut names_tried) = (new_uid(), 0);
        for _ in 0..TRIES_MAX {
            let prepared =
                self.prepare_create(kind, (namespace, &uid), draft.take(), (ownership, &account), &snapshot);
            let prepared = match prepared {
                Ok(prepared) => self.admit_new(&snapshot, attributes, prepared).await,
                Err(refusal) => Err(refusal),
            };
            let prepared = match prepared {
                Ok(prepared) => prepared,
                // This member's state may lag; only the newest state may reject.
                Err(refusal) if is_current => return Err(refusal.status),
                Err(refusal) => {
                    draft.put_back(refusal.object);
                    snapshot = self.linearizable().await?;
                    is_current = true;
                    continue;
                }
            };
            let name = prepared.object.name().to_owned();
            match self.try_create(prepared, &snapshot, attributes, &mut draft).await? {
                Tried::Done(written) => return Ok(*written),
                Tried::Overtaken(newer) => snapshot = newer,
                Tried::NameTaken(newer) => {
                    names_tried += 1;
                    snapshot = newer;
                    match names {
                        1 => return Err(Status::already_exists(&**kind, &name)),
                        _ if names_tried == names => return Err(Status::name_not_generated(&**kind, &name)),
                        _ => {}
                    }
                }
            }
            is_current = true;
        }
        Err(Status::server_timeout(&**kind, "create", 1))
    }

    /// Runs mutating policies and webhooks. No manager owns what they change.
    async fn mutate_new(
        &self,
        snapshot: &Snapshot,
        attributes: Attributes<'_>,
        mut object: Box<dyn Object>,
        (ownership, account): (&Ownership, &OnceLock<Option<String>>),
    ) -> Result<Box<dyn Object>, Status> {
        let Attributes { kind, namespace, .. } = attributes;
        let mut sent = object.clone();
        let new = NewObject { namespace, uid: String::new(), now: Timestamp::now(), name_seed: 0 };
        write::begin_create(kind, sent.as_mut(), new)?;
        account.get_or_init(|| self.managed_fields_of_new(kind, sent.as_ref(), ownership));
        object.meta_mut().namespace.clone_from(&sent.meta().namespace);
        object.set_defaults();
        admission::before_mutation(&self.policy, snapshot, kind, object.as_mut(), rand::random())?;
        let named = Attributes { name: object.name(), ..attributes };
        let mutated = self.mutate(snapshot, named, object.as_ref(), None).await?;
        Ok(mutated.unwrap_or(object))
    }

    /// Runs the validating steps, and converts the object to its storage version.
    async fn admit_new(
        &self,
        snapshot: &Snapshot,
        attributes: Attributes<'_>,
        prepared: Prepared,
    ) -> Result<Prepared, Refusal> {
        let admitted = async {
            let request = self.request(snapshot, attributes, Target::Main, prepared.object.as_ref(), None);
            self.run_plugins(&request)?;
            if self.phases(snapshot, &attributes).validates {
                Box::pin(self.validate(attributes, &request)).await?;
            }
            let conversion = self.conversion(snapshot, attributes.kind);
            self.convert_to_storage(conversion.as_deref(), attributes.kind, &prepared.value).await
        }
        .await;
        match admitted {
            Ok(stored) => Ok(Prepared { stored, ..prepared }),
            Err(status) => Err(Refusal { status, object: prepared.object }),
        }
    }

    fn prepare_create(
        &self,
        kind: &Kind,
        (namespace, uid): (&str, &str),
        mut object: Box<dyn Object>,
        (ownership, kept): (&Ownership, &OnceLock<Option<String>>),
        snapshot: &Snapshot,
    ) -> Result<Prepared, Refusal> {
        let new = NewObject {
            namespace,
            uid: uid.to_owned(),
            now: Timestamp::now(),
            name_seed: (self.name_seed)(),
        };
        let mut account = None;
        let ready = write::begin_create(kind, object.as_mut(), new)
            .map(|()| {
                account = kept
                    .get_or_init(|| self.managed_fields_of_new(kind, object.as_ref(), ownership))
                    .as_deref();
                object.prepare_create();
            })
            .and_then(|()| admission::create(&self.policy, snapshot, kind, object.as_mut(), rand::random()))
            .and_then(|additions| write::validate_create(kind, object.as_ref()).map(|()| additions))
            .and_then(|additions| {
                with_managed_fields(object.to_stored(), account).map(|value| (additions, value))
            });
        match ready {
            Ok((additions, value)) => {
                let key = kind.key(namespace, object.name()).into();
                Ok(Prepared { object, key, value, stored: Bytes::new(), additions })
            }
            Err(status) => Err(Refusal { status, object }),
        }
    }

    async fn try_create(
        &self,
        prepared: Prepared,
        snapshot: &Snapshot,
        attributes: Attributes<'_>,
        draft: &mut Draft,
    ) -> Result<Tried, Status> {
        let Prepared { object, key, value, stored, additions } = prepared;
        let mut txn =
            Txn { compares: vec![Compare::Absent(key.clone())], ops: vec![Op::Put(key.clone(), stored)] };
        txn.compares.extend(additions.compares);
        txn.ops.extend(additions.ops);
        let request = self.request(snapshot, attributes, Target::Main, object.as_ref(), None);
        let Some(response) = self.commit_within_quota(&request, txn).await? else {
            if snapshot.get(&key).is_some() {
                draft.put_back(object);
                return Ok(Tried::NameTaken(snapshot.clone()));
            }
            let object = at_revision(object, None);
            return Ok(Tried::Done(Box::new(Written { object, value, revision: None, created: true })));
        };
        match response.failed {
            None => {
                let revision = Some(response.revision);
                let object = at_revision(object, revision);
                Ok(Tried::Done(Box::new(Written { object, value, revision, created: true })))
            }
            Some(failed) => {
                draft.put_back(object);
                let newer = self.caught_up(&response).await?;
                Ok(if failed == 0 { Tried::NameTaken(newer) } else { Tried::Overtaken(newer) })
            }
        }
    }
}

/// An admission error, and the partially prepared object.
struct Refusal {
    status: Status,
    object: Box<dyn Object>,
}

/// The object as the client sent it, retained for retries if an attempt modifies it irreversibly.
struct Draft {
    original: Option<Box<dyn Object>>,
    next: Option<Box<dyn Object>>,
}

impl Draft {
    fn new(kind: &Kind, object: Box<dyn Object>, has_generated_name: bool) -> Draft {
        let original = (has_generated_name || admission::fills_in(kind)).then(|| object.clone());
        Draft { original, next: Some(object) }
    }

    fn take(&mut self) -> Box<dyn Object> {
        self.next.take().or_else(|| self.original.clone()).expect("put back before the next try")
    }

    fn put_back(&mut self, object: Box<dyn Object>) {
        self.next = Some(self.original.clone().unwrap_or(object));
    }
}
