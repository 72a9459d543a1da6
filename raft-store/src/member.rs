//! One Raft participant, without threads or a clock: it takes inputs and the current time, and returns the syncs and
//! other work to perform. The driver's thread or a simulation runs it.
//!
//! Invariants: `snapshot <= applied <= committed <= durable` (as indexes); a proposal is acknowledged only after its
//! entry was applied, and an entry is applied only when it is durable on a quorum.

mod apply;
mod changes;
mod compaction;
mod compare;
mod fetch;
mod forwards;
#[cfg(test)]
pub(crate) mod inspect;
mod join;
mod leaving;
mod messaging;
mod observe;
mod proposals;
mod reads;
mod requests;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{ConfState, Message};
use raft::{RawNode, Ready, StateRole};

use crate::config::Config;
use crate::disk::DiskError;
use crate::error::{DriverError, ProposeError, ReadError};
use crate::log::frame::Position;
use crate::log::{Log, Unsynced};
use crate::machine::Machine;
use crate::membership::{ClusterId, MemberId};
use crate::mutant::{self, Mutant};
use crate::raft_logger;
use crate::shared::{Input, Shared};
use crate::snapshot_file::Meta;
use crate::timing::Timing;
use crate::transport::Envelope;
use compaction::Compaction;
use compare::StateHashes;
use fetch::Incoming;
use forwards::Forwards;
use join::Joining;
use proposals::Proposals;
use reads::Reads;
use requests::PeerRequests;
use snapshots::Outgoing;

pub(crate) use changes::change_of;
pub(crate) use join::JOINING_FILE;

pub(crate) use crate::timing::{ELECTION_TICKS, TICK};

#[cfg(test)]
const CAMPAIGN_TICKS: std::ops::Range<usize> = Timing::DEFAULT.campaign_ticks();
/// How long a new leader waits for its first responses. They take a round trip, which may exceed the election timeout; later
/// ones arrive a heartbeat apart at any distance.
const FIRST_RESPONSES: Duration = Duration::from_millis(600);
/// From the second consecutive election on, the timeout doubles each time, at most this many times. Votes wait for a
/// sync, so with slow disks no election would otherwise finish.
const BACKOFF_DOUBLINGS_MAX: u64 = 3;

/// Approximate maximum size of a message with entries; larger ones would delay the heartbeats behind them.
const MESSAGE_BYTES: u64 = 256 << 10;

/// Maximum unacknowledged messages per member; together they are smaller than a transport's queue.
const INFLIGHT_MESSAGES: usize = 64;

/// Maximum bytes of committed entries applied at a time.
const APPLY_BYTES: u64 = 16 << 20;

/// The state that [`crate::open`] read from the directory.
pub(crate) struct Parts {
    pub(crate) machine: Machine,
    pub(crate) log: Log,
    /// Metadata of the newest snapshot.
    pub(crate) meta: Meta,
    pub(crate) applied: Position,
    /// The configuration after the last applied entry.
    pub(crate) conf_state: ConfState,
    /// Distinguishes this run of the member from its other runs.
    pub(crate) run: u64,
    /// Whether the directory is marked as not yet admitted.
    pub(crate) is_joining: bool,
}

