//! The receiving side of a snapshot transfer. Chunks are written to a file, and an interrupted transfer resumes where
//! it stopped. The complete file is verified, and then replaces the state and the log atomically.

use std::time::Duration;

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{HardState, Message, MessageType, Snapshot};

use super::Member;
use crate::disk::DiskError;
use crate::error::{DriverError, OpenError};
use crate::machine::Machine;
use crate::membership::MemberId;
use crate::snapshot_file::{self, Meta};
use crate::transport::message::{ControlMessage, SnapshotId};
use crate::worker::Job;

/// Timeout after which a chunk is requested again.
const RESEND_AFTER: Duration = Duration::from_millis(300);

/// The transfer is abandoned after the sender has been silent for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A snapshot that is being received.
pub(super) struct Incoming {
    from: MemberId,
    snapshot: SnapshotId,
    stage: Stage,
    asked_at: Duration,
    heard_at: Duration,
}

enum Stage {
    /// The file has this many bytes.
    Receiving(u64),
    /// A job is working on the file, which will then have this many bytes.
    Busy(u64),
    /// The snapshot is complete, and waits for Raft to accept it.
    Whole(Box<(Meta, Machine)>),
    /// The log has been restarted after the snapshot.
    Begun(Box<(Meta, Machine)>),
}

impl Member {
    /// Handles the leader's snapshot offer.
    pub(super) fn handle_offer(&mut self, from: MemberId, snapshot: SnapshotId) {
        let raft = &self.node.raft;
        if from.0 != raft.leader_id || raft.state != StateRole::Follower {
            return;
        }
        if snapshot.position.index <= raft.raft_log.committed {
            // Raft tells the leader that it is not needed.
            let meta = Meta {
                cluster: self.cluster,
                position: snapshot.position,
                conf_state: self.conf_state.clone(),
            };
            self.hand_to_raft(&meta);
            return;
        }
        let now = self.now;
        match &mut self.incoming {
            Some(incoming) if incoming.snapshot == snapshot => {
                (incoming.from, incoming.heard_at) = (from, now);
            }
            // The file is being written; the offer will be repeated.
            Some(Incoming { stage: Stage::Busy(_) | Stage::Begun(_), .. }) => return,
            _ => {
                tracing::info!(%from, index = snapshot.position.index, bytes = snapshot.bytes, "receiving a snapshot");
                let stage = Stage::Receiving(0);
                self.incoming = Some(Incoming { from, snapshot, stage, asked_at: now, heard_at: now });
            }
        }
        self.request_chunk();
    }

    /// Requests the next chunk.
    fn request_chunk(&mut self) {
        let now = self.now;
        let Some(Incoming { from, snapshot, stage: Stage::Receiving(have), asked_at, .. }) =
            &mut self.incoming
        else {
            return;
        };
        *asked_at = now;
        let (from, snapshot, offset) = (*from, *snapshot, *have);
        self.post(from, ControlMessage::ChunkRequest { snapshot, offset });
    }

    pub(super) fn received(&mut self, snapshot: SnapshotId, offset: u64, bytes: Bytes) {
        let Some(incoming) = &mut self.incoming else { return };
        let expected = matches!(incoming.stage, Stage::Receiving(have) if have == offset);
        let end = offset + bytes.len() as u64;
        if incoming.snapshot != snapshot || !expected || bytes.is_empty() || end > snapshot.bytes {
            return;
        }
        incoming.heard_at = self.now;
        incoming.stage = Stage::Busy(end);
        self.compaction.add(Job::WriteChunk { offset, bytes });
    }

    /// Handles the result of writing a chunk.
    pub(super) fn chunk_written(&mut self, written: Result<(), DiskError>) -> Result<(), DriverError> {
        if let Err(error) = written {
            // The transfer restarts at the next offer.
            self.incoming = None;
            return self.job_failed(error, "receiving a snapshot");
        }
        let Some(Incoming { snapshot, stage, .. }) = &mut self.incoming else { return Ok(()) };
        let Stage::Busy(have) = *stage else { return Ok(()) };
        if have < snapshot.bytes {
            *stage = Stage::Receiving(have);
            self.request_chunk();
        } else {
            self.compaction.add(Job::CheckReceived { terms: self.machine.terms() });
        }
        Ok(())
    }

