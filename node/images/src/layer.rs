//! Iterates over the entries of an untrusted tar layer with bounded memory.
//!
//! The `tar` crate reads long names and extended headers into memory whatever their declared size. Here it can read
//! only a little past the end of the previous entry.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

use crate::layout::Compression;

/// Maximum layers per image, which is also Docker's limit.
pub(crate) const LAYERS_MAX: usize = 128;
/// Maximum number of files, directories and links in one layer.
const ENTRIES_MAX: usize = 1_000_000;
/// Maximum bytes between the end of one entry's content and the start of the next one's.
const HEADERS_BYTES_MAX: u64 = 256 << 10;

/// Reads an archive up to a limit that advances with each entry.
pub(crate) struct BoundedReader<'a> {
    plain: Box<dyn Read + 'a>,
    position: u64,
    fence: Rc<Cell<u64>>,
}

impl Read for BoundedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let room = self.fence.get().saturating_sub(self.position);
        if room == 0 {
            return Err(io::Error::other(format!(
                "a file's name and attributes exceed {HEADERS_BYTES_MAX} bytes"
            )));
        }
        let read = self.plain.by_ref().take(room).read(buffer)?;
        self.position += read as u64;
        Ok(read)
    }
}

/// The owner of unpacked files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owners {
    /// The users that the archive names, if the node runs as root.
    OfArchive,
    /// The node's user. Guests do not see owners.
    Node,
}

/// Visits each entry of an archive. Fails if it unpacks to more than `limit` bytes.
pub(crate) fn each_entry<'a>(
    packed: impl Read + 'a,
    compression: Compression,
    limit: u64,
    owners: Owners,
    mut visit: impl FnMut(&mut tar::Entry<'_, BoundedReader<'a>>) -> io::Result<()>,
) -> io::Result<()> {
    let plain: Box<dyn Read> = match compression {
        Compression::None => Box::new(packed.take(limit)),
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(packed).take(limit)),
    };
    let fence = Rc::new(Cell::new(HEADERS_BYTES_MAX));
    let mut archive = tar::Archive::new(BoundedReader { plain, position: 0, fence: fence.clone() });
    archive.set_preserve_ownerships(owners == Owners::OfArchive && rustix::process::geteuid().is_root());
    for (index, entry) in archive.entries()?.enumerate() {
        if index == ENTRIES_MAX {
            return Err(io::Error::other(format!("more than {ENTRIES_MAX} files in a layer")));
        }
        let mut entry = entry?;
        let stored = stored_bytes(&mut entry)?;
        fence.set(entry.raw_file_position().saturating_add(stored).saturating_add(HEADERS_BYTES_MAX));
        visit(&mut entry)?;
    }
    Ok(())
}

/// The size of an entry's content in the archive, which for a sparse file is less than the file's size.
fn stored_bytes(entry: &mut tar::Entry<'_, BoundedReader<'_>>) -> io::Result<u64> {
    if !entry.header().entry_type().is_gnu_sparse() {
        return Ok(entry.size());
    }
    // An extended header could override the plain one, and no tool writes both.
    if entry.pax_extensions()?.is_some() {
        return Err(io::Error::other("a sparse file has an extended header"));
    }
    entry.header().entry_size()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_may_be_long_and_names_may_not() {
        let walk = |name_bytes: usize| {
            let mut archive = tar::Builder::new(Vec::new());
            for name in ["a".to_owned(), "b".repeat(name_bytes)] {
                let mut header = tar::Header::new_gnu();
                header.set_size(1 << 20);
                archive.append_data(&mut header, name, io::repeat(0).take(1 << 20)).unwrap();
            }
            let mut bytes = 0;
            each_entry(
                &archive.into_inner().unwrap()[..],
                Compression::None,
                u64::MAX,
                Owners::Node,
                |entry| {
                    bytes += io::copy(entry, &mut io::sink())?;
                    Ok(())
                },
            )
            .map(|()| bytes)
        };
        assert_eq!(walk(4000).unwrap(), 2 << 20);
        assert!(walk(300_000).unwrap_err().to_string().contains("name and attributes"));
    }

    #[test]
    fn a_sparse_file_cannot_have_two_sizes() {
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_pax_extensions([("size", &b"0"[..])]).unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::GNUSparse);
        header.set_size(1 << 30);
        header.as_gnu_mut().unwrap().set_real_size(0);
        archive.append_data(&mut header, "a", io::empty()).unwrap();
        let walked =
            each_entry(&archive.into_inner().unwrap()[..], Compression::None, u64::MAX, Owners::Node, |_| {
                Ok(())
            });
        assert_eq!(walked.unwrap_err().to_string(), "a sparse file has an extended header");
    }
}