pub(crate) struct Member {
    node: RawNode<Log>,
    timing: Timing,
    machine: Machine,
    shared: Arc<Shared>,
    cluster: ClusterId,
    conf_state: ConfState,
    applied: Position,
    proposals: Proposals,
    forwards: Forwards,
    peer_requests: PeerRequests,
    reads: Reads,
    compaction: Compaction,
    run: u64,
    joining: Joining,
    /// Whether the directory is marked as not yet admitted.
    is_marked: bool,
    /// Whether this member was admitted during this run.
    was_admitted: bool,
    /// Number of times that it has requested admission again.
    rejoin_count: u64,
    /// When the last message from each member arrived.
    heard_at: BTreeMap<MemberId, Duration>,
    /// The last term with a known leader, and the ticks withheld from Raft since its last tick.
    led_term: u64,
    held_ticks: u64,
    /// When the term or its leader last changed.
    leadership_changed_at: Duration,
    /// Empty members that this one admitted as the leader, each with its run.
    admitted_runs: BTreeMap<MemberId, u64>,
    hashes: StateHashes,
    incoming: Option<Incoming>,
    outgoing_snapshots: Outgoing,
    /// Members for which no snapshot could be offered; Raft is still waiting for that result.
    refused_snapshots: Vec<MemberId>,
    outgoing: Vec<Envelope>,
    /// When `progress` was last published; `None` publishes it immediately.
    progress_published_at: Option<Duration>,
    /// Set while the disk is full: the time of the next attempt.
    full_until: Option<Duration>,
    /// A Raft `Ready` that is waiting for disk space.
    unwritten: Option<Ready>,
    /// Written and not known to be durable, in the order of the log.
    unsynced: VecDeque<Written>,
    /// Set on shutdown: the deadline for transferring leadership.
    stop_deadline: Option<Duration>,
    /// The term in which this member transferred leadership in order to stop.
    handed_over_in: Option<u64>,
    /// When it last transferred leadership because of a full disk.
    moved_at: Duration,
    /// Since when the leader has assumed that this member's log is longer than it is.
    ahead_since: Option<Duration>,
    /// The time of the first step.
    opened_at: Option<Duration>,
    now: Duration,
}

/// A `Ready` that is completely written.
struct Written {
    /// Sequence number of its last frame.
    sequence: u64,
    number: u64,
    /// To be sent when it is durable.
    messages: Vec<Message>,
}

impl Member {
    pub(crate) fn new(
        config: &Config,
        timing: Timing,
        shared: Arc<Shared>,
        parts: Parts,
    ) -> Result<Self, raft::Error> {
        let Parts { machine, log, meta, applied, conf_state, run, is_joining } = parts;
        let options = raft::Config {
            id: config.member.0,
            election_tick: timing.election_ticks,
            min_election_tick: timing.campaign_ticks().start,
            max_election_tick: timing.campaign_ticks().end,
            heartbeat_tick: timing.heartbeat_ticks,
            applied: applied.index,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: INFLIGHT_MESSAGES,
            max_committed_size_per_ready: APPLY_BYTES,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };
        let proposals = Proposals::new(log.segment_bytes());
        let node = RawNode::new(&options, log, &raft_logger::logger())?;
        let member = Self {
            led_term: node.raft.term,
            held_ticks: 0,
            node,
            timing,
            machine,
            shared,
            cluster: meta.cluster,
            conf_state,
            applied,
            proposals,
            forwards: Forwards::new(config.member, run),
            peer_requests: PeerRequests::default(),
            reads: Reads::new(run),
            compaction: Compaction::new(meta.position.index, config.snapshot_after_bytes),
            run,
            joining: if is_joining { Joining::Requesting(Duration::ZERO) } else { Joining::Joined },
            heard_at: BTreeMap::new(),
            leadership_changed_at: Duration::ZERO,
            is_marked: is_joining,
            was_admitted: false,
            rejoin_count: 0,
            admitted_runs: BTreeMap::new(),
            hashes: StateHashes::default(),
            incoming: None,
            outgoing_snapshots: Outgoing::default(),
            refused_snapshots: Vec::new(),
            outgoing: Vec::new(),
            progress_published_at: None,
            full_until: None,
            unwritten: None,
            unsynced: VecDeque::new(),
            stop_deadline: None,
            handed_over_in: None,
            moved_at: Duration::ZERO,
            ahead_since: None,
            opened_at: None,
            now: Duration::ZERO,
        };
        member.publish_counters();
        Ok(member)
    }

