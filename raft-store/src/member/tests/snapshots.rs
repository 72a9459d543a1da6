//! Tests of snapshot transfers.

use std::sync::mpsc;

use bytes::Bytes;

use super::harness::{Cluster, Node, Waiting, config};
use super::*;
use crate::command::{Op, Txn};
use crate::disk::memory::{Faults, MemoryDisk};
use crate::history::Read;
use crate::membership::{Founding, MembershipChange};
use crate::state::KeyRange;
use crate::transport::Body;
use crate::transport::message::{ControlMessage, Reply};
use crate::watch::WatchEnd;

/// Snapshots are written, and the log truncated, frequently.
fn small(id: u64) -> Config {
    Config { snapshot_after_bytes: 20 << 10, ..config(id) }
}

fn small_cluster() -> Cluster {
    let mut cluster = Cluster::new();
    for node in &mut cluster.nodes {
        let small = small(node.id().0);
        *node = Node::open(small, node.disk.clone());
    }
    cluster
}

/// Makes `writes` concurrent writes to `keys` keys.
fn fill(cluster: &mut Cluster, at: usize, keys: usize, writes: usize) {
    let value = Bytes::from(vec![b'x'; 1_500]);
    let txn =
        |number: usize| Txn::of(vec![Op::Put(Bytes::from(format!("/{}", number % keys)), value.clone())]);
    let mut waiting: Vec<Waiting<_>> =
        (0..writes).map(|number| cluster.nodes[at].propose(txn(number))).collect();
    for waiting in &mut waiting {
        cluster.until("an answer", |_| waiting.poll()).expect("it commits");
    }
}

/// A cluster with a reconnected member that lacks more than two chunks of the state.
fn one_that_lags() -> (Cluster, usize) {
    let mut cluster = small_cluster();
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.nodes[late].cut_off = true;
    fill(&mut cluster, leader, 400, 2_000);
    let first = raft::Storage::first_index(cluster.nodes[leader].member.node.store()).expect("known");
    assert!(first > cluster.nodes[late].member.applied.index + 1, "the log has all that it lacks");
    cluster.nodes[late].cut_off = false;
    (cluster, leader)
}

/// Corrupts the last byte of the newest snapshot while the member runs.
fn rot(disk: &MemoryDisk) {
    let snapshots = disk.names().into_iter().filter(|name| snapshot_file::index_of(name).is_some());
    let newest = snapshots.max().expect("there is one");
    disk.tamper(&newest, |content| *content.last_mut().expect("it is not empty") ^= 1);
}

fn is_chunk_traffic(envelope: &Envelope) -> bool {
    matches!(
        envelope.body,
        Body::ControlMessage(
            ControlMessage::Offer { .. } | ControlMessage::ChunkRequest { .. } | ControlMessage::Chunk { .. }
        )
    )
}

#[test]
fn a_member_that_lags_behind_the_log_is_sent_the_state_and_goes_on() {
    let mut cluster = small_cluster();
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.nodes[late].cut_off = true;
    fill(&mut cluster, leader, 100, 400);
    let first = raft::Storage::first_index(cluster.nodes[leader].member.node.store()).expect("known");
    assert!(first > 10, "the log was cut");
    cluster.nodes[late].cut_off = false;
    cluster.everyone_agrees();
    assert!(cluster.nodes[late].member.compaction.snapshot_index() > 1);
    cluster.put(late, "/a", "1").expect("it takes part");
    // The state is also on its disk.
    let disk = cluster.nodes[late].disk.crashed(1);
    let config = cluster.nodes[late].config.clone();
    cluster.nodes[late] = Node::open(config, disk);
    cluster.everyone_agrees();
}

#[test]
fn chunks_that_are_lost_or_doubled_are_asked_for_again() {
    let (mut cluster, _) = one_that_lags();
    let (asked, offsets) = mpsc::channel();
    let mut chance = 1_u64;
    cluster.copies = Box::new(move |envelope| {
        if let Body::ControlMessage(ControlMessage::ChunkRequest { offset, .. }) = envelope.body {
            asked.send(offset).expect("the test goes on");
        }
        if !is_chunk_traffic(envelope) {
            return 1;
        }
        // Pseudo-random: a fixed cycle could lose the same message each time that it is sent.
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        [0, 2, 1, 1][(chance >> 62) as usize]
    });
    cluster.everyone_agrees();
    let mut offsets: Vec<u64> = offsets.try_iter().collect();
    assert!(offsets.is_sorted(), "it began again: {offsets:?}");
    let asked = offsets.len();
    offsets.dedup();
    assert!(offsets.len() > 2 && asked > offsets.len(), "nothing was lost: {asked} for {offsets:?}");
}

