//! State shared by a store's handles and its driver.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::command::{Txn, TxnResponse};
use crate::config::Config;
use crate::error::{ProposeError, ReadError};
use crate::history::{Commit, History, Limits};
use crate::inbox::Inbox;
use crate::machine::Machine;
use crate::membership::{ClusterId, Leadership, MemberId, Members, Progress};
use crate::snapshot_file::Meta;
use crate::state::{Revision, Snapshot};
use crate::transport::message::{Reply, Request};
use crate::transport::{self, Envelope, MessageError};
use crate::worker::Outcome;

/// Maximum total memory of writes in flight.
const BUDGET_BYTES: usize = 64 << 20;

/// Unit of that budget: a small write takes one permit, so at most 65,536 wait at a time.
const PERMIT_BYTES: usize = 1 << 10;

/// Inbox limits beyond which peer messages are dropped; important ones are retransmitted.
const MESSAGES_MAX: usize = 4_096;
const MESSAGES_BYTES_MAX: usize = 64 << 20;

pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    pub(crate) cluster: ClusterId,
    pub(crate) id: MemberId,
    /// The newest applied state.
    pub(crate) state: ArcSwap<Snapshot>,
    pub(crate) applied: watch::Sender<Revision>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) members: watch::Sender<Members>,
    /// On the leader: the members' progress, at most a few ticks old.
    pub(crate) progress: ArcSwap<Vec<Progress>>,
    pub(crate) history: History,
    pub(crate) inbox: Inbox<Input>,
    /// No other member can commit, so `state` has every acknowledged write: a local read is linearizable.
    sole_voter: AtomicBool,
    /// Total bytes of the peer messages in the inbox.
    envelope_bytes: AtomicUsize,
    /// Expiry of the leader's read lease, in nanoseconds on `clock`; zero if there is none.
    lease_until: AtomicU64,
    /// Whether the lease was used since the last check.
    lease_wanted: AtomicBool,
    /// The clock of the driver, when a driver runs.
    clock: OnceLock<Instant>,
    /// The current time in a simulation.
    #[cfg(test)]
    pub(crate) simulated_nanos: AtomicU64,
    pub(crate) counters: Counters,
    pub(crate) txn_bytes_max: usize,
    /// Permits for writes in flight, in units of [`PERMIT_BYTES`].
    budget: Arc<Semaphore>,
}

/// The driver's counters, for [`crate::Status`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) applied_index: AtomicU64,
    pub(crate) snapshot_index: AtomicU64,
    pub(crate) data_bytes: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) log_segments: AtomicU64,
    pub(crate) txns: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) sync_micros: AtomicU64,
    pub(crate) disk_full: AtomicBool,
}

/// An input to the driver.
pub(crate) enum Input {
    Propose(Proposal),
    Read(ReadRequest),
    Task(Task),
    Copy(oneshot::Sender<(Meta, Machine)>),
    /// Write a snapshot, and truncate the log.
    Compact,
    /// From another member.
    Envelope {
        envelope: Envelope,
        /// Its encoded length.
        bytes: usize,
    },
    /// A background job has ended.
    Done(Outcome),
    Shutdown,
}

/// One waiting transaction.
pub(crate) struct Proposal {
    pub(crate) txn: Txn,
    reply: oneshot::Sender<Result<TxnResponse, ProposeError>>,
    /// Released when the response is sent.
    _permit: OwnedSemaphorePermit,
}

impl Proposal {
    /// Sends the response, ignoring a caller that has gone.
    pub(crate) fn answer(self, answer: Result<TxnResponse, ProposeError>) {
        drop(self.reply.send(answer));
    }

    /// Takes the transaction out, leaving the response channel.
    pub(crate) fn take_txn(&mut self) -> Txn {
        std::mem::take(&mut self.txn)
    }
}

/// A pending membership change or leadership transfer.
pub(crate) struct Task {
    pub(crate) request: Request,
    reply: oneshot::Sender<Result<Reply, NoReply>>,
}

/// Why there is no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoReply {
    NoLeader,
    TimedOut(MemberId),
    Unknown,
    Closed,
}

impl Task {
    pub(crate) fn answer(self, answer: Result<Reply, NoReply>) {
        // The caller may have gone.
        self.reply.send(answer).ok();
    }
}

/// One waiting linearizable read.
pub(crate) struct ReadRequest {
    reply: oneshot::Sender<Result<(), ReadError>>,
    _permit: OwnedSemaphorePermit,
}

impl ReadRequest {
    pub(crate) fn answer(self, answer: Result<(), ReadError>) {
        drop(self.reply.send(answer));
    }
}

/// The receiver for a response.
pub(crate) type Answer<T, E> = oneshot::Receiver<Result<T, E>>;

