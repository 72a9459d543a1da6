//! This member's requests to the leader: transactions when another member leads, and membership changes and leadership
//! transfers even when it leads itself.
//!
//! A request is recognized in the log by its [`Origin`], so no response is needed: the wait ends when it is applied
//! *locally*. Each request is addressed to the leader of one term. Once an entry of a later term is applied, a request
//! that was not in the log before it never will be, and can safely be retried.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::Entry;

use super::Member;
use super::proposals::{Batch, LEADER_WAIT, OUTCOME_TIMEOUT, Proposals, Waiting};
use super::requests::WINDOW;
use crate::error::ProposeError;
use crate::membership::MemberId;
use crate::mutant::{self, Mutant};
use crate::shared::{NoReply, Task};
use crate::transport::message::{ControlMessage, Origin, Reply, Request};
use crate::wire::Reader;

/// Timeout after which a request is resent with the same number.
const RESEND_AFTER: Duration = Duration::from_millis(150);

/// Delay before retrying a task that the leader could not perform yet.
const RETRY_DELAY: Duration = Duration::from_millis(30);

/// Timeout for the target of a transfer to become the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Forwards {
    me: MemberId,
    run: u64,
    /// The last request number used.
    number: u64,
    /// Requests that await a response.
    sent: BTreeMap<u64, Sent>,
    /// Tasks to send, and when each is due.
    tasks: VecDeque<(TaskSince, Duration)>,
    /// Leadership transfers in progress, with target and deadline.
    moving: Vec<(TaskSince, MemberId, Duration)>,
}

struct TaskSince {
    task: Task,
    since: Duration,
}

struct Sent {
    /// The term of the leader that it was sent to.
    term: u64,
    at: Duration,
    since: Duration,
    payload: Payload,
}

enum Payload {
    Writes { batch: Vec<Waiting>, data: Bytes },
    Task(Task),
}

impl Forwards {
    pub(super) fn new(me: MemberId, run: u64) -> Self {
        Self { me, run, number: 0, sent: BTreeMap::new(), tasks: VecDeque::new(), moving: Vec::new() }
    }

    pub(super) fn accept(&mut self, task: Task, now: Duration) {
        self.tasks.push_back((TaskSince { task, since: now }, now));
    }

    /// The transactions of an entry, if this member forwarded them.
    pub(super) fn take_writes(&mut self, entry: &Entry) -> Option<Batch> {
        let number = self.number_of(entry)?;
        match self.sent.remove(&number)?.payload {
            Payload::Writes { batch, .. } => Some(Batch::Own(batch)),
            Payload::Task(_) => None,
        }
    }

    /// The task behind a membership entry, if it is this member's.
    pub(super) fn take_task(&mut self, entry: &Entry) -> Option<Task> {
        let number = self.number_of(entry)?;
        match self.sent.remove(&number)?.payload {
            Payload::Task(task) => Some(task),
            Payload::Writes { .. } => None,
        }
    }

    /// When the next task is due.
    pub(super) fn next_task_at(&self) -> Option<Duration> {
        self.tasks.iter().map(|(_, at)| *at).min()
    }

    fn number_of(&self, entry: &Entry) -> Option<u64> {
        if entry.context.is_empty() {
            return None;
        }
        let origin = Origin::read(&mut Reader::new(&entry.context))?;
        ((origin.member, origin.run) == (self.me, self.run)).then_some(origin.number)
    }

    pub(super) fn next_origin(&mut self) -> Origin {
        self.number += 1;
        Origin { member: self.me, run: self.run, number: self.number }
    }

    /// All requests with a lower number have completed.
    fn answered(&self) -> u64 {
        self.sent.keys().next().copied().unwrap_or(self.number + 1)
    }

    pub(super) fn is_full(&self) -> bool {
        self.number + 1 >= self.answered() + WINDOW
    }

    pub(super) fn are_pending(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether no request is in flight or queued.
    fn is_idle(&self) -> bool {
        self.sent.is_empty() && self.tasks.is_empty() && self.moving.is_empty()
    }

    /// A snapshot replaced the state, so the outcome of requests in flight is unknown.
    pub(super) fn jumped(&mut self) {
        std::mem::take(&mut self.sent).into_values().for_each(Sent::give_up);
    }

    pub(super) fn close(&mut self) {
        let tasks = self.tasks.drain(..).map(|(task, _)| task);
        let moving = self.moving.drain(..).map(|(task, ..)| task);
        tasks.chain(moving).for_each(|task| task.task.answer(Err(NoReply::Closed)));
    }
}

impl Sent {
    fn give_up(self) {
        match self.payload {
            Payload::Writes { batch, .. } => {
                batch.into_iter().for_each(|waiting| waiting.proposal.answer(Err(ProposeError::Unknown)))
            }
            Payload::Task(task) => task.answer(Err(NoReply::Unknown)),
        }
    }
}

impl Member {
    /// Sends queued requests to the leader, and resends those that may have been lost.
    pub(super) fn forward(&mut self) {
        let raft = &self.node.raft;
        let (leader, leads) = (MemberId(raft.leader_id), raft.state == StateRole::Leader);
        if leads && self.forwards.is_idle() {
            return;
        }
        self.watch_transfers();
        self.forward_tasks();
        if !leads && leader.0 != raft::INVALID_ID {
            self.forward_writes(leader);
            self.resend_requests(leader);
        }
        self.give_up_old();
    }