    /// Processes inputs at time `now` (since a fixed instant). Returns the sync that further progress depends on; the
    /// caller performs it and calls [`synced`](Self::synced).
    pub(crate) fn step(
        &mut self,
        inputs: impl Iterator<Item = Input>,
        now: Duration,
    ) -> Result<Option<Unsynced>, DriverError> {
        self.now = now;
        self.opened_at.get_or_insert(now);
        self.check_membership()?;
        for input in inputs {
            match input {
                Input::Propose(proposal) if self.stop_deadline.is_some() => {
                    proposal.answer(Err(ProposeError::Closed));
                }
                Input::Propose(proposal) => self.proposals.accept(proposal, now),
                Input::Read(request) => self.read(request),
                Input::Copy(reply) => self.copy_out(reply),
                Input::Compact => self.compaction.request(),
                Input::Task(task) => self.forwards.accept(task, now),
                Input::Envelope { envelope, bytes } => {
                    self.shared.envelope_taken(bytes);
                    self.receive(envelope)?;
                }
                Input::Done(outcome) => self.job_done(outcome)?,
                Input::Shutdown => self.begin_shutdown(),
            }
        }
        if self.unwritten.is_none() {
            self.retry_full_disk()?;
            if self.is_sole_voter() && self.node.raft.state != StateRole::Leader {
                self.campaign()?;
            }
            self.poll_outgoing_snapshots();
            self.poll_incoming_snapshot();
            self.reject_queued_requests();
            self.propose()?;
            self.forward();
            self.request_read_index();
            self.hand_over();
            self.transfer_if_disk_full();
        } else {
            self.refuse_when_full();
            self.reads.refuse_unapplied(now);
            self.reads.refuse_old(now);
            self.give_up_old();
        }
        self.advance()
    }

    /// Advances Raft's clock by one [`TICK`]. Not needed while there are no other members.
    pub(crate) fn tick(&mut self) {
        let raft = &self.node.raft;
        if raft.leader_id != raft::INVALID_ID {
            self.led_term = raft.term;
        }
        let doublings = raft.term.saturating_sub(self.led_term + 1).min(BACKOFF_DOUBLINGS_MAX);
        self.held_ticks += 1;
        // Raft must not be touched while a `Ready` is waiting to be written.
        if self.unwritten.is_none() && self.held_ticks >= 1 << doublings {
            self.held_ticks = 0;
            let raft = &mut self.node.raft;
            // Postpones the quorum check, on which neither reads nor writes rely. The same counter ends a transfer.
            let is_new = self.now < self.leadership_changed_at + FIRST_RESPONSES;
            if raft.state == StateRole::Leader
                && is_new
                && self.applied.term < raft.term
                && raft.lead_transferee.is_none()
            {
                raft.election_elapsed = 0;
            }
            self.node.tick();
        }
    }

    /// Reports that a sync returned by an earlier call is complete.
    pub(crate) fn synced(&mut self, unsynced: &Unsynced) -> Result<Option<Unsynced>, DriverError> {
        self.node.mut_store().synced(unsynced.sequence);
        while self.unsynced.front().is_some_and(|written| written.sequence <= unsynced.sequence) {
            let written = self.unsynced.pop_front().expect("checked to be there");
            self.node.on_persist_ready(written.number);
            self.post_all(written.messages);
        }
        self.advance()
    }

    /// Messages for other members, to be sent before the caller syncs. A leader's messages may precede its own sync;
    /// messages that must wait for it are not included yet.
    pub(crate) fn take_messages(&mut self) -> Vec<Envelope> {
        messaging::drop_redundant_appends(&mut self.outgoing);
        std::mem::take(&mut self.outgoing)
    }

    /// Whether there are other members.
    pub(crate) fn needs_ticks(&self) -> bool {
        !self.is_sole_voter() || !self.conf_state.learners.is_empty()
    }

    /// Whether more work can be done immediately.
    pub(crate) fn wants_more(&self) -> bool {
        let raft = &self.node.raft;
        if self.full_until.is_some() || self.unwritten.is_some() {
            return false;
        }
        if raft.state == StateRole::Leader {
            let waiting = self.proposals.are_waiting() || self.peer_requests.are_waiting();
            return waiting && raft.lead_transferee.is_none();
        }
        raft.leader_id != raft::INVALID_ID && self.proposals.are_waiting() && !self.forwards.is_full()
    }

