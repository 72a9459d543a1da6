//! Log recovery: the whole log is checked before anything is started or changed.
//!
//! An unreadable frame ends the log only if a crash can explain it: it is in the last segment, no later frame proves
//! that it was durable, and it looks like a torn write (see [`frame::looks_torn`]). Such a tail was never acknowledged
//! and is truncated. Everything else is corruption.

use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::ConfState;

use super::frame::{self, Frame, Item, Position, Unreadable};
use super::segment::{self, Header, Segment};
use super::{Log, Options};
use crate::disk::{self, Disk, DiskError};
use crate::error::OpenError;
use crate::mutant::{self, Mutant};

/// No log gets this far, and arithmetic on smaller indexes cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;

/// A recovered log, and the repairs that it needs before it is written to.
pub(crate) struct Recovered {
    pub(crate) log: Log,
    /// Position of the newest snapshot; earlier segments may have been removed.
    snapshot: Position,
    /// Length of the last segment's file.
    file_bytes: u64,
    /// Whether the last segment contains a torn write.
    torn: bool,
    /// Sequence number and offset of each frame in the last segment that no later frame proves durable.
    unproven: VecDeque<(u64, usize)>,
    /// The bytes from the first unproven frame onwards.
    tail: Vec<u8>,
}

/// Reads and checks the segments among `names`.
pub(crate) fn recover(
    disk: &Arc<dyn Disk>,
    options: Options,
    names: &[String],
    snapshot: Position,
) -> Result<Recovered, OpenError> {
    let mut segments: Vec<(u64, &String)> =
        names.iter().filter_map(|name| Some((segment::sequence_of(name)?, name))).collect();
    segments.sort_unstable();
    let log = Log::empty(disk.clone(), options, Position::default(), ConfState::default());
    let mut recovered =
        Recovered { log, snapshot, file_bytes: 0, torn: false, unproven: VecDeque::new(), tail: Vec::new() };
    for (at, (first_sequence, name)) in segments.iter().enumerate() {
        let bytes = recovered.open_segment(name, *first_sequence)?;
        recovered.read_frames(&bytes, at + 1 == segments.len())?;
    }
    Ok(recovered)
}

impl Recovered {
    /// The entry before the first.
    pub(crate) fn base(&self) -> Position {
        self.log.base
    }

    /// Truncates a torn tail, and makes everything that was read durable, including the file's name: after a process
    /// crash it may have come from the page cache. After a failed sync, the page cache marks unwritten pages as clean
    /// and no later sync would write them, so unproven frames are rewritten.
    pub(crate) fn repair(self) -> Result<Log, DiskError> {
        let last = self.log.segments.back().expect("recovered logs have a segment");
        if let Some((_, offset)) = self.unproven.front() {
            last.file.write_at(*offset as u64, &self.tail)?;
        }
        if self.torn {
            let path = self.log.disk.path(&last.name);
            tracing::warn!(path = %path.display(), offset = self.log.offset, "truncating an incomplete write left by a crash");
        }
        let torn = self.torn && !mutant::planted(Mutant::TornTailKept);
        if torn || self.file_bytes < last.size_bytes {
            segment::fill_zeros(&*last.file, self.log.offset, last.size_bytes)?;
        }
        last.file.sync()?;
        self.log.disk.sync_dir()?;
        Ok(self.log)
    }

    /// Reads a segment and checks its header; returns its bytes, padded to its full length.
    fn open_segment(&mut self, name: &str, first_sequence: u64) -> Result<Vec<u8>, OpenError> {
        let log = &mut self.log;
        let path = log.disk.path(name);
        let file = log.disk.open(name)?;
        let mut bytes = disk::read_all(&*file)?;
        self.file_bytes = bytes.len() as u64;
        let header = Header::decode(&bytes, path.clone())?;
        if header.member != log.options.member {
            let dir = path.parent().unwrap_or(&path).to_owned();
            return Err(OpenError::OtherMember { dir, found: header.member, wanted: log.options.member });
        }
        let damaged = |reason| Err(OpenError::Damaged { path, offset: 0, reason });
        let follows = log.segments.is_empty() || first_sequence == log.written + 1;
        if header.first_sequence != first_sequence || !follows {
            return damaged("the previous segment is missing or incomplete");
        }
        let Ok(size) = u32::try_from(header.segment_bytes) else {
            return damaged("its length is invalid");
        };
        // A truncated file reads as if the missing part had never been written.
        bytes.resize(size as usize, 0);
        log.written = first_sequence - 1;
        let (name, last_index) = (name.to_owned(), log.last().index);
        let size_bytes = header.segment_bytes;
        log.segments.push_back(Segment { name, file, first_sequence, size_bytes, last_index });
        Ok(bytes)
    }

