//! Reads and writes on behalf of callers that are already authorized.
//!
//! Each takes a linearizable state of the control plane, so it never uses the UID of a deleted namespace or a group
//! that has been replaced.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::maybe_done;
use isopod_raft_store::{ProposeError, Snapshot, Store};
use isopod_spec::key_value::{
    Invalid, Read, ReadRequest, ReadResponse, RecoverRequest, RecoverResponse, RequestId, Size, StoreList,
    Write, WriteRequest, WriteResponse, WriteResult,
};
use isopod_spec::status::{GroupResource, Reason, Status};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::command::{Action, Outcome, Refusal, Request, Session};
use crate::data::{self, Usage};
use crate::descriptor::Descriptor;
use crate::namespace::{self, Metadata, Quota};
use crate::space::Space;
use crate::supervisor::{Recovery, State};

/// How long a request waits for the group to start, or for enough members to join it.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);

pub(crate) struct Service {
    pub(crate) control: Store,
    pub(crate) state: watch::Receiver<State>,
    pub(crate) founding_requested: Arc<Notify>,
    pub(crate) recoveries: mpsc::Sender<Recovery>,
    pub(crate) space: Arc<Space>,
}

/// A namespace in a linearizable state of the control plane.
struct Scope {
    control: Snapshot,
    namespace: Metadata,
}

impl Service {
    pub(crate) async fn read(
        &self,
        namespace: &str,
        store: &str,
        request: ReadRequest,
    ) -> Result<ReadResponse, Status> {
        check(request.reads.iter().map(Read::size))?;
        let (scope, state) = self.data(namespace).await?;
        let prefix = data::store_prefix(&scope.namespace.uid, store);
        Ok(ReadResponse { results: data::read(state.as_ref(), &prefix, &request.reads) })
    }

    pub(crate) async fn list(&self, namespace: &str, after: Option<String>) -> Result<StoreList, Status> {
        let (scope, state) = self.data(namespace).await?;
        let quota_bytes = Quota::of(namespace, &scope.namespace).bytes;
        let Some(state) = state else {
            return Ok(StoreList { quota_bytes, ..StoreList::default() });
        };
        let uid = scope.namespace.uid;
        let used_bytes = Usage::read(&state, &data::usage_key(&uid)).bytes;
        let walk = tokio::task::spawn_blocking(move || data::stores(&state, &uid, after.as_deref()));
        let (stores, more) = walk.await.map_err(Status::internal)?;
        Ok(StoreList { stores, more, used_bytes, quota_bytes })
    }

    pub(crate) async fn write(
        &self,
        namespace: &str,
        store: &str,
        request: WriteRequest,
    ) -> Result<WriteResponse, Status> {
        check(request.writes.iter().map(Write::size))?;
        let scope = self.scope(namespace).await?;
        let (quota, total) = (Quota::of(namespace, &scope.namespace), Quota::total(&scope.control)?);
        let group = self.group(scope.control, true).await?;
        let id = match request.id {
            Some(id) => id,
            None => {
                RequestId { session: rand::random(), sequence: 1, since: newest(&group).await?.revision().0 }
            }
        };
        let session = id.session.map(u64::to_be_bytes).concat();
        let mut command = Request {
            session: session.clone(),
            sequence: id.sequence,
            since: id.since,
            namespace: namespace.to_owned(),
            uid: scope.namespace.uid,
            store: store.to_owned(),
            quota: quota.bytes,
            total_quota: total.bytes,
            operations: request.writes.into_iter().map(Into::into).collect(),
        };
        let no_space = self.space.refusal(&group);
        if no_space.is_some() {
            command.allow_only_deletes();
        }
        let response =
            group.propose(Action::Write(command).into_txn()).await.map_err(|error| match error {
                ProposeError::Unknown => Status::outcome_unknown(error.to_string()),
                error => unavailable(&error),
            })?;
        let result =
            |outcome: Outcome| match outcome.refusal.and_then(|refusal| Refusal::try_from(refusal).ok()) {
                None => outcome.counter.map_or(WriteResult::Done, WriteResult::Counter),
                Some(Refusal::Conflict) => WriteResult::Conflict,
                Some(Refusal::NotACounter) => WriteResult::NotACounter,
                Some(Refusal::NamespaceFull) => WriteResult::Full(quota.exceeded()),
                Some(Refusal::ClusterFull) => {
                    WriteResult::Full(no_space.clone().unwrap_or_else(|| total.exceeded()))
                }
            };
        let state = group.snapshot();
        match Session::read(&state, &session).filter(|session| session.sequence == id.sequence) {
            Some(session) => {
                let results = Some(session.outcomes.into_iter().map(result).collect());
                Ok(WriteResponse { revision: response.revision.0, results })
            }
            // Evicted between its application and this read: `results: None` would claim that it was not applied.
            None if crate::command::evicted(&state) >= response.revision.0 => {
                Err(Status::outcome_unknown("the result of the write is no longer known"))
            }
            None => Ok(WriteResponse { revision: response.revision.0, results: None }),
        }
    }

