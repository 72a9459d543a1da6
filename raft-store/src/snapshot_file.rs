//! Snapshot files: the whole state at one log index, so that the earlier log can be removed.
//!
//! ```text
//! magic | format u32 | block …        block: length u32 | crc32c u32 | bytes
//! ```
//!
//! The first block is the [`Meta`]; the others hold deletions and entries in key order, none split between blocks. Each
//! checksum continues the previous one, and the first continues that of the header, so blocks cannot be reordered. A
//! file is written under a temporary name, synced and renamed, and the directory is synced, so a file with its final
//! name is complete. The same state gives the same bytes.

mod blocks;
mod items;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BufMut;
use raft::eraftpb::{ConfState, SnapshotMetadata};

use crate::disk::{Disk, DiskError, DiskFile, write_part};
use crate::error::OpenError;
use crate::machine::Machine;
use crate::membership::ClusterId;
use crate::mutant::{self, Mutant};
use crate::position::Position;
use crate::state::{Entry, Map, Revision};
use crate::wire::{Reader, put_bytes};
use blocks::{BlockReader, BlockWriter};
pub(crate) use items::{Item, Items};

const MAGIC: &[u8; 8] = b"ISOPDSNP";

/// Version of the layout. A file with a higher one is from a later release and is not modified. All versions have the
/// same block headers, and from version 2 on the checksum chain starts with the file header. Format 3 is reserved for
/// the header of encrypted files, which a [`Disk`] strips.
const FORMAT: u32 = 2;

/// The file name during writing.
pub(crate) const UNFINISHED_FILE: &str = "snapshot.tmp";

/// The file name of a snapshot from another member, until it is installed.
pub(crate) const RECEIVED_FILE: &str = "snapshot-received.tmp";

/// A snapshot's metadata.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Meta {
    pub(crate) cluster: ClusterId,
    /// The last entry it includes.
    pub(crate) position: Position,
    /// The configuration at that entry.
    pub(crate) conf_state: ConfState,
}

/// The file name of a snapshot; names sort in log order.
pub(crate) fn name_of(index: u64) -> String {
    format!("snapshot-{index:016x}.snap")
}

/// The index in a snapshot's name; `None` for other files.
pub(crate) fn index_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("snapshot-")?.strip_suffix(".snap")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// Writes a snapshot durably. Returns its length.
pub(crate) fn write(disk: &dyn Disk, meta: &Meta, machine: &Machine) -> Result<u64, DiskError> {
    write_file(disk, meta, |put| write_to(meta, machine, put))
}

/// Writes the entries of another snapshot as one of `meta` at `revision`, a block at a time. Deletions are left out.
pub(crate) fn copy(
    disk: &dyn Disk,
    meta: &Meta,
    revision: Revision,
    mut from: Items,
) -> Result<u64, OpenError> {
    let head = Head { meta: meta.clone(), revision, keys: from.head.keys, deletes: 0 };
    write_file(disk, meta, |put| {
        let mut blocks = begin_blocks(&head, put)?;
        while let Some(item) = from.next()? {
            if let Item::Entry(key, entry) = item {
                put_entry(&mut blocks.block, &key, &entry);
                blocks.end_if_full()?;
            }
        }
        blocks.end()?;
        Ok(blocks.bytes)
    })
}

/// Receives the next bytes of a file.
type Put<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), DiskError>;

