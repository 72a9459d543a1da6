//! Segment files: a header of one sector, then frames, then the zeros that the file was filled with at creation.
//!
//! Segments are preallocated, because overwriting allocated blocks costs one disk write, while growing a file also
//! writes the file system's journal. That doubles the sync rate. A segment gets its final name only when it is put into
//! use.

use std::sync::Arc;

use bytes::BufMut;

use crate::disk::{Disk, DiskError, DiskFile, SECTOR_BYTES};
use crate::error::OpenError;
use crate::membership::MemberId;
use crate::wire::Reader;

/// Where the first frame begins.
pub(crate) const HEADER_BYTES: usize = SECTOR_BYTES;

const MAGIC: &[u8; 8] = b"ISOPDLOG";

/// Version of the segment and frame layout. A file with a higher one is from a later release and is not modified.
const FORMAT: u32 = 1;

/// Zeros written per sync, so that other syncs on this disk wait for no more than this.
const FILL_BYTES: usize = 1 << 20;

/// One file of the log.
pub(crate) struct Segment {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn DiskFile>,
    /// Sequence number of its first frame.
    pub(crate) first_sequence: u64,
    /// Its length in bytes.
    pub(crate) size_bytes: u64,
    /// The highest entry index in it, or that of its base if it has no entries.
    pub(crate) last_index: u64,
}

/// A segment's header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) member: MemberId,
    pub(crate) first_sequence: u64,
    /// Length of the whole file.
    pub(crate) segment_bytes: u64,
}

/// The file name of a segment; names sort in log order.
pub(crate) fn name_of(first_sequence: u64) -> String {
    format!("log-{first_sequence:016x}.seg")
}

/// The first sequence number in a segment's name; `None` for other files.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".seg")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// Creates and syncs a zero-filled file.
pub(crate) fn create_zeroed(
    disk: &dyn Disk,
    name: &str,
    segment_bytes: u64,
) -> Result<Arc<dyn DiskFile>, DiskError> {
    let file = disk.create(name)?;
    if let Err(error) = fill_zeros(&*file, 0, segment_bytes) {
        // The partial file would use up scarce space. If removing it fails too, the next attempt truncates it.
        drop(disk.remove(name));
        return Err(error);
    }
    Ok(file)
}

/// Overwrites `from..to` with zeros, and syncs.
pub(crate) fn fill_zeros(file: &dyn DiskFile, from: u64, to: u64) -> Result<(), DiskError> {
    let zeros = vec![0; FILL_BYTES];
    let mut at = from;
    while at < to {
        let length = (to - at).min(FILL_BYTES as u64);
        file.write_at(at, &zeros[..length as usize])?;
        file.sync()?;
        at += length;
    }
    Ok(())
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32_le(FORMAT);
        bytes.put_u64_le(self.member.0);
        bytes.put_u64_le(self.first_sequence);
        bytes.put_u64_le(self.segment_bytes);
        let checksum = crc32c::crc32c(&bytes);
        bytes.put_u32_le(checksum);
        bytes.resize(HEADER_BYTES, 0);
        bytes
    }

    /// Decodes the header of the segment at `path`. The header's layout never changes, so that a later format can be
    /// distinguished from a corrupt version number.
    pub(crate) fn decode(bytes: &[u8], path: std::path::PathBuf) -> Result<Self, OpenError> {
        let damaged = |reason| OpenError::Damaged { path: path.clone(), offset: 0, reason };
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC).ok_or(damaged("it is not a log segment"))?);
        let fields = (reader.u32(), reader.u64(), reader.u64(), reader.u64());
        let (Some(format), Some(member), Some(first_sequence), Some(segment_bytes)) = fields else {
            return Err(damaged("the header is truncated"));
        };
        let checked = MAGIC.len() + 4 + 3 * 8;
        if format < FORMAT || reader.u32() != Some(crc32c::crc32c(&bytes[..checked])) {
            return Err(damaged("header checksum mismatch"));
        }
        if format > FORMAT {
            return Err(OpenError::TooNew { path, found: format, supported: FORMAT });
        }
        Ok(Self { member: MemberId(member), first_sequence, segment_bytes })
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn header() -> Header {
        Header { member: MemberId(3), first_sequence: 77, segment_bytes: 1 << 20 }
    }

    #[test]
    fn a_header_comes_back_and_every_flipped_byte_is_found() {
        let bytes = header().encode();
        assert_eq!(Header::decode(&bytes, PathBuf::new()).expect("it is whole"), header());
        for at in 0..40 {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x10;
            let error = Header::decode(&bytes, PathBuf::new()).expect_err("it is damaged");
            assert!(matches!(error, OpenError::Damaged { .. }), "byte {at}: {error:?}");
        }
        for length in 0..40 {
            assert!(Header::decode(&bytes[..length], PathBuf::new()).is_err(), "cut to {length}");
        }
    }

    #[test]
    fn a_later_format_is_distinguished_from_damage() {
        let mut bytes = header().encode();
        bytes[8] = 9;
        let checksum = crc32c::crc32c(&bytes[..36]).to_le_bytes();
        bytes[36..40].copy_from_slice(&checksum);
        let error = Header::decode(&bytes, PathBuf::from("f")).expect_err("too new");
        assert!(matches!(error, OpenError::TooNew { found: 9, supported: FORMAT, .. }), "{error:?}");
    }

    #[test]
    fn names_and_sequence_numbers_tell_each_other() {
        assert_eq!(sequence_of(&name_of(0x1234)), Some(0x1234));
        for other in
            ["log-12.seg", "log-spare.tmp", "snapshot-0000000000000001.snap", "log-000000000000000x.seg"]
        {
            assert_eq!(sequence_of(other), None, "{other}");
        }
    }
}
