//! Handling of incoming and outgoing messages.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Member;
use crate::error::DriverError;
use crate::membership::MemberId;
use crate::transport::message::ControlMessage;
use crate::transport::{Body, Envelope};

/// Message types that imply that the sender considers itself a member.
const TAKES_PART: [MessageType; 5] = [
    MessageType::MsgRequestVote,
    MessageType::MsgRequestPreVote,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgReadIndex,
];

/// How long a leader may overestimate this member's log before the member acts on it.
const AHEAD_FOR: Duration = Duration::from_secs(2);

/// Drops an append that carries only the commit index if a later append to the same member follows: under load, that is
/// half of all messages. Two are queued together only for a member whose responses Raft does not wait for, so none is
/// missed.
pub(super) fn drop_redundant_appends(envelopes: &mut Vec<Envelope>) {
    let mut seen_recipients: Vec<u64> = Vec::new();
    let mut at = envelopes.len();
    while at > 0 {
        at -= 1;
        let Body::Raft(message) = &envelopes[at].body else { continue };
        if message.msg_type != MessageType::MsgAppend {
            continue;
        }
        let repeated = seen_recipients.contains(&message.to);
        if repeated && message.entries.is_empty() {
            envelopes.remove(at);
        } else if !repeated {
            seen_recipients.push(message.to);
        }
    }
}

impl Member {
    /// Handles a message from another member. Ignores one that is addressed to a different member.
    pub(super) fn receive(&mut self, envelope: Envelope) -> Result<(), DriverError> {
        let Envelope { to, from, body } = envelope;
        // Raft must not be touched while a `Ready` is waiting to be written; important messages are retransmitted.
        if to != self.id() || self.unwritten.is_some() {
            return Ok(());
        }
        self.note_heard(from);
        if self.is_mute() {
            match body {
                Body::ControlMessage(ControlMessage::Admitted { run, term }) => {
                    self.admitted(from, run, term)
                }
                _ => self.request_admission(from),
            }
            return Ok(());
        }
        match body {
            Body::Raft(message) => return self.receive_raft(from, message),
            Body::ControlMessage(ControlMessage::LeaderRequest { term, origin, answered, request }) => {
                self.notify_non_member(from);
                self.handle_request(term, origin, answered, request);
            }
            Body::ControlMessage(ControlMessage::LeaderReply { origin, reply }) => {
                self.handle_reply(origin, reply)
            }
            Body::ControlMessage(ControlMessage::NotAMember { index }) => {
                return self.handle_not_a_member(index);
            }
            Body::ControlMessage(ControlMessage::Offer { snapshot }) => self.handle_offer(from, snapshot),
            Body::ControlMessage(ControlMessage::ChunkRequest { snapshot, offset }) => {
                self.handle_chunk_request(from, snapshot, offset)
            }
            Body::ControlMessage(ControlMessage::Chunk { snapshot, offset, bytes }) => {
                self.received(snapshot, offset, bytes)
            }
            Body::ControlMessage(ControlMessage::Joining { run }) => self.handle_admission_request(from, run),
            Body::ControlMessage(ControlMessage::Compare { index, .. }) => self.hash_requested(from, index),
            Body::ControlMessage(ControlMessage::Compared { index, sum }) => {
                return self.compared(from, index, sum);
            }
            Body::ControlMessage(ControlMessage::Differs { index }) => return self.differs(from, index),
            // Relevant only before admission.
            Body::ControlMessage(ControlMessage::Admitted { .. }) => {}
        }
        Ok(())
    }