fn write_file<E: From<DiskError>>(
    disk: &dyn Disk,
    meta: &Meta,
    content: impl FnOnce(Put<'_>) -> Result<u64, E>,
) -> Result<u64, E> {
    let written = write_unfinished(disk, content);
    if written.is_err() {
        // The partial file would use up scarce space. If removing it fails too, opening the directory removes it.
        drop(disk.remove(UNFINISHED_FILE));
    }
    let length = written?;
    disk.rename(UNFINISHED_FILE, &name_of(meta.position.index))?;
    disk.sync_dir()?;
    Ok(length)
}

fn write_unfinished<E: From<DiskError>>(
    disk: &dyn Disk,
    content: impl FnOnce(Put<'_>) -> Result<u64, E>,
) -> Result<u64, E> {
    let file = disk.create(UNFINISHED_FILE)?;
    let mut offset = 0;
    let written = content(&mut |bytes| {
        write_part(&*file, offset, bytes)?;
        offset += bytes.len() as u64;
        Ok(())
    })?;
    if !mutant::planted(Mutant::SnapshotNotSynced) {
        file.sync()?;
    }
    Ok(written)
}

/// Passes the bytes of a snapshot file to `put`, in order; returns their number.
pub(crate) fn write_to<E>(
    meta: &Meta,
    machine: &Machine,
    put: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<u64, E> {
    let (keys, deletes) = (machine.entries().len() as u64, machine.deletes().len() as u64);
    let mut blocks =
        begin_blocks(&Head { meta: meta.clone(), revision: machine.revision(), keys, deletes }, put)?;
    for (revision, key) in machine.deletes() {
        blocks.block.put_u64_le(revision.0);
        put_bytes(&mut blocks.block, key);
        blocks.end_if_full()?;
    }
    for (key, entry) in machine.entries() {
        put_entry(&mut blocks.block, key, entry);
        blocks.end_if_full()?;
    }
    blocks.end()?;
    Ok(blocks.bytes)
}

/// Writes everything up to the end of the first block.
fn begin_blocks<E, P: FnMut(&[u8]) -> Result<(), E>>(head: &Head, mut put: P) -> Result<BlockWriter<P>, E> {
    let mut prefix = MAGIC.to_vec();
    prefix.put_u32_le(FORMAT);
    put(&prefix)?;
    let chain = crc32c::crc32c(&prefix);
    let mut blocks = BlockWriter { put, bytes: prefix.len() as u64, block: Vec::new(), chain };
    blocks.begin();
    put_head(&mut blocks.block, head);
    blocks.end()?;
    Ok(blocks)
}

fn put_entry(into: &mut Vec<u8>, key: &[u8], entry: &Entry) {
    put_bytes(into, key);
    put_bytes(into, &entry.value);
    into.put_u64_le(entry.created.0);
    into.put_u64_le(entry.modified.0);
}

/// The snapshot's metadata in Raft's representation.
pub(crate) fn for_raft(meta: &Meta) -> raft::eraftpb::Snapshot {
    let metadata = SnapshotMetadata {
        index: meta.position.index,
        term: meta.position.term,
        conf_state: Some(meta.conf_state.clone()).into(),
        ..SnapshotMetadata::default()
    };
    raft::eraftpb::Snapshot { metadata: Some(metadata).into(), ..raft::eraftpb::Snapshot::default() }
}

/// Renames a received file to its final name.
pub(crate) fn take_received(disk: &dyn Disk, index: u64) -> Result<(), DiskError> {
    disk.rename(RECEIVED_FILE, &name_of(index))?;
    disk.sync_dir()
}

/// Reads and checks a whole snapshot file.
pub(crate) fn read(disk: &dyn Disk, name: &str) -> Result<(Meta, Machine), OpenError> {
    let (meta, machine) = read_unnamed(disk, name)?;
    if index_of(name) != Some(meta.position.index) {
        let (path, reason) = (disk.path(name), "its name does not match its content");
        return Err(OpenError::Damaged { path, offset: 0, reason });
    }
    Ok((meta, machine))
}

/// As `read`, without checking the file's name.
pub(crate) fn read_unnamed(disk: &dyn Disk, name: &str) -> Result<(Meta, Machine), OpenError> {
    read_file(disk.open(name)?, disk.path(name))
}

/// As `read_unnamed`, for a file at any path.
pub(crate) fn read_file(file: Arc<dyn DiskFile>, path: PathBuf) -> Result<(Meta, Machine), OpenError> {
    let mut items = Items::open(file, path)?;
    let (mut map, mut deletes) = (Map::new(), imbl::Vector::new());
    while let Some(item) = items.next()? {
        match item {
            Item::Delete(revision, key) => deletes.push_back((revision, key)),
            Item::Entry(key, entry) => drop(map.insert(key, Arc::new(entry))),
        }
    }
    Ok((items.head.meta, Machine::restore(map, items.head.revision, deletes)))
}

/// Verifies all checksums without decoding the content.
pub(crate) fn check(file: Arc<dyn DiskFile>, path: PathBuf) -> Result<(), OpenError> {
    let mut blocks = begin(file, &path)?;
    loop {
        match blocks.next()? {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(reason) => return Err(OpenError::Damaged { path, offset: blocks.begin, reason }),
        }
    }
}

/// The cluster ID in a file, if its first block is intact.
pub(crate) fn cluster_of(disk: &dyn Disk, name: &str) -> Option<ClusterId> {
    let mut blocks = begin(disk.open(name).ok()?, &disk.path(name)).ok()?;
    let first = blocks.next().ok()?.ok()??;
    head(&first).map(|head| head.meta.cluster)
}

/// Checks the file header.
fn begin(file: Arc<dyn DiskFile>, path: &Path) -> Result<BlockReader, OpenError> {
    let mut head = [0; MAGIC.len() + 4];
    let read = file.read_at(0, &mut head)?;
    let damaged = |reason| OpenError::Damaged { path: path.to_owned(), offset: 0, reason };
    let mut reader = Reader::new(head[..read].strip_prefix(MAGIC).ok_or(damaged("it is not a snapshot"))?);
    let found = reader.u32().filter(|found| *found > 0).ok_or(damaged("invalid format version"))?;
    let file_bytes = file.size_bytes()?;
    let chain = if found == 1 { 0 } else { crc32c::crc32c(&head) };
    let mut blocks = BlockReader { file, file_bytes, offset: head.len() as u64, begin: 0, chain };
    if found > FORMAT {
        return Err(match blocks.next()? {
            Ok(Some(_)) => OpenError::TooNew { path: path.to_owned(), found, supported: FORMAT },
            _ => damaged("its format is from a later release, or its first checksum does not match"),
        });
    }
    Ok(blocks)
}

/// The content of the first block.
pub(crate) struct Head {
    pub(crate) meta: Meta,
    pub(crate) revision: Revision,
    pub(crate) keys: u64,
    deletes: u64,
}

fn put_head(into: &mut Vec<u8>, Head { meta, revision, keys, deletes }: &Head) {
    into.put_u64_le(meta.cluster.0);
    into.put_u64_le(meta.position.index);
    into.put_u64_le(meta.position.term);
    let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, .. } = &meta.conf_state;
    for members in [voters, learners, voters_outgoing, learners_next] {
        into.put_u32_le(u32::try_from(members.len()).expect("a cluster has few members"));
        members.iter().for_each(|member| into.put_u64_le(*member));
    }
    into.put_u8(u8::from(*auto_leave));
    into.put_u64_le(revision.0);
    into.put_u64_le(*keys);
    into.put_u64_le(*deletes);
}

fn head(block: &[u8]) -> Option<Head> {
    let reader = &mut Reader::new(block);
    let cluster = ClusterId(reader.u64()?);
    let position = Position { index: reader.u64()?, term: reader.u64()? };
    let (voters, learners) = (members(reader)?, members(reader)?);
    let (voters_outgoing, learners_next) = (members(reader)?, members(reader)?);
    let auto_leave = reader.bool()?;
    let conf_state =
        ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..ConfState::default() };
    let (revision, keys, deletes) = (Revision(reader.u64()?), reader.u64()?, reader.u64()?);
    let meta = Meta { cluster, position, conf_state };
    reader.is_empty().then_some(Head { meta, revision, keys, deletes })
}

fn members(reader: &mut Reader<'_>) -> Option<Vec<u64>> {
    let count = reader.u32()?;
    (0..count).map(|_| reader.u64()).collect()
}

#[cfg(test)]
mod tests;
