//! The inner layer of a backup file: named entries, whose lengths need not be known in advance.
//!
//! ```text
//! entry: name length u8 | name | (piece length u32 | bytes)… | 0 u32
//! end:   0 u8
//! ```

use std::io::{self, Read, Write};

use isopod_cluster::membership::version::ClusterVersion;
use serde::{Deserialize, Serialize};

use crate::envelope::{self, Passphrase, fill, invalid};

/// A snapshot of the control plane's store.
pub(crate) const STORE: &str = "store";
/// `kv/<group>` is a snapshot of the key-value group.
pub(crate) const KEY_VALUE: &str = "kv";
/// `pki/<file>` is a file of the data directory's `pki`.
pub(crate) const PKI: &str = "pki";
/// `blobs/<digest>` is a blob of the registry.
pub(crate) const BLOBS: &str = "blobs";
/// The [`Summary`] as JSON; the last entry.
pub(crate) const SUMMARY: &str = "summary";

const PIECE_BYTES_MAX: usize = 1 << 20;

/// Summary of a backup's contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Summary {
    /// The ID of the cluster.
    pub cluster: String,
    /// The cluster version.
    pub cluster_version: ClusterVersion,
    /// When the backup began, in RFC 3339.
    pub created: String,
    /// The store's revision.
    pub revision: u64,
    /// Keys in the store.
    pub keys: usize,
    /// Bytes of built-in key-value data.
    pub key_value_bytes: u64,
    /// Number of registry blobs.
    pub blobs: usize,
    /// Total size of the blobs.
    pub blob_bytes: u64,
    /// Blobs that a manifest names and that no reachable member had.
    pub missing_blobs: usize,
}

/// Writes entries: [`Writer::begin`], the content, [`Writer::end`].
pub(crate) struct Writer<W>(envelope::Writer<W>);

impl<W: Write> Writer<W> {
    pub(crate) fn new(into: W, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        envelope::Writer::new(into, passphrase).map(Writer)
    }

    pub(crate) fn begin(&mut self, name: &str) -> io::Result<()> {
        let length =
            u8::try_from(name.len()).map_err(|_| invalid(format!("the name {name:?} is too long")))?;
        self.0.write_all(&[length])?;
        self.0.write_all(name.as_bytes())
    }

    pub(crate) fn end(&mut self) -> io::Result<()> {
        self.0.write_all(&[0; 4])
    }

    /// Writes a whole entry, and returns its length.
    pub(crate) fn add(&mut self, name: &str, mut content: impl Read) -> io::Result<u64> {
        self.begin(name)?;
        let length = io::copy(&mut content, self)?;
        self.end().map(|()| length)
    }

    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.0.write_all(&[0])?;
        self.0.finish()
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES_MAX)];
        if !piece.is_empty() {
            self.0.write_all(&u32::try_from(piece.len()).expect("a piece is small").to_le_bytes())?;
            self.0.write_all(piece)?;
        }
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads entries. As a [`Read`], it yields the content of the current one.
pub(crate) struct Reader<R> {
    from: envelope::Reader<R>,
    /// Bytes left of the current piece; `None` between entries.
    left: Option<usize>,
}

impl<R: Read> Reader<R> {
    pub(crate) fn new(from: R, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        Ok(Reader { from: envelope::Reader::new(from, passphrase)?, left: None })
    }

    /// Skips to the next entry and returns its name. `None` means that the whole file is intact.
    pub(crate) fn next_entry(&mut self) -> io::Result<Option<String>> {
        io::copy(self, &mut io::sink())?;
        let mut length = [0];
        fill(&mut self.from, &mut length)?;
        if length == [0] {
            return io::copy(&mut self.from, &mut io::sink()).map(|_| None);
        }
        let mut name = vec![0; length[0].into()];
        fill(&mut self.from, &mut name)?;
        self.left = Some(0);
        Ok(Some(String::from_utf8_lossy(&name).into_owned()))
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let mut length = [0; 4];
            fill(&mut self.from, &mut length)?;
            self.left = Some(u32::from_le_bytes(length) as usize).filter(|length| *length > 0);
        }
        let Some(left) = &mut self.left else { return Ok(0) };
        let length = into.len().min(*left);
        fill(&mut self.from, &mut into[..length])?;
        *left -= length;
        Ok(length)
    }
}
