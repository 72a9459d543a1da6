//! Linearizable reads by ReadIndex (Raft thesis §6.4): a leader that a quorum still follows returns its commit index,
//! and the read waits until that is applied locally. Reads that arrive while one request is in flight share the next.
//!
//! A confirmed request is also a lease. Each member of the quorum votes for no other candidate for an election timeout
//! after it *received the request*, by its own clock, so the leader may serve reads locally for slightly less than
//! that. Two cases would break this: a leadership transfer (votes are then granted immediately, so a term in which one
//! was attempted has no leases) and a voter that restarts and forgets its leader (so it does not vote for an election
//! timeout).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, BufMut};

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{ELECTION_TICKS, Member, TICK};
use crate::error::ReadError;
use crate::mutant::{self, Mutant};
use crate::shared::ReadRequest;

/// The shortest election timeout, minus the tick that may have started before the request arrived, with a margin for
/// clock drift.
const LEASE: Duration = Duration::from_millis((ELECTION_TICKS as u64 - 1) * TICK.as_millis() as u64 * 5 / 6);

/// The message context of an election forced by a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// Timeout after which another request is sent: the leader may be gone, or too new to respond. The earlier request
/// stays open, because the leader may just be far away.
const RESEND_AFTER: Duration = Duration::from_millis(200);

/// How long a read waits for a leader to confirm it.
const WAIT: Duration = Duration::from_secs(5);

pub(super) struct Reads {
    /// Distinguishes this run's requests from an earlier run's, whose late responses must not count.
    run: u64,
    request_count: u64,
    waiting: Vec<Waiting>,
    /// Oldest first; at most one per [`RESEND_AFTER`], each for at most [`WAIT`].
    in_flight: VecDeque<ReadIndexRequest>,
    /// Confirmed, and the index that must be applied.
    confirmed: VecDeque<(u64, Vec<Waiting>)>,
    lease: Option<Lease>,
    /// The term in which a leadership transfer was attempted.
    leaseless_term: u64,
}

/// A period during which no other member can be the leader.
#[derive(Debug, Clone, Copy)]
struct Lease {
    term: u64,
    until: Duration,
}

struct Waiting {
    request: ReadRequest,
    since: Duration,
}

struct ReadIndexRequest {
    number: u64,
    at: Duration,
    /// This member's term, if it was the leader when it sent the request.
    led_term: Option<u64>,
    reads: Vec<Waiting>,
}

impl Reads {
    pub(super) fn new(run: u64) -> Self {
        Self {
            run,
            request_count: 0,
            waiting: Vec::new(),
            in_flight: VecDeque::new(),
            confirmed: VecDeque::new(),
            lease: None,
            leaseless_term: 0,
        }
    }

    pub(super) fn accept(&mut self, request: ReadRequest, since: Duration) {
        self.waiting.push(Waiting { request, since });
    }

    /// The context of the ReadIndex request to send now, if any.
    fn request_if_due(&mut self, now: Duration, led_term: Option<u64>) -> Option<Vec<u8>> {
        let has_reads =
            !self.waiting.is_empty() || self.in_flight.iter().any(|in_flight| !in_flight.reads.is_empty());
        (has_reads && self.may_request(now)).then(|| self.next_request(now, led_term))
    }

    fn may_request(&self, now: Duration) -> bool {
        self.in_flight.back().is_none_or(|last| now >= last.at + RESEND_AFTER)
    }

    /// The context of a request that renews the lease, if that expires soon.
    fn renew(&mut self, now: Duration, led_term: Option<u64>) -> Option<Vec<u8>> {
        let lasts = self.lease.is_some_and(|lease| now + LEASE / 2 < lease.until);
        (!lasts && self.may_request(now)).then(|| self.next_request(now, led_term))
    }

    fn next_request(&mut self, at: Duration, led_term: Option<u64>) -> Vec<u8> {
        self.request_count += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.in_flight.push_back(ReadIndexRequest { number: self.request_count, at, led_term, reads });
        let mut context = Vec::with_capacity(16);
        context.put_u64_le(self.run);
        context.put_u64_le(self.request_count);
        context
    }

    /// Handles the response to the request with this context. It confirms every read that arrived before the request
    /// was sent.
    pub(super) fn confirm(&mut self, mut context: &[u8], index: u64) {
        let number = (context.len() == 16 && context.get_u64_le() == self.run).then(|| context.get_u64_le());
        if let Some(position) = self.in_flight.iter().position(|in_flight| Some(in_flight.number) == number) {
            let in_flight = &self.in_flight[position];
            if let Some(term) = in_flight.led_term.filter(|term| *term != self.leaseless_term) {
                let times = if mutant::planted(Mutant::LeaseTooLong) { 10 } else { 1 };
                self.lease = Some(Lease { term, until: in_flight.at + LEASE * times });
            }
            let reads = self.in_flight.drain(..=position).flat_map(|in_flight| in_flight.reads).collect();
            self.confirmed.push_back((index, reads));
        }
    }