    /// Handles the result of verifying the complete file.
    pub(super) fn checked(&mut self, read: Result<(Meta, Machine), OpenError>) -> Result<(), DriverError> {
        let Some(incoming) = &mut self.incoming else { return Ok(()) };
        match read {
            Ok((meta, machine))
                if meta.position == incoming.snapshot.position && meta.cluster == self.cluster =>
            {
                incoming.stage = Stage::Whole(Box::new((meta, machine)));
                Ok(())
            }
            Err(OpenError::Disk(error)) => Err(error.into()),
            other => {
                let reason = other
                    .err()
                    .map_or("it is not the expected snapshot".to_owned(), |error| error.to_string());
                tracing::error!(from = %incoming.from, reason, "discarding an unusable snapshot");
                self.incoming = None;
                Ok(())
            }
        }
    }

    /// Retries or abandons a stalled transfer, and passes a complete snapshot to Raft.
    pub(super) fn poll_incoming_snapshot(&mut self) {
        let now = self.now;
        let Some(incoming) = &self.incoming else { return };
        match &incoming.stage {
            Stage::Receiving(_) if now >= incoming.heard_at + IDLE_TIMEOUT => self.incoming = None,
            Stage::Receiving(_) if now >= incoming.asked_at + RESEND_AFTER => self.request_chunk(),
            Stage::Whole(whole) => {
                let (raft, meta) = (&self.node.raft, whole.0.clone());
                if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID {
                    return;
                }
                self.hand_to_raft(&meta);
                if self.node.snap().is_none() {
                    // The log has caught up meanwhile.
                    self.incoming = None;
                }
            }
            _ => {}
        }
    }

    /// Passes only the snapshot's metadata to Raft.
    fn hand_to_raft(&mut self, meta: &Meta) {
        let raft = &self.node.raft;
        let mut message = Message {
            msg_type: MessageType::MsgSnapshot,
            to: raft.id,
            from: raft.leader_id,
            term: raft.term,
            ..Message::default()
        };
        message.set_snapshot(snapshot_file::for_raft(meta));
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, "failed to receive a snapshot");
        }
    }

    /// Replaces the state and the log with the snapshot that Raft accepted. May be called again after the disk was
    /// full.
    pub(super) fn install(&mut self, wanted: &Snapshot, state: Option<&HardState>) -> Result<(), DiskError> {
        let incoming = self.incoming.take().expect("Raft gets only snapshots that are whole");
        let (meta, machine, begun) = match incoming.stage {
            Stage::Whole(whole) => (whole.0, whole.1, false),
            Stage::Begun(whole) => (whole.0, whole.1, true),
            Stage::Receiving(_) | Stage::Busy(_) => unreachable!("Raft gets only snapshots that are whole"),
        };
        assert_eq!(meta.position.index, wanted.get_metadata().index, "Raft restored a different snapshot");
        let log = self.node.mut_store();
        // After this, opening the directory finds a log that continues the received file, and completes the
        // installation.
        let restarted = if begun { Ok(()) } else { log.restart(meta.position, state) };
        if let Err(error) = restarted {
            let stage = Stage::Whole(Box::new((meta, machine)));
            self.incoming = Some(Incoming { stage, ..incoming });
            return Err(error);
        }
        if let Err(error) = snapshot_file::take_received(&**log.disk(), meta.position.index) {
            let stage = Stage::Begun(Box::new((meta, machine)));
            self.incoming = Some(Incoming { stage, ..incoming });
            return Err(error);
        }
        self.jump_to(meta, machine);
        Ok(())
    }

    fn jump_to(&mut self, meta: Meta, machine: Machine) {
        tracing::info!(index = meta.position.index, revision = %machine.revision(), "installing a snapshot");
        self.machine = machine.with_procedure(self.machine.procedure());
        self.applied = meta.position;
        self.conf_state = meta.conf_state.clone();
        self.proposals.jumped(meta.position.index);
        self.forwards.jumped();
        self.members_changed();
        self.shared.jump(self.machine.snapshot());
        self.snapshot_in_place(meta);
    }
}
