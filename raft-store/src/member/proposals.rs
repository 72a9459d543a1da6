//! Batches queued transactions into as few log entries as possible. The leader appends them; a follower sends them to
//! the leader through [`super::forwards`].

use std::collections::VecDeque;
use std::time::Duration;

use raft::StateRole;

use super::requests::ForwardedProposal;
use super::{Member, raft_failed};
use crate::command::{Txn, TxnResponse, codec};
use crate::error::{DriverError, ProposeError};
use crate::log::frame::Position;
use crate::shared::Proposal;
use crate::transport::message::Reply;

/// Approximate maximum size of an entry (at most an eighth of a segment), and the entries of that size per sync. More
/// would only delay the first responses.
const ENTRY_BYTES: usize = 1 << 20;
const ROUND_ENTRIES: usize = 4;

/// How long a proposal waits for a leader to be known. An election takes a fraction of it.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(5);

/// How long a proposal in the log may wait for its outcome before the caller gets an unknown result.
pub(super) const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepted proposals that have no response yet.
pub(super) struct Proposals {
    entry_bytes: usize,
    /// Not proposed yet.
    waiting: VecDeque<Waiting>,
    /// Proposed by this member as the leader, by term and then by index. The index may go back from one term to the next.
    pending: VecDeque<(Position, Batch)>,
}

/// A proposal of a local caller.
pub(super) struct Waiting {
    pub(super) proposal: Proposal,
    pub(super) since: Duration,
}

/// The transactions of one entry.
pub(super) enum Batch {
    /// Proposed by local callers.
    Own(Vec<Waiting>),
    /// Forwarded by another member, or abandoned by their callers.
    Foreign(Vec<Txn>),
}

impl Proposals {
    pub(super) fn new(segment_bytes: u64) -> Self {
        let eighth = usize::try_from(segment_bytes / 8).unwrap_or(usize::MAX);
        let entry_bytes = ENTRY_BYTES.min(eighth);
        Self { entry_bytes, waiting: VecDeque::new(), pending: VecDeque::new() }
    }

    pub(super) fn accept(&mut self, proposal: Proposal, since: Duration) {
        self.waiting.push_back(Waiting { proposal, since });
    }

    /// Requeues proposals that were certainly not applied.
    pub(super) fn requeue(&mut self, batch: Vec<Waiting>) {
        batch.into_iter().rev().for_each(|waiting| self.waiting.push_front(waiting));
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn are_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Rejects everything that was not proposed yet.
    pub(super) fn refuse(&mut self, reason: impl Fn() -> ProposeError) {
        self.waiting.drain(..).for_each(|waiting| waiting.proposal.answer(Err(reason())));
    }

    /// Fails proposals that have waited too long for a leader or for their outcome.
    pub(super) fn refuse_old(&mut self, now: Duration) {
        while self.waiting.front().is_some_and(|oldest| now > oldest.since + LEADER_WAIT) {
            let oldest = self.waiting.pop_front();
            oldest.into_iter().for_each(|oldest| oldest.proposal.answer(Err(ProposeError::NoLeader)));
        }
        let old = |batch: &Batch| match batch {
            Batch::Own(batch) => batch.first().is_some_and(|oldest| now > oldest.since + OUTCOME_TIMEOUT),
            Batch::Foreign(_) => false,
        };
        for (_, batch) in self.pending.iter_mut().filter(|(_, batch)| old(batch)) {
            batch.give_up();
        }
    }

    /// The next entry's transactions, and the length of its data.
    pub(super) fn next_batch(&mut self) -> Option<(Vec<Waiting>, usize)> {
        let (mut batch, mut bytes) = (Vec::new(), codec::ENVELOPE_BYTES);
        while let Some(next) = self.waiting.front() {
            let more = codec::encoded_len(&next.proposal.txn);
            if !batch.is_empty() && bytes + more > self.entry_bytes {
                break;
            }
            bytes += more;
            batch.extend(self.waiting.pop_front());
        }
        (!batch.is_empty()).then_some((batch, bytes))
    }

    /// Maximum bytes proposed per sync.
    pub(super) fn round_bytes(&self) -> usize {
        ROUND_ENTRIES * self.entry_bytes
    }

    /// The batch of the entry at `position`, if this member proposed it. Requeues batches whose entry was replaced by
    /// another leader's, and those of earlier terms, which cannot follow it in a log (Raft §5.3).
    pub(super) fn take(&mut self, position: Position) -> Option<Batch> {
        let mut replaced = Vec::new();
        let mut found = None;
        while self
            .pending
            .front()
            .is_some_and(|(at, _)| at.index <= position.index || at.term < position.term)
        {
            let Some((at, batch)) = self.pending.pop_front() else { break };
            if at == position {
                found = Some(batch);
            } else if let Batch::Own(batch) = batch {
                replaced.extend(batch);
            }
        }
        self.requeue(replaced);
        found
    }

    /// A snapshot advanced the state to `index`, so the outcome of proposals up to there is unknown.
    pub(super) fn jumped(&mut self, index: u64) {
        self.pending.retain_mut(|(at, batch)| {
            if at.index <= index {
                batch.give_up();
            }
            at.index > index
        });
    }

    /// Encodes a batch as the data of an entry.
    pub(super) fn encode(batch: &[Waiting], bytes: usize) -> Vec<u8> {
        let mut data = Vec::with_capacity(bytes);
        codec::encode(batch.iter().map(|waiting| &waiting.proposal.txn), &mut data);
        data
    }
}

impl Batch {
    /// The transactions, and their waiting callers.
    pub(super) fn into_parts(self) -> (Vec<Txn>, Vec<Waiting>) {
        match self {
            Self::Own(mut batch) => {
                let txns = batch.iter_mut().map(|waiting| waiting.proposal.take_txn()).collect();
                (txns, batch)
            }
            Self::Foreign(txns) => (txns, Vec::new()),
        }
    }