    /// Replays the frames of the most recently opened segment, up to the end of the written data.
    fn read_frames(&mut self, bytes: &[u8], last: bool) -> Result<(), OpenError> {
        let mut offset = segment::HEADER_BYTES;
        // All earlier segments are durable.
        self.unproven.clear();
        while offset < bytes.len() {
            match frame::read(&bytes[offset..]) {
                Ok(frame) if frame.sequence == self.log.written + 1 => {
                    let padded = frame.padded;
                    self.note_proof(&frame, offset);
                    replay(&mut self.log, frame, offset, self.snapshot)
                        .or_else(|reason| self.damaged(offset, reason))?;
                    offset = bytes.len().min(offset + padded);
                }
                Ok(_) => return self.damaged(offset, "a frame is out of sequence"),
                Err(why) => {
                    let segment = self.log.segments.back().expect("called after a segment was opened");
                    match classify_end(bytes, offset, why, self.log.written + 1, segment.file.sector_bytes())
                    {
                        End::Clean => {}
                        End::Torn if last => self.torn = true,
                        End::Torn => {
                            return self.damaged(offset, "a frame is incomplete in the middle of the log");
                        }
                        End::Damaged(reason) => return self.damaged(offset, reason),
                    }
                    break;
                }
            }
        }
        let first_sequence = self.log.segments.back().map_or(0, |segment| segment.first_sequence);
        if self.log.written < first_sequence {
            // The first frame is synced before the segment is renamed into place.
            return self.damaged(segment::HEADER_BYTES, "the first frame is missing");
        }
        let tail = self.unproven.front().map_or(offset, |(_, begin)| *begin);
        self.tail = bytes[tail..offset].to_vec();
        self.log.offset = offset as u64;
        self.log.bytes_written += offset as u64;
        self.log.durable = self.log.written;
        Ok(())
    }

    /// Adds the frame to `unproven`, and removes the frames that it proves durable.
    fn note_proof(&mut self, frame: &Frame, offset: usize) {
        while self.unproven.front().is_some_and(|(sequence, _)| *sequence <= frame.durable) {
            self.unproven.pop_front();
        }
        self.unproven.push_back((frame.sequence, offset));
    }

    /// Checks that the log continues from the snapshot, and reaches the known commit index.
    pub(crate) fn check_continues(&self, snapshot: Position) -> Result<(), OpenError> {
        let log = &self.log;
        let begin = segment::HEADER_BYTES as u64;
        let Some((first, last)) = log.segments.front().zip(log.segments.back()) else {
            let path = log.disk.path(&segment::name_of(1));
            return Err(OpenError::Damaged { path, offset: 0, reason: "there is no log" });
        };
        let damaged = |segment: &Segment, offset, reason| {
            Err(OpenError::Damaged { path: log.disk.path(&segment.name), offset, reason })
        };
        if log.base.index > snapshot.index {
            return damaged(first, begin, "entries between the snapshot and it are missing");
        }
        if log.last().index < snapshot.index.max(log.hard_state.commit) {
            return damaged(last, log.offset, "committed entries after it are missing");
        }
        if raft::Storage::term(log, snapshot.index) != Ok(snapshot.term) {
            return damaged(first, begin, "it does not continue the snapshot");
        }
        Ok(())
    }

