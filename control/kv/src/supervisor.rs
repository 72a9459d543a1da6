//! Runs this member's part of the key-value Raft group: founds it, joins it, restarts it and replaces it.
//!
//! Nothing is opened until the descriptor exists. No failure here ends the member: it is logged, shown to callers and
//! retried.

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use isopod_cluster::membership::holds;
use isopod_cluster::membership::record::{DesiredState, MemberStore};
use isopod_cluster::membership::upgrade::{KeyValueStatus, Upgrades};
use isopod_cluster::peers::{Peers, StoreInbound};
use isopod_raft_store::{
    BackupError, ClusterId, Compare, Driver, DriverError, Founding, KeyRange, OpenError, ProposeError,
    ReadError, Snapshot, Store, Timing, Txn,
};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::descriptor::{self, Descriptor};
use crate::space::Space;
use crate::{changes, command, members, sweeper};

const MIN_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(30);

/// The state of the group on this member, as seen by requests.
#[derive(Clone)]
pub(crate) enum State {
    /// It is not running, for this reason.
    Stopped(Arc<str>),
    Running(Store),
}

/// An administrator's request to found a new group.
pub(crate) struct Recovery {
    pub(crate) empty: bool,
    pub(crate) reply: oneshot::Sender<Result<(), String>>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Descriptor(#[from] descriptor::Error),
    #[error("cannot open the key-value data")]
    Open(#[from] OpenError),
    #[error("the key-value group stopped")]
    Driver(#[from] DriverError),
    #[error("cannot found the key-value group")]
    Create(#[from] BackupError),
    #[error("cannot read the control plane's state")]
    Read(#[from] ReadError),
    #[error("cannot record the key-value group")]
    Propose(#[from] ProposeError),
    #[error("cannot record the key-value group: the members changed at the same time")]
    Raced,
    #[error("this member is joining or leaving the cluster")]
    NotAMember,
    #[error(
        "{} is missing: put it back from a backup, or discard all key-value data with `isopod kv recover --empty`",
        .0.display()
    )]
    Missing(PathBuf),
    #[error("the key-value group panicked")]
    Panicked,
}

/// Runs the group. See [`crate::new`].
pub struct Supervisor {
    pub(crate) group: Group,
    pub(crate) recoveries: mpsc::Receiver<Recovery>,
    /// Fetches the other members' status.
    pub(crate) members: Option<Upgrades>,
}

pub(crate) struct Group {
    pub(crate) control: Store,
    pub(crate) peers: Peers,
    /// Has one subdirectory for each group that this member has been part of, named by its id.
    pub(crate) directory: PathBuf,
    pub(crate) timing: Timing,
    /// The next start sets the local data aside and fetches it from the other members.
    pub(crate) reseed: bool,
    pub(crate) state: watch::Sender<State>,
    /// Notified when a write is waiting for the group to be founded.
    pub(crate) founding_requested: Arc<Notify>,
    pub(crate) space: Arc<Space>,
}

impl Supervisor {
    /// Adds the group to the member's status, and makes writes respect the members' disk reserves.
    #[doc(hidden)]
    #[must_use]
    pub fn with_members(self, members: &Upgrades) -> Supervisor {
        let Group { control, state, space, .. } = &self.group;
        space.measure.get_or_init(|| Box::new(members.disk_space()));
        let (control, state, space) = (control.clone(), state.subscribe(), Arc::clone(space));
        members.report_key_value(Box::new(move || {
            let state = state.borrow().clone();
            status(&control, &state, &space)
        }));
        Supervisor { members: Some(members.clone()), ..self }
    }

    /// Runs until `shutdown`.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        let Some(members) = self.members.take() else { return Box::pin(self.supervise(shutdown)) };
        let (own, space) = (self.group.control.id(), Arc::clone(&self.group.space));
        Box::pin(async move {
            // Cancel-safe: `follow` only reads, and never ends.
            tokio::select! {
                () = Box::pin(self.supervise(shutdown)) => {}
                never = space.follow(own, &members) => match never {},
            }
        })
    }

    async fn supervise(mut self, shutdown: CancellationToken) {
        let control = self.group.control.clone();
        while !shutdown.is_cancelled() {
            let (state, stop) = (control.snapshot(), CancellationToken::new());
            let interruption = async {
                let _stop = stop.drop_guard_ref();
                // Cancel-safe: all three only wait.
                tokio::select! {
                    () = shutdown.cancelled() => None,
                    () = descriptor_changed(&control, &state) => None,
                    Some(recovery) = self.recoveries.recv() => Some(recovery),
                }
            };
            let (recovery, ()) =
                tokio::join!(interruption, self.group.keep_running(&state, &stop, &shutdown));
            if let Some(Recovery { empty, reply }) = recovery
                && let Some(outcome) = shutdown.run_until_cancelled(self.group.recover(empty)).await
            {
                drop(reply.send(outcome.map_err(|error| isopod_retry::chain(&error))));
            }
        }
        self.group.stopped("this member is shutting down");
    }
}

fn status(control: &Store, state: &State, space: &Space) -> KeyValueStatus {
    let (mut status, mut data_bytes) = (KeyValueStatus::default(), 0);
    status.in_use = control.snapshot().get(descriptor::KEY).is_some();
    match state {
        State::Stopped(reason) => status.error = status.in_use.then(|| reason.to_string()),
        State::Running(group) => {
            let now = group.status();
            status.is_voter = group.members().borrow().voters.contains(&group.id());
            (status.has_leader, status.is_leader) =
                (now.leadership.leader.is_some(), now.leadership.is_leader);
            (status.revision, data_bytes) = (now.revision.0, now.data_bytes);
        }
    }
    status.lacks_space = space.lacks(data_bytes);
    status
}

/// A watch also ends when it falls behind the history, which is no reason to restart the group.
async fn descriptor_changed(control: &Store, since: &Snapshot) {
    let modified = |state: &Snapshot| state.get(descriptor::KEY).map(|entry| entry.modified);
    loop {
        let state = control.snapshot();
        if modified(&state) != modified(since) {
            return;
        }
        changes::after(control, KeyRange::key(descriptor::KEY), &state).await;
    }
}

impl Group {
    /// Runs the action that the descriptor in `control` requires, with retries, until `stop`.
    async fn keep_running(
        &mut self,
        control: &Snapshot,
        stop: &CancellationToken,
        shutdown: &CancellationToken,
    ) {
        let mut backoff = isopod_retry::Backoff::new(MIN_RETRY, MAX_RETRY);
        while !stop.is_cancelled() {
            let started = Instant::now();
            let outcome = AssertUnwindSafe(self.run_once(control, stop, shutdown)).catch_unwind().await;
            let Err(error) = outcome.unwrap_or(Err(Error::Panicked)) else { return stop.cancelled().await };
            let message = isopod_retry::chain(&error);
            if self.stopped(&message) && !matches!(error, Error::Raced | Error::NotAMember) {
                tracing::error!(error = message, "key-value is unavailable on this member; retrying");
            }
            if started.elapsed() > MAX_RETRY {
                backoff.reset();
            }
            stop.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
        }
    }

    /// Founding ignores `stop`, so that a member that loses the race gets to delete its directory.
    async fn run_once(
        &mut self,
        control: &Snapshot,
        stop: &CancellationToken,
        shutdown: &CancellationToken,
    ) -> Result<(), Error> {
        match Descriptor::read(control)? {
            Some(descriptor) if descriptor.cluster == self.control.cluster() => {
                self.serve(descriptor, stop).await
            }
            Some(inherited) => {
                shutdown.run_until_cancelled(self.take_over(inherited)).await.unwrap_or(Ok(()))
            }
            None if stop.run_until_cancelled(self.founding_requested.notified()).await.is_none() => Ok(()),
            None => shutdown.run_until_cancelled(self.found(None, None)).await.unwrap_or(Ok(())),
        }
    }

    async fn serve(&mut self, descriptor: Descriptor, stop: &CancellationToken) -> Result<(), Error> {
        let (store, driver) = self.open(descriptor.group).await?;
        self.report_unused_directories(descriptor.group);
        let (control, records) = (self.control.clone(), MemberStore::of(&self.control));
        let is_removed = move |member| records.is_removed(&control.snapshot(), member);
        let inbound = Arc::new(StoreInbound { store: store.clone(), is_removed });
        let driver = driver.beside(self.peers.clone().run_handed_over(inbound));
        self.state.send_replace(State::Running(store.clone()));
        // Cancel-safe: the background tasks never end, and resume from the stored state next time.
        let outcome = tokio::select! {
            outcome = driver.run(stop.clone()) => outcome,
            never = members::follow_addresses(&self.control, &self.peers) => match never {},
            never = members::reconcile(&self.control, &store, descriptor) => match never {},
            never = self.space.reclaim(&store) => match never {},
            never = sweeper::run(&self.control, &store) => match never {},
        };
        self.stopped("the key-value group is restarting");
        match outcome {
            Err(DriverError::Removed { .. }) => drop(self.stopped(&Error::NotAMember.to_string())),
            Err(error @ (DriverError::Diverged { .. } | DriverError::Forgot { .. })) => {
                self.reseed = true;
                return Err(error.into());
            }
            outcome => outcome?,
        }
        Ok(())
    }

    /// Opens the directory, or creates it as that of a joining member. It never founds a group.
    async fn open(&mut self, group: ClusterId) -> Result<(Store, Driver), Error> {
        let mut config = self.config(group);
        let has_others = holds::all(&self.control.snapshot()).iter().any(|voter| *voter != config.member);
        if !has_others && !config.dir.exists() {
            return Err(Error::Missing(config.dir));
        }
        if std::mem::take(&mut self.reseed) && has_others {
            config.founding = Founding::Reseed;
        }
        let transport = Arc::new(self.peers.clone());
        let opened = Store::open_with_procedure(config, self.timing, command::apply, transport).await;
        self.reseed = matches!(opened, Err(OpenError::Damaged { .. }));
        Ok(opened?)
    }

    /// After `snapshot restore` or `--force-new-cluster`, the first member of the new cluster founds a new group.
    async fn take_over(&self, inherited: Descriptor) -> Result<(), Error> {
        self.stopped("the key-value data is being taken over from the previous cluster");
        let records = MemberStore::of(&self.control).all(&self.control.linearizable().await?);
        if records.keys().next() != Some(&self.control.id()) {
            return Err(Error::NotAMember);
        }
        let source = self.config(inherited.group).dir;
        if source.exists() {
            match self.found(Some(inherited), Some(source.clone())).await {
                Err(Error::Create(BackupError::Nothing { .. })) => {}
                outcome => return outcome,
            }
        }
        tracing::warn!(
            directory = %source.display(),
            "this member has no key-value data of the previous cluster: all stores start empty"
        );
        self.found(Some(inherited), None).await
    }

    async fn recover(&self, empty: bool) -> Result<(), Error> {
        let current = Descriptor::read(&self.control.linearizable().await?)?;
        let source = current.filter(|_| !empty).map(|current| self.config(current.group).dir);
        match source {
            Some(source) if !source.exists() => Err(Error::Missing(source)),
            source => self.found(current, source).await,
        }
    }

    /// Founds a group with this member as its only voter, and names it in the descriptor if that is still `current`.
    async fn found(&self, current: Option<Descriptor>, source: Option<PathBuf>) -> Result<(), Error> {
        let (own, records) = (self.control.id(), MemberStore::of(&self.control));
        let control = self.control.linearizable().await?;
        if Descriptor::read(&control)? != current {
            return Err(Error::Raced);
        }
        if records.get(&control, own).is_none_or(|(record, _)| record.standing != DesiredState::Stays) {
            return Err(Error::NotAMember);
        }
        let group = ClusterId(rand::random());
        let (config, directory) = (self.config(group), self.config(group).dir);
        let create = move || isopod_raft_store::create_from(&config, source.as_deref(), Some(command::apply));
        tokio::task::spawn_blocking(create).await.map_err(|_| Error::Panicked)??;
        let others = holds::all(&control).into_iter().filter(|member| *member != own);
        let mut ops = vec![Descriptor::put(group, self.control.cluster()), holds::put(own)];
        ops.extend(others.map(holds::delete));
        let compares = vec![
            Descriptor::unchanged(current),
            Compare::RangeUnchanged(records.range(), control.revision()),
        ];
        let error = match self.control.propose(Txn { compares, ops }).await {
            Ok(response) if response.held() => {
                tracing::info!(%group, "founded the key-value group");
                return Ok(());
            }
            // The descriptor write may still commit and name this directory.
            Err(ProposeError::Unknown) => return Err(ProposeError::Unknown.into()),
            Ok(_) => Error::Raced,
            Err(error) => error.into(),
        };
        // If this fails, the directory is reported as unused.
        drop(tokio::fs::remove_dir_all(directory).await);
        Err(error)
    }

    fn config(&self, group: ClusterId) -> isopod_raft_store::Config {
        config(&self.directory, group, &self.control)
    }

    /// Only the operator deletes a replaced group's data: it may hold writes that the recovery lost.
    fn report_unused_directories(&self, group: ClusterId) {
        let entries = std::fs::read_dir(&self.directory).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_name() != *group.to_string()) {
            tracing::warn!(
                directory = %entry.path().display(),
                "this key-value data is not in use; delete it when you no longer need it"
            );
        }
    }

    /// Returns whether the reason is new.
    fn stopped(&self, reason: &str) -> bool {
        let old = self.state.send_replace(State::Stopped(reason.into()));
        !matches!(old, State::Stopped(old) if *old == *reason)
    }
}

fn config(directory: &Path, group: ClusterId, control: &Store) -> isopod_raft_store::Config {
    isopod_raft_store::Config {
        member: control.id(),
        cluster: Some(group),
        founding: Founding::Join,
        // Nothing watches this store.
        history_events_max: 0,
        snapshot_after_bytes: 32 << 20,
        // The largest request with its framing; a log segment is twice that.
        txn_bytes_max: isopod_spec::key_value::MAX_BATCH_BYTES + (64 << 10),
        segment_bytes: 0,
        ..isopod_raft_store::Config::new(directory.join(group.to_string()))
    }
}
