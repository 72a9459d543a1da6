//! Tests of batching: writes in one log entry, reads in one ReadIndex request, and the leader's sync in parallel with
//! the followers'.

use std::sync::mpsc;

use raft::eraftpb::MessageType;

use super::harness::{Cluster, put};
use super::*;
use crate::transport::Body;

/// Requests submitted before any member is stepped.
const AT_ONCE: usize = 100;

#[test]
fn writes_that_wait_share_an_entry_and_a_sync() {
    let mut cluster = Cluster::alone();
    cluster.put(0, "/a", "first").expect("it commits");
    let node = &mut cluster.nodes[0];
    let (syncs, last) = (node.disk.syncs(), node.member.log().last().index);
    let mut waiting: Vec<_> = (0..AT_ONCE).map(|_| node.propose(put("/a", "value"))).collect();
    node.step(cluster.now);
    assert!(waiting.iter_mut().all(|waiting| matches!(waiting.poll(), Some(Ok(_)))), "one step is enough");
    assert_eq!((node.disk.syncs(), node.member.log().last().index), (syncs + 1, last + 1));
}

#[test]
fn reads_that_wait_share_a_read_index_request() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    cluster.put(leader, "/a", "1").expect("it commits");
    let (asked, senders) = mpsc::channel();
    cluster.copies = Box::new(move |envelope| {
        if let Body::Raft(message) = &envelope.body
            && message.msg_type == MessageType::MsgReadIndex
        {
            asked.send(envelope.from).expect("the test goes on");
        }
        1
    });
    let follower = &cluster.nodes[(leader + 1) % 3];
    let id = follower.id();
    let mut waiting: Vec<_> = (0..AT_ONCE).map(|_| follower.confirm_read()).collect();
    for waiting in &mut waiting {
        cluster.until("a confirmation", |_| waiting.poll()).expect("there is a leader");
    }
    assert_eq!(senders.try_iter().collect::<Vec<_>>(), [id]);
}

/// Raft thesis §10.2.1.
#[test]
fn a_leader_sends_what_its_own_disk_does_not_have_yet() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    cluster.put(leader, "/a", "1").expect("it commits");
    let node = &mut cluster.nodes[leader];
    let mut write = node.propose(put("/a", "2"));
    let mut inputs = Vec::new();
    node.shared.inbox.take(&mut inputs);
    let unsynced = node.member.step(inputs.into_iter(), cluster.now).expect("the disk is well");
    let unsynced = unsynced.expect("the write is to be synced");
    let last = node.member.log().last().index;
    let has_it = |envelope: &Envelope| matches!(&envelope.body, Body::Raft(message) if message.entries.iter().any(|entry| entry.index == last));
    let sent = node.member.take_messages();
    assert_eq!(sent.iter().filter(|envelope| has_it(envelope)).count(), 2, "to both others: {sent:?}");
    unsynced.sync().expect("the disk is well");
    assert!(node.member.synced(&unsynced).expect("the disk is well").is_none());
    // They were not delivered: Raft sends them again.
    cluster.until("an answer", |_| write.poll()).expect("it commits");
}