    pub(crate) async fn recover(&self, request: RecoverRequest) -> Result<RecoverResponse, Status> {
        let conflict = |message| Status { code: 409, reason: Reason::Conflict, message, details: None };
        if descriptor(&newest(&self.control).await?)?.is_none() {
            return Err(conflict("key-value has never been used: there is nothing to recover".to_owned()));
        }
        let state = self.state.borrow().clone();
        if let State::Running(group) = state
            && group.linearizable().await.is_ok()
        {
            return Err(conflict("the key-value group has a quorum: there is nothing to recover".to_owned()));
        }
        let (reply, outcome) = oneshot::channel();
        let order = Recovery { empty: request.empty, reply };
        self.recoveries
            .try_send(order)
            .map_err(|_| conflict("another recovery is in progress".to_owned()))?;
        outcome
            .await
            .map_err(|_| Status::outcome_unknown("this member is shutting down"))?
            .map_err(conflict)?;
        Ok(RecoverResponse { member: self.control.id().0 })
    }

    pub(crate) async fn current_group(&self) -> Result<Option<Store>, Status> {
        let control = newest(&self.control).await?;
        if descriptor(&control)?.is_none() {
            return Ok(None);
        }
        let group = self.group(control, false).await?;
        newest(&group).await?;
        Ok(Some(group))
    }

    async fn scope(&self, name: &str) -> Result<Scope, Status> {
        let control = newest(&self.control).await?;
        let missing = || Status::not_found(GroupResource { group: "", resource: "namespaces" }, name);
        Ok(Scope { namespace: namespace::find(&control, name)?.ok_or_else(missing)?, control })
    }

    /// The namespace, and the data with every acknowledged write; `None` if there has been none in this cluster.
    ///
    /// Both groups confirm their states at the same time. Each state is at least as new as the request, so their order does
    /// not matter, provided that the control plane still names the group that was read.
    async fn data(&self, namespace: &str) -> Result<(Scope, Option<Snapshot>), Status> {
        let known = descriptor(&self.control.snapshot()).ok().flatten();
        let running = self.ready(known, false).ok();
        let mut early = pin!(maybe_done(async { Some(newest(running.as_ref()?).await) }));
        let mut scope = pin!(self.scope(namespace));
        // Cancel-safe: both are pinned outside.
        let scope = tokio::select! {
            scope = &mut scope => scope?,
            () = &mut early => scope.await?,
        };
        let Some(current) = descriptor(&scope.control)? else { return Ok((scope, None)) };
        if known == Some(current) {
            early.as_mut().await;
            if let Some(state) = early.take_output().flatten() {
                return Ok((scope, Some(state?)));
            }
        }
        let state = newest(&self.group(scope.control.clone(), false).await?).await?;
        Ok((scope, Some(state)))
    }

    /// The running group that the descriptor names. The first write triggers its founding.
    async fn group(&self, mut control: Snapshot, for_write: bool) -> Result<Store, Status> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let descriptor = descriptor(&control)?;
            if descriptor.is_none() {
                self.founding_requested.notify_one();
            }
            match self.ready(descriptor, for_write) {
                Ok(group) => return Ok(group),
                Err(reason) if Instant::now() >= deadline => return Err(unavailable(&reason)),
                Err(_) => tokio::time::sleep(POLL).await,
            }
            control = self.control.snapshot();
        }
    }

    fn ready(&self, descriptor: Option<Descriptor>, for_write: bool) -> Result<Store, String> {
        let group = match self.state.borrow().clone() {
            State::Stopped(reason) => return Err(reason.to_string()),
            State::Running(group) => group,
        };
        let (members, control) =
            (group.members().borrow().clone(), self.control.members().borrow().voters.clone());
        if descriptor.map(|descriptor| descriptor.group) != Some(group.cluster())
            || !members.contains(group.id())
        {
            return Err("this member is waiting for the data from the other members".to_owned());
        }
        // Otherwise the founder alone would acknowledge writes, and one lost disk would lose them.
        let copies = control.iter().filter(|voter| members.voters.contains(voter)).count();
        if for_write && copies * 2 <= control.len() {
            return Err(format!(
                "only {copies} of {} members replicate it, and writes need a majority: upgrade or start the others",
                control.len()
            ));
        }
        Ok(group)
    }
}

fn check(mut sizes: impl Iterator<Item = Result<Size, Invalid>>) -> Result<(), Status> {
    let total = sizes.try_fold(Size::default(), |total, size| total.plus(size?));
    total.map(drop).map_err(|invalid| Status::bad_request(invalid.to_string()))
}

fn descriptor(control: &Snapshot) -> Result<Option<Descriptor>, Status> {
    Descriptor::read(control).map_err(|error| unavailable(&error))
}

async fn newest(store: &Store) -> Result<Snapshot, Status> {
    store.linearizable().await.map_err(|error| unavailable(&error))
}

fn unavailable(cause: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("key-value is unavailable: {cause}"))
}