impl Shared {
    pub(crate) fn new(config: &Config, cluster: ClusterId, state: Snapshot) -> Self {
        let limits = Limits {
            window: config.history_window,
            events_max: config.history_events_max,
            bytes_max: config.history_bytes_max,
        };
        Self {
            dir: config.dir.clone(),
            cluster,
            id: config.member,
            state: ArcSwap::from_pointee(state.clone()),
            applied: watch::Sender::new(state.revision),
            leadership: watch::Sender::default(),
            members: watch::Sender::default(),
            progress: ArcSwap::default(),
            history: History::new(state, limits),
            inbox: Inbox::new(),
            sole_voter: AtomicBool::new(false),
            envelope_bytes: AtomicUsize::new(0),
            lease_until: AtomicU64::new(0),
            lease_wanted: AtomicBool::new(false),
            clock: OnceLock::new(),
            #[cfg(test)]
            simulated_nanos: AtomicU64::new(0),
            counters: Counters::default(),
            txn_bytes_max: config.txn_bytes_max.min(BUDGET_BYTES),
            budget: Arc::new(Semaphore::new(BUDGET_BYTES / PERMIT_BYTES)),
        }
    }

    /// Submits a transaction to the driver, after waiting for a permit.
    pub(crate) async fn propose(
        &self,
        txn: Txn,
        bytes: usize,
    ) -> Result<Answer<TxnResponse, ProposeError>, ProposeError> {
        let permit = self.permit(bytes).await.ok_or(ProposeError::Closed)?;
        let (reply, answer) = oneshot::channel();
        let proposal = Proposal { txn, reply, _permit: permit };
        self.inbox.push(Input::Propose(proposal)).map_err(|_| ProposeError::Closed)?;
        Ok(answer)
    }

    /// Submits a task to the driver.
    pub(crate) fn submit_task(&self, request: Request) -> Result<Answer<Reply, NoReply>, NoReply> {
        let (reply, answer) = oneshot::channel();
        let task = Task { request, reply };
        self.inbox.push(Input::Task(task)).map_err(|_| NoReply::Closed)?;
        Ok(answer)
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.sole_voter.load(Ordering::Acquire)
    }

    pub(crate) fn set_sole_voter(&self, alone: bool) {
        self.sole_voter.store(alone, Ordering::Release);
    }

    /// Requests a copy of the complete state from the driver.
    pub(crate) fn copy(&self) -> Option<oneshot::Receiver<(Meta, Machine)>> {
        let (reply, answer) = oneshot::channel();
        self.inbox.push(Input::Copy(reply)).ok()?;
        Some(answer)
    }

    /// The instant from which the driver measures time.
    pub(crate) fn clock(&self) -> Instant {
        *self.clock.get_or_init(Instant::now)
    }

    fn now(&self) -> Option<Duration> {
        #[cfg(test)]
        if let nanos @ 1.. = self.simulated_nanos.load(Ordering::Relaxed) {
            return Some(Duration::from_nanos(nanos));
        }
        self.clock.get().map(Instant::elapsed)
    }

    pub(crate) fn set_lease(&self, until: Duration) {
        let nanos = u64::try_from(until.as_nanos()).unwrap_or(0);
        self.lease_until.store(nanos, Ordering::Release);
    }

    /// Whether the lease guarantees that the published state has every write acknowledged anywhere before this call.
    pub(crate) fn has_lease(&self) -> bool {
        let until = self.lease_until.load(Ordering::Acquire);
        let holds = until > 0 && self.now().is_some_and(|now| now < Duration::from_nanos(until));
        if holds {
            self.want_lease();
        }
        holds
    }

    /// Requests renewal of the lease, because reads are frequent enough to benefit.
    pub(crate) fn want_lease(&self) {
        self.lease_wanted.store(true, Ordering::Relaxed);
    }

    /// Whether the lease was used since the last call.
    pub(crate) fn is_lease_wanted(&self) -> bool {
        self.lease_wanted.swap(false, Ordering::Relaxed)
    }

    /// Requests confirmation from the driver that the state is current.
    pub(crate) async fn confirm_read(&self) -> Result<Answer<(), ReadError>, ReadError> {
        let permit = self.permit(1).await.ok_or(ReadError::Closed)?;
        let (reply, answer) = oneshot::channel();
        let request = ReadRequest { reply, _permit: permit };
        self.inbox.push(Input::Read(request)).map_err(|_| ReadError::Closed)?;
        Ok(answer)
    }

    /// Publishes a new state, then sends the responses, then wakes the watchers. A response must not wait for thousands
    /// of wake-ups, and its recipient must find its revision in the state and in the history.
    pub(crate) fn publish(
        &self,
        commits: Vec<Commit>,
        state: Snapshot,
        answers: Vec<(Proposal, TxnResponse)>,
        now: Duration,
    ) {
        let changed = !commits.is_empty();
        let mut wake = None;
        if changed {
            let old = self.state.swap(Arc::new(state.clone()));
            wake = Some((self.history.publish(commits, state.clone(), now), old));
        }
        for (proposal, response) in answers {
            proposal.answer(Ok(response));
        }
        if changed {
            self.applied.send_replace(state.revision);
        }
        if let Some((wake, _old)) = wake {
            wake.notify();
        }
    }

