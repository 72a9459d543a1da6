//! Entry points for the targets in `fuzz/`; not part of the API. Each returns whether its input was accepted.

use std::path::PathBuf;
use std::sync::Arc;

use crate::command::codec;
use crate::disk::{Disk, DiskFile};
use crate::log::segment::{HEADER_BYTES, Header};
use crate::machine::Machine;
use crate::membership::{ClusterId, MemberId};
use crate::open::GENESIS;
use crate::{snapshot_file, transport};

const MEMBER: MemberId = MemberId(1);

/// Decodes a message of another member, which must then survive a round trip.
pub fn peer_message(cluster: ClusterId, bytes: &[u8]) -> bool {
    let Ok(message) = transport::decode(cluster, bytes) else { return false };
    let encoded = transport::encode(cluster, &message).expect("a received message can be sent");
    assert_eq!(transport::decode(cluster, &encoded), Ok(message));
    true
}

/// Decodes the transactions of an entry and applies them to an empty state.
pub fn entry_data(bytes: &[u8]) -> bool {
    let Some(txns) = codec::decode(bytes) else { return false };
    let (mut encoded, mut machine) = (Vec::new(), Machine::new());
    codec::encode(txns.iter(), &mut encoded);
    assert_eq!(encoded, bytes);
    for txn in txns {
        machine.apply(txn, 1);
    }
    true
}

/// The first segment of a log, with these frames.
pub fn segment(frames: &[u8]) -> Vec<u8> {
    let segment_bytes = (HEADER_BYTES + frames.len()) as u64;
    [&Header { member: MEMBER, first_sequence: 1, segment_bytes }.encode()[..], frames].concat()
}

/// Recovers a log and reads all of its entries.
pub fn log(disk: Arc<dyn Disk>) -> bool {
    let options = crate::log::Options { member: MEMBER, segment_bytes: 0, cache_bytes: 0 };
    let Ok(names) = disk.list() else { return false };
    let Ok(recovered) = crate::log::recover(&disk, options, &names, GENESIS) else { return false };
    let (first, last) = (recovered.base().index + 1, recovered.log.last().index);
    recovered.check_continues(GENESIS).is_ok()
        && recovered.log.read_entries(first, last + 1, u64::MAX).is_ok()
}

/// Loads a snapshot.
pub fn snapshot(file: Arc<dyn DiskFile>) -> bool {
    snapshot_file::read_file(file, PathBuf::new()).is_ok()
}
