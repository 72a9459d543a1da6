//! The leader's handling of other members' requests. To detect duplicates, the leader records the request numbers of
//! its term. A request names its term, and no member leads a term again after losing it, so the record can be dropped
//! with the term.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft::StateRole;

use super::Member;
use crate::command::{Txn, codec};
use crate::membership::MemberId;
use crate::mutant::{self, Mutant};
use crate::transport::message::{ControlMessage, Origin, Reply, Request};

/// Maximum requests in flight from one run of a member; the sender enforces it.
pub(super) const WINDOW: u64 = 1_024;

/// Maximum member runs tracked in one term. Requests from further runs are ignored.
const RUNS_MAX: usize = 1_024;

/// Capacity of the queue of forwarded transactions. Overflow is dropped, and the sender retries.
const QUEUE_BYTES: usize = 64 << 20;

/// The leader's record of received requests.
#[derive(Default)]
pub(super) struct PeerRequests {
    term: u64,
    runs: BTreeMap<(MemberId, u64), Run>,
    queue: VecDeque<ForwardedProposal>,
    queued_bytes: usize,
}

/// Transactions forwarded by another member.
pub(super) struct ForwardedProposal {
    pub(super) origin: Origin,
    pub(super) txns: Vec<Txn>,
    pub(super) data: Bytes,
}

/// The requests from one run of a member.
#[derive(Default)]
struct Run {
    /// Requests with a lower number have completed.
    floor: u64,
    /// Received requests, each with its reply if it needs an explicit one.
    seen: BTreeMap<u64, Option<Reply>>,
}

/// Whether a request is new.
#[derive(Debug, PartialEq, Eq)]
enum Freshness {
    New,
    /// A duplicate, with the earlier reply.
    Again(Option<Reply>),
    /// It is outside the tracked window, so a duplicate could not be detected.
    Ignored,
}

impl PeerRequests {
    fn see(&mut self, term: u64, origin: Origin, answered: u64) -> Freshness {
        if self.term != term {
            (self.term, self.runs) = (term, BTreeMap::new());
        }
        let key = (origin.member, origin.run);
        if self.runs.len() >= RUNS_MAX && !self.runs.contains_key(&key) {
            return Freshness::Ignored;
        }
        let run = self.runs.entry(key).or_default();
        if answered > run.floor {
            run.floor = answered;
            run.seen = run.seen.split_off(&answered);
        }
        if origin.number < run.floor || origin.number >= run.floor + 2 * WINDOW {
            return Freshness::Ignored;
        }
        match run.seen.get(&origin.number) {
            Some(_) if mutant::planted(Mutant::ForwardedTwice) => Freshness::New,
            Some(reply) => Freshness::Again(*reply),
            None => {
                run.seen.insert(origin.number, None);
                Freshness::New
            }
        }
    }

    /// The reply to a request whose term is over; `None` if the request may be in the log.
    fn recall(&self, term: u64, origin: Origin) -> Option<Reply> {
        if mutant::planted(Mutant::DeposedLeaderDenies) {
            return Some(Reply::NotNow);
        }
        if self.term != term {
            return None;
        }
        match self.runs.get(&(origin.member, origin.run)) {
            Some(run) if origin.number < run.floor => None,
            Some(run) => run.seen.get(&origin.number).copied().unwrap_or(Some(Reply::NotNow)),
            None => Some(Reply::NotNow),
        }
    }

    /// Records the reply.
    fn replied(&mut self, origin: Origin, reply: Reply) {
        let run = self.runs.get_mut(&(origin.member, origin.run));
        if let Some(known) = run.and_then(|run| run.seen.get_mut(&origin.number)) {
            *known = Some(reply);
        }
    }

    fn forget(&mut self, origin: Origin) {
        if let Some(run) = self.runs.get_mut(&(origin.member, origin.run)) {
            run.seen.remove(&origin.number);
        }
    }

    fn push(&mut self, proposal: ForwardedProposal) {
        self.queued_bytes += proposal.data.len();
        self.queue.push_back(proposal);
    }

    pub(super) fn next(&mut self) -> Option<ForwardedProposal> {
        let next = self.queue.pop_front()?;
        self.queued_bytes -= next.data.len();
        Some(next)
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.queue.is_empty()
    }
}

impl Member {
    /// Handles another member's request.
    pub(super) fn handle_request(&mut self, term: u64, origin: Origin, answered: u64, request: Request) {
        let raft = &self.node.raft;
        if term > raft.term {
            return;
        }
        if raft.state != StateRole::Leader || raft.term != term {
            // This member will never lead that term again, so a request that it did not accept then is never applied.
            if let Some(reply) = self.peer_requests.recall(term, origin) {
                self.post(origin.member, ControlMessage::LeaderReply { origin, reply });
            }
            return;
        }
        match self.peer_requests.see(term, origin, answered) {
            Freshness::New => match request {
                Request::Write(data) => self.handle_write_request(origin, data),
                request => {
                    if let Some(reply) = self.decide(origin, &request) {
                        self.send_reply(origin, reply);
                    }
                }
            },
            Freshness::Again(Some(reply)) => {
                self.post(origin.member, ControlMessage::LeaderReply { origin, reply })
            }
            // The request is in the log, where its sender will find it.
            Freshness::Again(None) | Freshness::Ignored => {}
        }
    }