    /// Reports an unknown outcome to the waiting callers.
    fn give_up(&mut self) {
        let (txns, waiting) = std::mem::replace(self, Self::Foreign(Vec::new())).into_parts();
        waiting.into_iter().for_each(|waiting| waiting.proposal.answer(Err(ProposeError::Unknown)));
        *self = Self::Foreign(txns);
    }
}

/// Pairs each proposal with its response.
pub(super) fn answered(
    waiting: Vec<Waiting>,
    responses: Vec<TxnResponse>,
) -> impl Iterator<Item = (Proposal, TxnResponse)> {
    waiting.into_iter().map(|waiting| waiting.proposal).zip(responses)
}

impl Member {
    /// Proposes the queued transactions if this member is the leader; otherwise they are left for forwarding.
    pub(super) fn propose(&mut self) -> Result<(), DriverError> {
        if self.node.raft.state != StateRole::Leader {
            self.refuse_when_full();
        } else {
            self.propose_round()?;
        }
        if !self.is_sole_voter() {
            self.proposals.refuse_old(self.now);
        }
        Ok(())
    }

    /// Proposes local and forwarded batches alternately, as many as one sync should cover.
    fn propose_round(&mut self) -> Result<(), DriverError> {
        let mut round = 0;
        while round < self.proposals.round_bytes() {
            let own = self.propose_own(round)?;
            let foreign = self.propose_forwarded(round + own)?;
            if own + foreign == 0 {
                break;
            }
            round += own + foreign;
        }
        Ok(())
    }

    /// Proposes the next batch of this member; returns its size.
    fn propose_own(&mut self, round: usize) -> Result<usize, DriverError> {
        // During a leadership transfer, proposals are held for the next leader.
        if self.node.raft.lead_transferee.is_some() {
            return Ok(0);
        }
        let Some((batch, bytes)) = self.proposals.next_batch() else { return Ok(0) };
        if !self.has_room(round + bytes)? {
            self.proposals.requeue(batch);
            self.refuse_when_full();
            return Ok(0);
        }
        let data = Proposals::encode(&batch, bytes);
        match self.append(Vec::new(), data)? {
            Some(position) => self.proposals.pending.push_back((position, Batch::Own(batch))),
            None => {
                self.proposals.requeue(batch);
                return Ok(0);
            }
        }
        Ok(bytes)
    }

    /// Proposes the next forwarded batch; returns its size.
    fn propose_forwarded(&mut self, round: usize) -> Result<usize, DriverError> {
        let Some(ForwardedProposal { origin, txns, data }) = self.peer_requests.next() else { return Ok(0) };
        let bytes = data.len();
        if !self.has_room(round + bytes)? {
            self.send_reply(origin, Reply::DiskFull);
            return Ok(0);
        }
        let mut context = Vec::new();
        origin.put(&mut context);
        match self.append(context, data.into())? {
            Some(position) => self.proposals.pending.push_back((position, Batch::Foreign(txns))),
            None => self.send_reply(origin, Reply::NotNow),
        }
        Ok(bytes)
    }

    /// Proposes an entry to Raft; `None` if Raft drops it during a leadership transfer.
    fn append(&mut self, context: Vec<u8>, data: Vec<u8>) -> Result<Option<Position>, DriverError> {
        match self.node.propose(context, data) {
            Ok(()) => {
                let raft = &self.node.raft;
                Ok(Some(Position { index: raft.raft_log.last_index(), term: raft.term }))
            }
            Err(raft::Error::ProposalDropped) => Ok(None),
            Err(error) => Err(raft_failed(error)),
        }
    }

    pub(super) fn refuse_when_full(&mut self) {
        if self.full_until.is_some() {
            let dir = self.shared.dir.clone();
            self.proposals.refuse(|| ProposeError::DiskFull { dir: dir.clone() });
        }
    }
}