    /// An error about the segment that was opened last.
    fn damaged(&self, offset: usize, reason: &'static str) -> Result<(), OpenError> {
        let segment = self.log.segments.back().expect("called after a segment was opened");
        let path = self.log.disk.path(&segment.name);
        Err(OpenError::Damaged { path, offset: offset as u64, reason })
    }
}

/// Applies a frame's items to the log.
///
/// The first remaining segment starts after an entry that may not have been committed at the time. So a later leader's
/// entries may start before it, in segments that were removed because `snapshot` covers them.
fn replay(log: &mut Log, frame: Frame, offset: usize, snapshot: Position) -> Result<(), &'static str> {
    let first = log.segments.back().is_some_and(|segment| segment.first_sequence == frame.sequence);
    let is_base = |item: &Item| matches!(item, Item::Base(_) | Item::Restart(_));
    if first != frame.items.first().is_some_and(is_base) || frame.items.iter().skip(1).any(is_base) {
        return Err("a frame is at the wrong offset");
    }
    let length = u32::try_from(frame.padded).map_err(|_| "a frame is too long")?;
    let offset = u32::try_from(offset).map_err(|_| "a segment is too long")?;
    for item in frame.items {
        match item {
            Item::HardState(state) => log.hard_state = state,
            Item::Base(base) | Item::Restart(base) if base.index > INDEX_MAX => {
                return Err("an index is out of range");
            }
            Item::Base(base) if log.segments.len() == 1 => log.base = base,
            // The entries after it were about to be replaced.
            Item::Base(base) if log.holds(base) => log.slots.truncate((base.index - log.base.index) as usize),
            Item::Base(base) if base.index < log.base.index && base.index <= snapshot.index => {
                log.begin_at(base)
            }
            Item::Restart(base) => log.begin_at(base),
            Item::Base(_) => return Err("it does not continue the previous segment"),
            Item::Entry(entry) if entry.index <= log.base.index.min(snapshot.index) => {
                log.begin_at(Position { index: entry.index, term: entry.term });
            }
            Item::Entry(entry) if entry.index <= log.base.index || entry.index > log.last().index + 1 => {
                return Err("an entry is out of order");
            }
            Item::Entry(entry) => log.note(&entry, offset, length),
        }
    }
    if log.segments.len() == 1 && log.segments[0].last_index < log.base.index {
        log.segments[0].last_index = log.base.index;
    }
    log.written = frame.sequence;
    log.written_hard_state = log.hard_state.clone();
    Ok(())
}

enum End {
    /// Only zeros follow.
    Clean,
    /// A write was torn by a crash.
    Torn,
    Damaged(&'static str),
}

/// Classifies the failure to read frame `sequence` at `offset`.
fn classify_end(bytes: &[u8], offset: usize, why: Unreadable, sequence: u64, sector: usize) -> End {
    let rest = &bytes[offset..];
    let Some(used) = rest.iter().rposition(|byte| *byte != 0) else {
        return End::Clean;
    };
    if was_durable(&rest[..=used], bytes, offset, sequence) {
        return End::Damaged("a frame is unreadable, although a later frame shows that it was synced");
    }
    match why {
        Unreadable::Blank => End::Torn,
        Unreadable::Checksum(length) if frame::looks_torn(rest, offset, length, sector) => End::Torn,
        Unreadable::Checksum(_) => End::Damaged("frame checksum mismatch"),
        // Only part of a length field is present, so the write was incomplete.
        Unreadable::Length if used < frame::ALIGN_BYTES => End::Torn,
        Unreadable::Length => End::Damaged("invalid frame length"),
        Unreadable::Content => End::Damaged("a frame has invalid content"),
    }
}

/// Whether a later frame was written when frame `sequence` was known to be on the disk.
fn was_durable(used: &[u8], bytes: &[u8], offset: usize, sequence: u64) -> bool {
    let starts = (frame::ALIGN_BYTES..used.len()).step_by(frame::ALIGN_BYTES);
    let mut later = starts.filter_map(|at| frame::read(&bytes[offset + at..]).ok());
    later.any(|frame| frame.sequence > sequence && frame.durable >= sequence)
}