    /// Completes the reads whose index is applied.
    pub(super) fn answer(&mut self, applied: u64) {
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied) {
            let (_, reads) = self.confirmed.pop_front().unwrap_or_default();
            reads.into_iter().for_each(|read| read.request.answer(Ok(())));
        }
    }

    /// Until when the leader of `term` may serve reads locally.
    fn lease(&self, term: u64) -> Option<Duration> {
        self.lease.filter(|lease| lease.term == term && term != self.leaseless_term).map(|lease| lease.until)
    }

    /// Fails unconfirmed reads that have timed out.
    pub(super) fn refuse_old(&mut self, now: Duration) {
        let old = |read: &mut Waiting| now > read.since + WAIT;
        for list in self.in_flight.iter_mut().map(|in_flight| &mut in_flight.reads).chain([&mut self.waiting])
        {
            list.extract_if(.., old).for_each(|read| read.request.answer(Err(ReadError::NoLeader)));
        }
        self.in_flight.retain(|in_flight| now <= in_flight.at + WAIT);
    }

    /// Fails confirmed reads that have timed out, on a member that cannot apply their index.
    pub(super) fn refuse_unapplied(&mut self, now: Duration) {
        for (_, reads) in &mut self.confirmed {
            let old = reads.extract_if(.., |read| now > read.since + WAIT);
            old.for_each(|read| read.request.answer(Err(ReadError::NoLeader)));
        }
    }

    pub(super) fn refuse(&mut self, error: &ReadError) {
        let in_flight = self.in_flight.drain(..).flat_map(|in_flight| in_flight.reads);
        let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
        let all = self.waiting.drain(..).chain(in_flight).chain(confirmed);
        all.for_each(|read| read.request.answer(Err(error.clone())));
    }
}

impl Member {
    /// Accepts a read, and confirms it immediately if no other member can have committed anything.
    pub(super) fn read(&mut self, request: ReadRequest) {
        if self.shared.is_sole_voter() || mutant::planted(Mutant::ReadAnywhere) {
            request.answer(Ok(()));
        } else if self.lease_until().is_some_and(|until| self.now < until) {
            let index = self.node.raft.raft_log.committed;
            let read = Waiting { request, since: self.now };
            self.reads.confirmed.push_back((index, vec![read]));
        } else {
            self.reads.accept(request, self.now);
        }
    }

    /// Sends a ReadIndex request for the waiting reads, if there is a leader.
    pub(super) fn request_read_index(&mut self) {
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader;
        let led_term = leads.then_some(raft.term);
        // A leader that has committed nothing in its term yet would not respond.
        let ready = !leads || self.applied.term == raft.term;
        if raft.leader_id != raft::INVALID_ID && ready {
            let wanted = leads && self.shared.is_lease_wanted();
            let read_index_request = self.reads.request_if_due(self.now, led_term);
            let read_index_request =
                read_index_request.or_else(|| wanted.then(|| self.reads.renew(self.now, led_term)).flatten());
            if let Some(context) = read_index_request {
                self.node.read_index(context);
            }
        }
        self.reads.refuse_old(self.now);
    }

    /// Responds to another member's ReadIndex request from the lease, if that is valid.
    pub(super) fn answer_from_lease(&mut self, read_index_request: &Message) -> bool {
        self.shared.want_lease();
        let holds = self.lease_until().is_some_and(|until| self.now < until);
        if holds {
            let raft = &self.node.raft;
            let answer = Message {
                msg_type: MessageType::MsgReadIndexResp,
                to: read_index_request.from,
                from: raft.id,
                term: raft.term,
                index: raft.raft_log.committed,
                entries: read_index_request.entries.clone(),
                ..Message::default()
            };
            self.post_all(vec![answer]);
        }
        holds
    }

    /// Until when this member may serve reads locally, if it has a lease.
    pub(super) fn lease_until(&self) -> Option<Duration> {
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader && self.applied.term == raft.term;
        self.reads.lease(raft.term).filter(|_| leads && !self.is_sole_voter())
    }

    /// Disables leases for the rest of this term, since another member may become the leader at any time.
    pub(super) fn void_lease(&mut self) {
        let void = !mutant::planted(Mutant::LeaseInTransfer);
        self.reads.leaseless_term = if void { self.node.raft.term } else { 0 };
        self.shared.set_lease(Duration::ZERO);
    }

    /// Lets readers use the lease without involving the driver, except while committed entries cannot be applied: other
    /// members may already have exposed them.
    pub(super) fn publish_lease(&self) {
        let until = self.lease_until().filter(|_| self.unwritten.is_none());
        self.shared.set_lease(until.unwrap_or_default());
    }

    /// Whether a vote could break a lease that this member granted before its restart.
    pub(super) fn must_not_vote(&self, message: &Message) -> bool {
        let is_vote =
            matches!(message.msg_type, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let timeout = TICK * u32::try_from(ELECTION_TICKS).expect("a few");
        let forgets = mutant::planted(Mutant::LeaseForgotten);
        is_vote
            && !forgets
            && message.context != TRANSFER
            && self.now < self.opened_at.unwrap_or(self.now) + timeout
    }
}