    /// When to step the member even without input.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let task_at = self.forwards.next_task_at().map(|at| at.max(self.now + TICK));
        self.full_until.into_iter().chain(task_at).min()
    }

    /// Rejects requests that were not proposed yet. Proposed ones get no response, because they may be in the log.
    pub(crate) fn close(&mut self) {
        self.proposals.refuse(|| ProposeError::Closed);
        self.reads.refuse(&ReadError::Closed);
        self.forwards.close();
    }

    fn id(&self) -> MemberId {
        MemberId(self.node.raft.id)
    }

    fn is_sole_voter(&self) -> bool {
        let ConfState { voters, voters_outgoing, .. } = &self.conf_state;
        voters[..] == [self.node.raft.id] && voters_outgoing.is_empty()
    }

    /// Starts an election: the only voter need not wait for a timeout.
    fn campaign(&mut self) -> Result<(), DriverError> {
        if self.has_room(0)? {
            self.node.campaign().map_err(raft_failed)?;
        }
        Ok(())
    }

    /// Processes Raft's `Ready`s in the order that `raft::RawNode` documents: a leader's messages are sent before its
    /// entries are durable (Raft thesis §10.2.1), a follower's after; entries are written and then synced by the
    /// caller; committed entries are applied.
    fn advance(&mut self) -> Result<Option<Unsynced>, DriverError> {
        let again = self.unwritten.is_some();
        while let Some(ready) = self.next_ready() {
            if let Err(error) = self.write(&ready) {
                // Raft has already accepted the entries, so they must wait for space. On file systems that preallocate
                // blocks, the earlier `has_room` check prevents this.
                self.unwritten = Some(ready);
                self.note_full(error)?;
                break;
            }
            if again {
                self.note_space();
            }
            self.finish(ready)?;
        }
        self.reads.answer(self.applied.index);
        self.observe_leadership();
        self.publish_lease();
        self.finish_joining();
        self.compare_hashes();
        self.publish_progress();
        self.plan_jobs();
        self.publish_counters();
        Ok(self.node.store().unsynced())
    }

    fn write(&mut self, ready: &Ready) -> Result<(), DiskError> {
        if !ready.snapshot().is_empty() && self.applied.index < ready.snapshot().get_metadata().index {
            self.install(ready.snapshot(), ready.hs())?;
        }
        self.node.mut_store().append(ready.entries(), ready.hs())
    }

    fn next_ready(&mut self) -> Option<Ready> {
        if self.unwritten.is_some() {
            let again = self.full_until.is_none_or(|until| self.now >= until);
            return self.unwritten.take_if(|_| again);
        }
        if mutant::planted(Mutant::EarlierTermCommitted) && self.node.raft.state == StateRole::Leader {
            let most_have = self.node.raft.mut_prs().maximal_committed_index().0;
            self.node.raft.raft_log.commit_to(most_have);
        }
        self.node.has_ready().then(|| {
            let mut ready = self.node.ready();
            self.post_all(ready.take_messages());
            ready
        })
    }

    /// Finishes a `Ready` whose entries are written.
    fn finish(&mut self, mut ready: Ready) -> Result<(), DriverError> {
        let messages = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        let (number, jumped) = (ready.number(), !ready.snapshot().is_empty());
        self.node.advance_append_async(ready);
        if jumped {
            return self.finish_jump(number, messages);
        }
        match self.node.store().unsynced().filter(|_| !mutant::planted(Mutant::AckBeforeSync)) {
            Some(Unsynced { sequence, .. }) => {
                self.unsynced.push_back(Written { sequence, number, messages });
            }
            None => {
                self.node.on_persist_ready(number);
                self.post_all(messages);
            }
        }
        self.apply(committed)
    }

    /// Finishes a `Ready` with a snapshot: Raft may continue only once all of it is durable.
    fn finish_jump(&mut self, number: u64, messages: Vec<Message>) -> Result<(), DriverError> {
        self.node.mut_store().sync_now()?;
        self.node.on_persist_ready(number);
        for written in std::mem::take(&mut self.unsynced) {
            self.post_all(written.messages);
        }
        self.post_all(messages);
        self.node.advance_apply_to(self.applied.index);
        Ok(())
    }
}

fn raft_failed(error: raft::Error) -> DriverError {
    DriverError::Raft { source: Box::new(error) }
}

#[cfg(test)]
mod tests;
