//! The sending side of a snapshot transfer. The leader offers its newest file, and the receiver pulls one chunk at a
//! time at its own pace, so that it delays no other member and nothing is queued.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Message, SnapshotMetadata};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::Member;
use crate::disk::DiskFile;
use crate::error::OpenError;
use crate::log::frame::Position;
use crate::membership::MemberId;
use crate::snapshot_file;
use crate::transport::message::{ControlMessage, SnapshotId};
use crate::worker::Job;

/// Timeout after which an offer is repeated.
const OFFER_AGAIN: Duration = Duration::from_millis(300);

/// The transfer is abandoned after the receiver has been silent for this long; it is then offered the newest snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum concurrent receivers; the others wait.
const RECEIVERS_MAX: usize = 4;

/// Snapshot transfers in progress, by receiver.
#[derive(Default)]
pub(super) struct Outgoing(BTreeMap<MemberId, Sending>);

struct Sending {
    snapshot: SnapshotId,
    /// Stays readable when the file is removed because there is a newer one.
    file: Arc<dyn DiskFile>,
    offered_at: Duration,
    heard_at: Duration,
    /// Whether a job is reading a chunk.
    reading: bool,
}

impl Outgoing {
    /// The index of the oldest snapshot being sent; its receiver will need the entries after it.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.0.values().map(|sending| sending.snapshot.position.index).min()
    }
}

impl Member {
    /// Offers a snapshot to a member, at Raft's request.
    pub(super) fn offer(&mut self, message: &Message) {
        let to = MemberId(message.to);
        let opened = match self.outgoing_snapshots.0.len() {
            RECEIVERS_MAX.. => None,
            _ => self.open_snapshot(message.get_snapshot().get_metadata()),
        };
        let Some((snapshot, file)) = opened else {
            // Raft retries later.
            self.refused_snapshots.push(to);
            return;
        };
        tracing::info!(%to, index = snapshot.position.index, bytes = snapshot.bytes, "offering a snapshot");
        let sending = Sending { snapshot, file, offered_at: self.now, heard_at: self.now, reading: false };
        self.outgoing_snapshots.0.insert(to, sending);
        self.post(to, ControlMessage::Offer { snapshot });
    }

    fn open_snapshot(&self, metadata: &SnapshotMetadata) -> Option<(SnapshotId, Arc<dyn DiskFile>)> {
        let position = Position { index: metadata.index, term: metadata.term };
        let file = self.node.store().disk().open(&snapshot_file::name_of(position.index));
        let opened = file.and_then(|file| file.size_bytes().map(|bytes| (file, bytes)));
        match opened {
            Ok((file, bytes)) => Some((SnapshotId { position, bytes }, file)),
            Err(error) => {
                tracing::error!(error = &error as &dyn std::error::Error, "failed to send a snapshot");
                None
            }
        }
    }

    /// Handles a receiver's request for a chunk.
    pub(super) fn handle_chunk_request(&mut self, from: MemberId, snapshot: SnapshotId, offset: u64) {
        let Some(sending) = self.outgoing_snapshots.0.get_mut(&from) else { return };
        if sending.snapshot != snapshot || offset >= snapshot.bytes {
            return;
        }
        sending.heard_at = self.now;
        if !std::mem::replace(&mut sending.reading, true) {
            self.compaction.add(Job::ReadChunk { to: from, snapshot, file: sending.file.clone(), offset });
        }
    }

    /// Handles the result of reading a chunk.
    pub(super) fn chunk_read(
        &mut self,
        to: MemberId,
        snapshot: SnapshotId,
        offset: u64,
        read: Result<Bytes, OpenError>,
    ) {
        let Some(sending) = self.outgoing_snapshots.0.get_mut(&to) else { return };
        sending.reading = false;
        match read {
            Ok(bytes) if sending.snapshot == snapshot => {
                self.post(to, ControlMessage::Chunk { snapshot, offset, bytes });
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to send a snapshot; creating a new one"
                );
                self.end_sending(to);
                if snapshot.position.index == self.compaction.snapshot_index() {
                    self.node.mut_store().withdraw_snapshot();
                }
            }
        }
    }

    /// Repeats offers and abandons stalled transfers.
    pub(super) fn poll_outgoing_snapshots(&mut self) {
        for to in std::mem::take(&mut self.refused_snapshots) {
            self.node.report_snapshot(to.0, SnapshotStatus::Failure);
        }
        let (now, raft) = (self.now, &self.node.raft);
        let leads = raft.state == StateRole::Leader;
        let awaited = |to: MemberId| {
            let progress = raft.prs().get(to.0);
            leads && progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
        };
        self.outgoing_snapshots.0.retain(|to, _| awaited(*to));
        let (mut again, mut silent) = (Vec::new(), Vec::new());
        for (to, sending) in &mut self.outgoing_snapshots.0 {
            if now >= sending.heard_at + IDLE_TIMEOUT {
                silent.push(*to);
            } else if now >= sending.offered_at.max(sending.heard_at) + OFFER_AGAIN {
                sending.offered_at = now;
                again.push((*to, sending.snapshot));
            }
        }
        again.into_iter().for_each(|(to, snapshot)| self.post(to, ControlMessage::Offer { snapshot }));
        silent.into_iter().for_each(|to| self.end_sending(to));
    }

    pub(super) fn forget_sending(&mut self, to: MemberId) {
        self.outgoing_snapshots.0.remove(&to);
    }

    fn end_sending(&mut self, to: MemberId) {
        self.outgoing_snapshots.0.remove(&to);
        self.node.report_snapshot(to.0, SnapshotStatus::Failure);
    }
}