    fn forward_writes(&mut self, leader: MemberId) {
        let mut round = 0;
        while round < self.proposals.round_bytes() && !self.forwards.is_full() {
            let Some((batch, bytes)) = self.proposals.next_batch() else { break };
            round += bytes;
            let data = Bytes::from(Proposals::encode(&batch, bytes));
            let since = batch.first().map_or(self.now, |oldest| oldest.since);
            let origin = self.forwards.next_origin();
            self.send_request(leader, origin, Request::Write(data.clone()));
            let sent = Sent {
                term: self.node.raft.term,
                at: self.now,
                since,
                payload: Payload::Writes { batch, data },
            };
            self.forwards.sent.insert(origin.number, sent);
        }
    }

    fn forward_tasks(&mut self) {
        let raft = &self.node.raft;
        let (term, leader, leads) = (raft.term, raft.leader_id, raft.state == StateRole::Leader);
        for _ in 0..self.forwards.tasks.len() {
            let Some((TaskSince { task, since }, at)) = self.forwards.tasks.pop_front() else { break };
            if self.now > since + LEADER_WAIT {
                task.answer(Err(NoReply::NoLeader));
            } else if at > self.now || leader == raft::INVALID_ID || self.forwards.is_full() {
                self.forwards.tasks.push_back((TaskSince { task, since }, at));
            } else {
                let (origin, request) = (self.forwards.next_origin(), task.request.clone());
                let sent = Sent { term, at: self.now, since, payload: Payload::Task(task) };
                self.forwards.sent.insert(origin.number, sent);
                if !leads {
                    self.send_request(MemberId(leader), origin, request);
                } else if let Some(reply) = self.decide(origin, &request) {
                    self.handle_reply(origin, reply);
                }
            }
        }
    }

    fn send_request(&mut self, leader: MemberId, origin: Origin, request: Request) {
        let answered = self.forwards.answered().min(origin.number);
        self.post(
            leader,
            ControlMessage::LeaderRequest { term: self.node.raft.term, origin, answered, request },
        );
    }

    /// Resends requests that may have been lost. The leader of the same term detects duplicates.
    fn resend_requests(&mut self, leader: MemberId) {
        let (term, now) = (self.node.raft.term, self.now);
        let Forwards { me, run, sent, .. } = &mut self.forwards;
        let mut again = Vec::new();
        for (number, sent) in sent.iter_mut() {
            if sent.term == term && now >= sent.at + RESEND_AFTER {
                sent.at = now;
                let request = match &sent.payload {
                    Payload::Writes { data, .. } => Request::Write(data.clone()),
                    Payload::Task(task) => task.request.clone(),
                };
                again.push((Origin { member: *me, run: *run, number: *number }, request));
            }
        }
        again.into_iter().for_each(|(origin, request)| self.send_request(leader, origin, request));
    }

    pub(super) fn give_up_old(&mut self) {
        let now = self.now;
        let old = |_: &u64, sent: &mut Sent| now > sent.since + OUTCOME_TIMEOUT;
        let old: Vec<Sent> = self.forwards.sent.extract_if(.., old).map(|(_, sent)| sent).collect();
        old.into_iter().for_each(Sent::give_up);
    }

    /// Handles the leader's reply to one of this member's requests.
    pub(super) fn handle_reply(&mut self, origin: Origin, reply: Reply) {
        if (origin.member, origin.run) != (self.forwards.me, self.forwards.run) {
            return;
        }
        let Some(Sent { since, payload, .. }) = self.forwards.sent.remove(&origin.number) else { return };
        match (payload, reply) {
            (Payload::Writes { batch, .. }, Reply::DiskFull) => {
                batch
                    .into_iter()
                    .for_each(|waiting| waiting.proposal.answer(Err(ProposeError::LeaderDiskFull)));
            }
            (Payload::Writes { batch, .. }, _) => self.proposals.requeue(batch),
            (Payload::Task(task), Reply::NotNow | Reply::DiskFull) => {
                self.forwards.tasks.push_back((TaskSince { task, since }, self.now + RETRY_DELAY));
            }
            (Payload::Task(task), Reply::Moving(to)) => {
                self.forwards.moving.push((TaskSince { task, since }, to, self.now + TRANSFER_TIMEOUT));
            }
            (Payload::Task(task), reply) => task.answer(Ok(reply)),
        }
    }

    /// Completes leadership transfers that have succeeded or timed out.
    fn watch_transfers(&mut self) {
        let (leader, now) = (MemberId(self.node.raft.leader_id), self.now);
        let ended = self.forwards.moving.extract_if(.., |(_, to, until)| *to == leader || now > *until);
        for (task, to, _) in ended {
            let fate = if to == leader { Ok(Reply::Moving(to)) } else { Err(NoReply::TimedOut(to)) };
            task.task.answer(fate);
        }
    }

    /// Called when an entry of `term` was applied. Retries unapplied requests of earlier terms, which can never take
    /// effect.
    pub(super) fn superseded(&mut self, term: u64) {
        let term = term + u64::from(mutant::planted(Mutant::SupersededTooEarly));
        let old: Vec<Sent> =
            self.forwards.sent.extract_if(.., |_, sent| sent.term < term).map(|(_, sent)| sent).collect();
        for Sent { since, payload, .. } in old.into_iter().rev() {
            match payload {
                Payload::Writes { batch, .. } => self.proposals.requeue(batch),
                Payload::Task(task) => self.forwards.tasks.push_front((TaskSince { task, since }, self.now)),
            }
        }
    }
}
