//! The store's public handle.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::command::{Procedure, Txn, TxnResponse};
use crate::config::Config;
use crate::disk::{Disk, LocalDisk};
use crate::driver::Driver;
use crate::error::{MembershipError, OpenError, ProposeError, ReadError, TransferError};
use crate::history::NoState;
use crate::machine::Machine;
use crate::membership::{ClusterId, Leadership, MemberId, Members, MembershipChange, Progress};
use crate::open;
use crate::shared::{Input, NoReply, Shared};
use crate::snapshot_file::Meta;
use crate::state::{KeyRange, Revision, Snapshot};
use crate::timing::Timing;
use crate::transport::message::{Reply, Request};
use crate::transport::{Alone, MessageError, Transport};
use crate::watch::{Watch, WatchEnd};

/// A handle of an open store. Cloning is cheap.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

/// Sizes and counters for metrics and `/readyz`.
#[derive(Debug, Clone)]
pub struct Status {
    /// The revision applied here.
    pub revision: Revision,
    /// Keys in the store.
    pub keys: usize,
    /// Bytes of all keys and values.
    pub data_bytes: u64,
    /// The current leadership.
    pub leadership: Leadership,
    /// The last Raft entry applied here.
    pub applied_index: u64,
    /// The last Raft entry in the newest snapshot on disk.
    pub snapshot_index: u64,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// Files of the log.
    pub log_segments: u64,
    /// The disk is full: writes are refused until there is space.
    pub disk_full: bool,
    /// Transactions applied since the store was opened.
    pub txns: u64,
    /// Raft entries that held those transactions; the ratio is the average batch size.
    pub entries: u64,
    /// Number of log syncs since the store was opened.
    pub syncs: u64,
    /// Total duration of those syncs.
    pub sync_time: Duration,
    /// The oldest revision that watches and lists may request.
    pub history_floor: Revision,
    /// Events in the history.
    pub history_events: usize,
    /// Upper bound of the history's memory use.
    pub history_bytes: usize,
    /// Open watches.
    pub watchers: usize,
}

impl Store {
    /// Opens or creates the directory, recovers the state, and returns the handle and the driver to run. For a sole
    /// member, the state immediately has every acknowledged write; with more members, those known to be committed.
    pub async fn open(config: Config) -> Result<(Self, Driver), OpenError> {
        Self::open_with(config, Arc::new(Alone)).await
    }

    /// As [`open`](Self::open), with a transport to the other members.
    pub async fn open_with(
        config: Config,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        Self::open_timed(config, Timing::DEFAULT, transport).await
    }

    /// As [`open_with`](Self::open_with), with another heartbeat interval and election timeout.
    pub async fn open_timed(
        config: Config,
        timing: Timing,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        Self::open_local(config, timing, None, transport).await
    }

    /// As [`open_timed`](Self::open_timed), for a store whose transactions are computed by a [`Procedure`]. Every member
    /// must always open its directory with the same one.
    pub async fn open_with_procedure(
        config: Config,
        timing: Timing,
        procedure: Procedure,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        Self::open_local(config, timing, Some(procedure), transport).await
    }

    async fn open_local(
        config: Config,
        timing: Timing,
        procedure: Option<Procedure>,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        let opening = tokio::task::spawn_blocking(move || {
            let disk = LocalDisk::open(&config.dir)?;
            Self::assemble(&config, timing, procedure, Arc::new(disk), transport)
        });
        opening.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }

    /// As [`open`](Self::open), with the caller's disk and transport; blocks while it reads.
    pub fn open_on(
        config: &Config,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        Self::assemble(config, Timing::DEFAULT, None, disk, transport)
    }

    /// As [`open_timed`](Self::open_timed), on the caller's disk.
    pub async fn open_timed_on(
        config: Config,
        timing: Timing,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        let opening =
            tokio::task::spawn_blocking(move || Self::assemble(&config, timing, None, disk, transport));
        opening.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }

    fn assemble(
        config: &Config,
        timing: Timing,
        procedure: Option<Procedure>,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Result<(Self, Driver), OpenError> {
        let (shared, member) = open::open(config, timing, procedure, disk.clone(), rand::random())?;
        let driver = Driver::new(shared.clone(), member, disk, transport);
        Ok((Self { shared }, driver))
    }

    /// A handle of a store that a test drives by itself.
    #[cfg(test)]
    pub(crate) fn of(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Proposes one transaction, on any member. Returns once it is applied locally (and so durable on a quorum), so
    /// later local reads see it. Concurrent calls share a batch. A cancelled call may still take effect. Waits while
    /// too many writes are in flight, and for several seconds while there is no leader.
    pub async fn propose(&self, txn: Txn) -> Result<TxnResponse, ProposeError> {
        let (bytes, max) = (txn.size_bytes(), self.shared.txn_bytes_max);
        if bytes > max {
            return Err(ProposeError::TooLarge { bytes, max });
        }
        if let Some(key) = duplicate_key(&txn) {
            return Err(ProposeError::DuplicateKey { key });
        }
        let answer = self.shared.propose(txn, bytes).await?;
        answer.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// State of this member now; may lag behind the leader.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::clone(&self.shared.state.load())
    }

    /// State that includes every write acknowledged before the call, on any member.
    pub async fn linearizable(&self) -> Result<Snapshot, ReadError> {
        if !self.shared.is_sole_voter() && !self.shared.has_lease() {
            let answer = self.shared.confirm_read().await?;
            answer.await.unwrap_or(Err(ReadError::Closed))?;
        }
        Ok(self.snapshot())
    }

    /// The state at a past revision, while the history retains it. Cheap for recent or recently requested revisions;
    /// otherwise it undoes all later changes.
    pub fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, ReadError> {
        let now = self.snapshot();
        if now.revision == revision {
            return Ok(now);
        }
        self.shared.history.snapshot_at(revision).map_err(|error| match error {
            NoState::Compacted { oldest } => ReadError::Compacted { revision, oldest },
            NoState::Future { latest } => ReadError::Future { revision, latest },
        })
    }

    /// Waits until this member has applied `revision`; `Future` when it has not within `timeout`.
    pub async fn wait_applied(&self, revision: Revision, timeout: Duration) -> Result<Snapshot, ReadError> {
        let mut applied = self.shared.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= revision);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(_)) => Ok(self.snapshot()),
            Ok(Err(_)) => Err(ReadError::Closed),
            Err(_) => Err(ReadError::Future { revision, latest: self.snapshot().revision }),
        }
    }

    /// Changes of the range after `from` (exclusive). `from` may be in the future; earlier changes are then skipped.
    pub fn watch(&self, range: KeyRange, from: Revision) -> Result<Watch, WatchEnd> {
        let cursor = self.shared.history.subscribe(range, from)?;
        Ok(Watch::new(self.shared.clone(), cursor))
    }

    /// Like [`Self::watch`], but it may omit changes whose old and new values both lack the index term `term`, and is
    /// not woken by them.
    pub fn watch_of(&self, term: u64, range: KeyRange, from: Revision) -> Result<Watch, WatchEnd> {
        let cursor = self.shared.history.subscribe_to(range, Some(term), from)?;
        Ok(Watch::new(self.shared.clone(), cursor))
    }

    /// Subscribes to the current leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
    }

    /// This member's ID.
    pub fn id(&self) -> MemberId {
        self.shared.id
    }

    /// The cluster it belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    /// Subscribes to the membership, as this member applies it.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.shared.members.subscribe()
    }

    /// The members' replication progress on the leader; empty on other members.
    pub fn progress(&self) -> Vec<Progress> {
        Vec::clone(&self.shared.progress.load())
    }

    /// Changes the membership, from any member; returns once the change is applied locally. Adding an existing learner
    /// or promoting a voter is a successful no-op. A leader that is being removed transfers leadership first.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), MembershipError> {
        let member = change.member();
        match self.submit_task(Request::Change(change)).await {
            Ok(Reply::Done) => Ok(()),
            Ok(Reply::NotAMember) => Err(MembershipError::NotAMember { member }),
            Ok(Reply::IsAVoter) => Err(MembershipError::IsAVoter { member }),
            Ok(Reply::LastVoter) => Err(MembershipError::LastVoter { member }),
            Ok(Reply::Behind(entries)) => Err(MembershipError::Behind { member, entries }),
            Ok(Reply::QuorumAtRisk) => Err(MembershipError::QuorumAtRisk),
            Err(NoReply::NoLeader) => Err(MembershipError::NoLeader),
            Err(NoReply::Closed) => Err(MembershipError::Closed),
            Ok(_) | Err(NoReply::Unknown | NoReply::TimedOut(_)) => Err(MembershipError::Unknown),
        }
    }

    /// Transfers leadership to another voter; `None` selects the most up-to-date one. Returns the new leader.
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<MemberId, TransferError> {
        match self.submit_task(Request::Transfer(to)).await {
            Ok(Reply::Moving(to)) => Ok(to),
            Ok(Reply::NoOtherVoter) => Err(TransferError::NoOtherVoter),
            Ok(_) => {
                Err(to.map_or(TransferError::NoOtherVoter, |member| TransferError::NotAVoter { member }))
            }
            Err(NoReply::TimedOut(to)) => Err(TransferError::TimedOut { to }),
            Err(NoReply::NoLeader | NoReply::Unknown) => Err(TransferError::NoLeader),
            Err(NoReply::Closed) => Err(TransferError::Closed),
        }
    }

    /// Triggers a snapshot and log truncation on this member, which frees the disk space of deleted values. Returns
    /// immediately.
    #[doc(hidden)]
    pub fn compact(&self) {
        // A closed store writes nothing.
        drop(self.shared.inbox.push(Input::Compact));
    }

    /// Requests a copy of the complete state from the driver.
    pub(crate) fn copy(&self) -> Option<oneshot::Receiver<(Meta, Machine)>> {
        self.shared.copy()
    }

    async fn submit_task(&self, request: Request) -> Result<Reply, NoReply> {
        let answer = self.shared.submit_task(request)?;
        answer.await.unwrap_or(Err(NoReply::Unknown))
    }

    /// Handles a message that another member's [`Transport`] sent to this one.
    pub fn receive(&self, message: &[u8]) -> Result<(), MessageError> {
        self.shared.receive(message)
    }

    /// As [`receive`](Self::receive), for a transport that authenticates the sender: a message that claims another
    /// sender is rejected.
    pub fn receive_from(&self, sender: MemberId, message: &[u8]) -> Result<(), MessageError> {
        self.shared.receive_from(sender, message)
    }

    /// Sizes and counters for metrics and `/readyz`.
    pub fn status(&self) -> Status {
        let state = self.shared.state.load();
        let history = self.shared.history.sizes();
        let counters = &self.shared.counters;
        Status {
            revision: state.revision,
            keys: state.map.len(),
            data_bytes: counters.data_bytes.load(Ordering::Relaxed),
            leadership: *self.shared.leadership.borrow(),
            applied_index: counters.applied_index.load(Ordering::Relaxed),
            snapshot_index: counters.snapshot_index.load(Ordering::Relaxed),
            log_bytes: counters.log_bytes.load(Ordering::Relaxed),
            log_segments: counters.log_segments.load(Ordering::Relaxed),
            disk_full: counters.disk_full.load(Ordering::Relaxed),
            txns: counters.txns.load(Ordering::Relaxed),
            entries: counters.entries.load(Ordering::Relaxed),
            syncs: counters.syncs.load(Ordering::Relaxed),
            sync_time: Duration::from_micros(counters.sync_micros.load(Ordering::Relaxed)),
            history_floor: history.floor,
            history_events: history.events,
            history_bytes: history.bytes,
            watchers: history.watchers,
        }
    }

    /// The directory it was opened with.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }
}

/// A key that two ops change.
fn duplicate_key(txn: &Txn) -> Option<Bytes> {
    if txn.ops.len() < 2 {
        return None;
    }
    let mut keys: Vec<&Bytes> = txn.ops.iter().map(|op| op.key()).collect();
    keys.sort_unstable();
    keys.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0].clone())
}