#[test]
fn a_leader_whose_snapshot_rots_sends_a_new_one() {
    let (mut cluster, leader) = one_that_lags();
    rot(&cluster.nodes[leader].disk);
    cluster.everyone_agrees();
    let Node { config, disk, .. } = &cluster.nodes[leader];
    Node::open(config.clone(), disk.copied());
}

#[test]
fn a_snapshot_that_rots_while_it_is_sent_is_refused_and_sent_anew() {
    let (mut cluster, leader) = one_that_lags();
    let disk = cluster.nodes[leader].disk.clone();
    // The second snapshot is at the last entry, and so is its replacement.
    let mut times = 2;
    cluster.copies = Box::new(move |envelope| {
        if times > 0 && matches!(envelope.body, Body::ControlMessage(ControlMessage::Chunk { offset: 0, .. }))
        {
            rot(&disk);
            times -= 1;
        }
        1
    });
    cluster.everyone_agrees();
    let Node { config, disk, .. } = &cluster.nodes[leader];
    Node::open(config.clone(), disk.copied());
}

#[test]
fn a_receiver_that_hears_nothing_holds_up_nobody() {
    let mut cluster = small_cluster();
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.nodes[late].cut_off = true;
    fill(&mut cluster, leader, 100, 400);
    cluster.nodes[late].cut_off = false;
    cluster.copies = Box::new(|envelope| usize::from(!is_chunk_traffic(envelope)));
    let begun = cluster.now;
    for _ in 0..20 {
        cluster.put(leader, "/a", "1").expect("it commits");
    }
    assert!(cluster.now - begun < 50 * TICK, "it took {:?}", cluster.now - begun);
    fill(&mut cluster, leader, 100, 400);
    cluster.copies = Box::new(|_| 1);
    cluster.everyone_agrees();
}

#[test]
fn installing_a_snapshot_ends_watches_that_missed_changes() {
    let mut cluster = small_cluster();
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.put(leader, "/a", "1").expect("it commits");
    cluster.everyone_agrees();
    let shared = cluster.nodes[late].shared.clone();
    let seen = cluster.nodes[late].revision();
    let mut missed = shared.history.subscribe(KeyRange::prefix("/none"), seen).expect("it is kept");
    let mut ahead = shared.history.subscribe(KeyRange::prefix("/b"), Revision(100_000)).expect("it is kept");
    cluster.nodes[late].cut_off = true;
    fill(&mut cluster, leader, 100, 400);
    cluster.nodes[late].cut_off = false;
    cluster.everyone_agrees();
    let floor = shared.history.sizes().floor;
    assert!(floor > seen);
    let Read::End(end) = shared.history.read(&mut missed) else { panic!("it missed something") };
    assert_eq!(end, WatchEnd::Compacted { from: seen, oldest: floor });
    assert!(matches!(shared.history.read(&mut ahead), Read::Nothing), "it missed nothing");
}

/// A leader with much state, and a new member on this disk.
fn joining(disk: &MemoryDisk) -> Cluster {
    let mut cluster = Cluster::of(vec![Node::open(small(1), MemoryDisk::default())]);
    cluster.leader();
    fill(&mut cluster, 0, 30, 60);
    cluster.nodes.push(Node::open(Config { founding: Founding::Join, ..small(2) }, disk.clone()));
    let added = cluster.change(0, MembershipChange::AddLearner(MemberId(2)));
    assert_eq!(added, Ok(Reply::Done));
    cluster
}

#[test]
fn a_member_that_is_killed_anywhere_while_it_receives_comes_back_and_gets_it() {
    let disk = MemoryDisk::default();
    let opened = {
        let disk = MemoryDisk::default();
        drop(Node::open(Config { founding: Founding::Join, ..small(2) }, disk.clone()));
        disk.changes()
    };
    joining(&disk).everyone_agrees();
    let changes = disk.changes();
    assert!(changes > opened + 10, "too few places to be killed at: {opened} to {changes}");
    for killed_at in opened + 1..=changes {
        let disk = MemoryDisk::default();
        disk.set_faults(Faults { killed_at: Some(killed_at), ..Faults::default() });
        let mut cluster = joining(&disk);
        cluster.until("it is killed or has everything", |cluster| {
            let [leader, receiver] = &cluster.nodes[..] else { unreachable!("there are two") };
            (receiver.ended.is_some() || leader.revision() == receiver.revision()).then_some(())
        });
        let config = cluster.nodes[1].config.clone();
        cluster.nodes[1] = Node::open(config, disk.crashed(killed_at));
        cluster.everyone_agrees();
    }
}
