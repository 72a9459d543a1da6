//! Targets for the store's formats: peer messages, entry data, log segments and snapshots.
//!
//! Mutation cannot find a valid checksum, so each input is parsed twice: as it is, and with its checksums repaired.

use std::path::PathBuf;
use std::sync::Arc;

use isopod_raft_store::disk::{Disk, DiskError, DiskFile};
use isopod_raft_store::{ClusterId, fuzz};

use crate::{COPIES, TREES, Target};

pub(crate) const TARGETS: &[Target] = &[
    Target { name: "raft-messages", seeds: messages, bound: COPIES, parse: message },
    Target { name: "raft-entries", seeds: || vec![entry_data()], bound: TREES, parse: fuzz::entry_data },
    Target { name: "raft-log", seeds: segments, bound: COPIES, parse: log },
    Target { name: "raft-snapshot", seeds: snapshots, bound: TREES, parse: snapshot },
];

/// The cluster of the messages in `protocol-1.txt`.
const CLUSTER: ClusterId = ClusterId(11);
const SNAPSHOT_HEADER_BYTES: usize = 12;

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|field| u32::from_le_bytes(*field))
}

fn set_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn numbers(values: &[u64]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat()
}

/// One message of every kind.
fn messages() -> Vec<Vec<u8>> {
    let fixture = String::from_utf8(crate::read("raft-store/src/transport/protocol-1.txt")).expect("text");
    let byte = |line: &str, at| u8::from_str_radix(&line[at..at + 2], 16).expect("hexadecimal");
    fixture.lines().map(|line| (0..line.len()).step_by(2).map(|at| byte(line, at)).collect()).collect()
}

fn message(input: &[u8]) -> bool {
    fuzz::peer_message(CLUSTER, input);
    let Some(checked) = input.get(4..) else { return false };
    fuzz::peer_message(CLUSTER, &[&crc32c::crc32c(checked).to_le_bytes()[..], checked].concat())
}

/// Two transactions: a put, then a comparison of every kind and a delete.
fn entry_data() -> Vec<u8> {
    let (key, revision) = (string(b"/a"), numbers(&[2]));
    let put: [&[u8]; 3] = [&[0, 0, 0, 0, 1, 0, 0, 0, 1], &key, &string(b"value")];
    let keys: [&[u8]; 7] = [&[5, 0, 0, 0, 1, 0, 0, 0, 1], &string(b"/b"), &[2], &key, &[3], &key, &revision];
    let range: [&[u8]; 5] = [&[4], &string(b"/x"), &[1], &string(b"/y"), &numbers(&[1])];
    let rest: [&[u8]; 4] = [&[5], &numbers(&[1]), &[2], &key];
    [vec![1, 2, 0, 0, 0], put.concat(), keys.concat(), range.concat(), rest.concat()].concat()
}

/// The frames of a segment, without their checksums.
fn segments() -> Vec<Vec<u8>> {
    let frame = |sequence: u64, items: &[Vec<u8>]| {
        let mut frame =
            [vec![0; 12], numbers(&[sequence, sequence - 1]), items.concat(), vec![0xa5]].concat();
        let length = frame.len();
        set_u32(&mut frame, 0, length as u32);
        frame.resize(length.next_multiple_of(8), 0);
        frame
    };
    let item = |kind: u8, fields: &[u64]| [vec![kind], numbers(fields)].concat();
    let entry = |index, term| [item(3, &[index, term]), vec![0], string(b""), string(b"data")].concat();
    let first = frame(1, &[item(2, &[1, 1]), item(1, &[1, 0, 1]), entry(2, 1), entry(3, 1)]);
    let overwritten = [first.clone(), frame(2, &[entry(3, 2), item(1, &[2, 1, 3])]), vec![0; 64]].concat();
    vec![first, overwritten]
}

fn log(input: &[u8]) -> bool {
    let recover = |frames: &[u8]| fuzz::log(Arc::new(File(fuzz::segment(frames).into())));
    // As a whole segment, to reach the parser of its header.
    fuzz::log(Arc::new(File(input.into())));
    recover(input);
    let (mut frames, mut at) = (input.to_vec(), 0);
    while let Some(length) = u32_at(&frames, at)
        && let Some(checked) = frames.get(at + 12..at + length as usize)
    {
        let checksum = crc32c::crc32c(checked);
        set_u32(&mut frames, at + 4, !length);
        set_u32(&mut frames, at + 8, checksum);
        at += (length as usize).next_multiple_of(8);
    }
    recover(&frames)
}

/// A snapshot with one voter, one deletion and one key, without its checksums.
fn snapshots() -> Vec<Vec<u8>> {
    let block = |parts: &[Vec<u8>]| {
        let content = parts.concat();
        [&(content.len() as u32).to_le_bytes()[..], &[0; 4], &content].concat()
    };
    let members = [vec![1, 0, 0, 0], numbers(&[1]), vec![0; 13]].concat();
    let meta = block(&[numbers(&[CLUSTER.0, 5, 2]), members, numbers(&[4, 1, 1])]);
    let state = block(&[numbers(&[3]), string(b"/gone"), string(b"/a"), string(b"value"), numbers(&[2, 4])]);
    vec![[b"ISOPDSNP\x02\0\0\0".to_vec(), meta, state].concat()]
}

fn snapshot(input: &[u8]) -> bool {
    fuzz::snapshot(Arc::new(File(input.into())));
    let Some(header) = input.get(..SNAPSHOT_HEADER_BYTES) else { return false };
    let (mut file, mut at, mut chain) = (input.to_vec(), header.len(), crc32c::crc32c(header));
    while let Some(length) = u32_at(&file, at)
        && let Some(block) = file.get(at + 8..at + 8 + length as usize)
    {
        chain = crc32c::crc32c_append(chain, block);
        set_u32(&mut file, at + 4, chain);
        at += 8 + length as usize;
    }
    fuzz::snapshot(Arc::new(File(file.into())))
}

/// A read-only file, and a disk on which every name opens that file.
#[derive(Clone)]
struct File(Arc<[u8]>);

impl DiskFile for File {
    fn size_bytes(&self) -> Result<u64, DiskError> {
        Ok(self.0.len() as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        let rest = self.0.get(offset as usize..).unwrap_or_default();
        let length = rest.len().min(into.len());
        into[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> Result<(), DiskError> {
        read_only()
    }

    fn sync(&self) -> Result<(), DiskError> {
        read_only()
    }
}

impl Disk for File {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(vec!["log-0000000000000001.seg".to_owned()])
    }

    fn open(&self, _: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        Ok(Arc::new(self.clone()))
    }

    fn create(&self, _: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        read_only()
    }

    fn rename(&self, _: &str, _: &str) -> Result<(), DiskError> {
        read_only()
    }

    fn remove(&self, _: &str) -> Result<(), DiskError> {
        read_only()
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        read_only()
    }

    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }
}

fn read_only() -> ! {
    panic!("the store changed a file before it had checked all of them")
}