    fn handle_write_request(&mut self, origin: Origin, data: Bytes) {
        if self.peer_requests.queued_bytes + data.len() > QUEUE_BYTES {
            self.peer_requests.forget(origin);
            return;
        }
        // Data that cannot be decoded here could not be applied on any member.
        match codec::decode(&data) {
            Some(txns) => self.peer_requests.push(ForwardedProposal { origin, txns, data }),
            None => {
                tracing::error!(from = %origin.member, "failed to decode transactions forwarded by another member")
            }
        }
    }

    /// Replies to a request, and records the reply.
    pub(super) fn send_reply(&mut self, origin: Origin, reply: Reply) {
        self.peer_requests.replied(origin, reply);
        self.post(origin.member, ControlMessage::LeaderReply { origin, reply });
    }

    /// After losing leadership, rejects the queued requests, which were never proposed.
    pub(super) fn reject_queued_requests(&mut self) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader || raft.term != self.peer_requests.term {
            while let Some(ForwardedProposal { origin, .. }) = self.peer_requests.next() {
                self.send_reply(origin, Reply::NotNow);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(run: u64, number: u64) -> Origin {
        Origin { member: MemberId(2), run, number }
    }

    #[test]
    fn a_request_is_new_once_in_a_term() {
        let mut peer_requests = PeerRequests::default();
        assert_eq!(peer_requests.see(1, origin(1, 1), 1), Freshness::New);
        assert_eq!(peer_requests.see(1, origin(1, 1), 1), Freshness::Again(None));
        peer_requests.replied(origin(1, 1), Reply::DiskFull);
        assert_eq!(peer_requests.see(1, origin(1, 1), 1), Freshness::Again(Some(Reply::DiskFull)));
        assert_eq!(peer_requests.see(1, origin(1, 3), 1), Freshness::New, "they may overtake each other");
        assert_eq!(peer_requests.see(1, origin(1, 2), 1), Freshness::New);
        assert_eq!(peer_requests.see(1, origin(2, 1), 1), Freshness::New, "another run counts for itself");
        assert_eq!(
            peer_requests.see(1, origin(1, 3), 1),
            Freshness::Again(None),
            "and the first is not forgotten"
        );
    }

    #[test]
    fn when_the_term_is_over_only_what_was_not_taken_is_turned_away() {
        let mut peer_requests = PeerRequests::default();
        assert_eq!(peer_requests.see(1, origin(1, 5), 5), Freshness::New);
        assert_eq!(peer_requests.recall(1, origin(1, 5)), None, "it may be in the log");
        assert_eq!(peer_requests.recall(1, origin(1, 4)), None, "so may one that was forgotten");
        assert_eq!(peer_requests.recall(1, origin(1, 6)), Some(Reply::NotNow));
        assert_eq!(peer_requests.recall(1, origin(2, 1)), Some(Reply::NotNow));
        assert_eq!(peer_requests.recall(0, origin(1, 6)), None, "of other terms nothing is known");
        peer_requests.replied(origin(1, 5), Reply::DiskFull);
        assert_eq!(peer_requests.recall(1, origin(1, 5)), Some(Reply::DiskFull));
    }

    #[test]
    fn what_was_answered_is_forgotten_and_never_new_again() {
        let mut peer_requests = PeerRequests::default();
        for number in 1..=10 * WINDOW {
            assert_eq!(peer_requests.see(1, origin(1, number), number.saturating_sub(5)), Freshness::New);
        }
        assert!(peer_requests.runs[&(MemberId(2), 1)].seen.len() <= 6);
        assert_eq!(peer_requests.see(1, origin(1, 7), 1), Freshness::Ignored);
        assert_eq!(
            peer_requests.see(1, origin(1, 100 * WINDOW), 1),
            Freshness::Ignored,
            "too far ahead to be remembered"
        );
    }

    #[test]
    fn the_memory_is_bounded_however_many_runs_there_are() {
        let mut peer_requests = PeerRequests::default();
        for run in 0..2 * RUNS_MAX as u64 {
            let sight = peer_requests.see(1, origin(run, 1), 1);
            assert_eq!(sight == Freshness::New, run < RUNS_MAX as u64);
        }
        assert_eq!(peer_requests.runs.len(), RUNS_MAX);
        assert_eq!(
            peer_requests.see(1, origin(0, 1), 1),
            Freshness::Again(None),
            "what is known stays known"
        );
        assert_eq!(peer_requests.see(2, origin(9_999, 1), 1), Freshness::New, "a new term begins anew");
    }
}