    fn receive_raft(&mut self, from: MemberId, message: Message) -> Result<(), DriverError> {
        if TAKES_PART.contains(&message.msg_type) {
            self.notify_non_member(from);
        }
        let refused = self.must_not_vote(&message) || self.goes_first(&message);
        let answered = message.msg_type == MessageType::MsgReadIndex && self.answer_from_lease(&message);
        let unused = message.msg_type == MessageType::MsgTransferLeader;
        if refused || answered || unused || self.is_ahead(&message)? {
            return Ok(());
        }
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%from, %error, "rejected a Raft message");
        }
        Ok(())
    }

    /// Whether the leader assumes a longer log than this member has. The heartbeat may be a delayed one from before
    /// this member was admitted with an empty log; if it persists, the leader has received such an acknowledgement.
    fn is_ahead(&mut self, message: &Message) -> Result<bool, DriverError> {
        let raft = &self.node.raft;
        if message.msg_type != MessageType::MsgHeartbeat || message.term < raft.term {
            return Ok(false);
        }
        if message.commit <= raft.raft_log.last_index() {
            self.ahead_since = None;
            return Ok(false);
        }
        if self.now > *self.ahead_since.get_or_insert(self.now) + AHEAD_FOR {
            return self.rejoin();
        }
        Ok(true)
    }

    /// Breaks the tie between simultaneous candidates, which would each vote for themselves and wait for another
    /// timeout. The one with the higher ID goes first, unless its log is behind.
    fn goes_first(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let mine = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let peer_requests =
            message.msg_type == MessageType::MsgRequestPreVote && raft.state == StateRole::PreCandidate;
        peer_requests && message.from < raft.id && (message.log_term, message.index) <= mine
    }

    /// Notifies a sender that is not a member. It may have missed its removal, since it receives no more entries.
    fn notify_non_member(&mut self, from: MemberId) {
        let knows_members = !self.conf_state.voters.is_empty();
        if knows_members && !self.takes_part(from) {
            self.post(from, ControlMessage::NotAMember { index: self.applied.index });
        }
    }

    /// Trusts the notification only if the sender has applied more than this member: a new member may be ahead of
    /// members that have not applied its addition yet.
    fn handle_not_a_member(&mut self, index: u64) -> Result<(), DriverError> {
        let member = self.id();
        if index > self.applied.index && self.takes_part(member) {
            return Err(DriverError::Removed { member });
        }
        Ok(())
    }

    /// Fails if the configuration is known and does not include this member.
    pub(super) fn check_membership(&self) -> Result<(), DriverError> {
        let member = self.id();
        if !self.conf_state.voters.is_empty() && !self.takes_part(member) {
            return Err(DriverError::Removed { member });
        }
        Ok(())
    }

    fn takes_part(&self, member: MemberId) -> bool {
        self.conf_state.voters.contains(&member.0) || self.conf_state.learners.contains(&member.0)
    }

    /// Queues a control message.
    pub(super) fn post(&mut self, to: MemberId, note: ControlMessage) {
        self.outgoing.push(Envelope { to, from: self.id(), body: Body::ControlMessage(note) });
    }

    /// Queues Raft's messages. A snapshot is only offered: the receiver requests its bytes in chunks.
    pub(super) fn post_all(&mut self, messages: Vec<Message>) {
        for message in messages {
            if message.msg_type == MessageType::MsgSnapshot {
                self.offer(&message);
            } else {
                self.outgoing.push(Envelope::of(message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    #[test]
    fn of_messages_about_the_commit_index_alone_only_the_last_is_sent() {
        let append = |to, commit, entries: u64| {
            let entries = (0..entries).map(|_| Entry::default()).collect::<Vec<_>>().into();
            let msg_type = MessageType::MsgAppend;
            Envelope::of(Message { msg_type, to, from: 1, commit, entries, ..Message::default() })
        };
        let beat = Envelope::of(Message {
            msg_type: MessageType::MsgHeartbeat,
            to: 2,
            from: 1,
            ..Message::default()
        });
        let (first, second) = (append(2, 8, 1), append(2, 9, 2));
        let last = append(3, 8, 0);
        let mut envelopes = vec![
            append(2, 7, 0),
            first.clone(),
            append(3, 7, 0),
            beat.clone(),
            append(2, 8, 0),
            second.clone(),
            last.clone(),
        ];
        drop_redundant_appends(&mut envelopes);
        assert_eq!(envelopes, [first, beat, second, last]);
    }
}