    /// Replaces the state with a snapshot from another member. Watchers that have missed changes end with an error.
    pub(crate) fn jump(&self, state: Snapshot) {
        let revision = state.revision;
        let old = self.state.swap(Arc::new(state.clone()));
        let wake = self.history.jump(state);
        self.applied.send_replace(revision);
        wake.notify();
        drop(old);
    }

    /// Submits a peer message to the driver.
    pub(crate) fn receive(&self, bytes: &[u8]) -> Result<(), MessageError> {
        self.take(transport::decode(self.cluster, bytes)?, bytes.len())
    }

    /// As `receive`, and checks that the message is from `sender`.
    pub(crate) fn receive_from(&self, sender: MemberId, bytes: &[u8]) -> Result<(), MessageError> {
        let envelope = transport::decode(self.cluster, bytes)?;
        if envelope.from != sender {
            return Err(MessageError::OtherSender { found: envelope.from });
        }
        self.take(envelope, bytes.len())
    }

    fn take(&self, envelope: Envelope, bytes: usize) -> Result<(), MessageError> {
        let waiting = self.envelope_bytes.load(Ordering::Relaxed);
        if self.inbox.len() >= MESSAGES_MAX || waiting > MESSAGES_BYTES_MAX {
            return Err(MessageError::Overloaded);
        }
        self.envelope_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.inbox.push(Input::Envelope { envelope, bytes }).map_err(|_| MessageError::Closed)
    }

    /// Records that a message was taken out of the inbox.
    pub(crate) fn envelope_taken(&self, bytes: usize) {
        self.envelope_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Ends all waiting writes, reads and watches. Requests still in the inbox fail as not applied.
    pub(crate) fn close(&self) {
        self.sole_voter.store(false, Ordering::Release);
        self.set_lease(Duration::ZERO);
        self.budget.close();
        for input in self.inbox.close() {
            match input {
                Input::Propose(proposal) => proposal.answer(Err(ProposeError::Closed)),
                Input::Read(request) => request.answer(Err(ReadError::Closed)),
                Input::Task(task) => task.answer(Err(NoReply::Closed)),
                Input::Copy(_)
                | Input::Compact
                | Input::Envelope { .. }
                | Input::Done(_)
                | Input::Shutdown => {}
            }
        }
        self.leadership.send_if_modified(|leadership| {
            let led = leadership.is_leader;
            *leadership = Leadership { leader: None, is_leader: false, ..*leadership };
            led
        });
        self.history.close();
    }

    /// Waits for capacity in the write budget; `None` if the store is closed.
    async fn permit(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permits = bytes.div_ceil(PERMIT_BYTES).clamp(1, BUDGET_BYTES / PERMIT_BYTES);
        let permits = u32::try_from(permits).expect("the budget has few enough units");
        self.budget.clone().acquire_many_owned(permits).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};

    use super::*;

    #[test]
    fn a_message_in_the_name_of_another_member_is_refused() {
        let cluster = ClusterId(7);
        let shared = Shared::new(&Config::new("unused"), cluster, Machine::new().snapshot());
        let message = Message { msg_type: MessageType::MsgHeartbeat, from: 2, to: 1, ..Message::default() };
        let bytes = transport::encode(cluster, &Envelope::of(message)).expect("one for others");
        let found = MemberId(2);
        assert_eq!(shared.receive_from(MemberId(3), &bytes), Err(MessageError::OtherSender { found }));
        assert_eq!(shared.inbox.len(), 0);
        assert_eq!(shared.receive_from(found, &bytes), Ok(()));
        assert_eq!(shared.inbox.len(), 1);
    }

    #[test]
    fn messages_beyond_what_may_wait_are_refused_until_some_are_taken() {
        let shared = Shared::new(&Config::new("unused"), ClusterId(7), Machine::new().snapshot());
        let beat = || Envelope::of(Message { msg_type: MessageType::MsgHeartbeat, ..Message::default() });
        for (count, bytes) in [(MESSAGES_MAX, 1), (2, MESSAGES_BYTES_MAX / 2 + 1)] {
            for _ in 0..count {
                assert_eq!(shared.take(beat(), bytes), Ok(()));
            }
            assert_eq!(shared.take(beat(), bytes), Err(MessageError::Overloaded), "{count} of {bytes} bytes");
            let mut taken = Vec::new();
            shared.inbox.take(&mut taken);
            assert_eq!(taken.len(), count);
            taken.iter().for_each(|_| shared.envelope_taken(bytes));
        }
        assert_eq!(shared.take(beat(), 1), Ok(()));
    }
}
