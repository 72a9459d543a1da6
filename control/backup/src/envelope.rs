//! The outer layer of a backup file: a header, then chunks that are either checksummed or encrypted.
//!
//! ```text
//! header: magic | format u32 | iterations u32 | salt [16] | key check [16] | crc32c u32
//! chunk:  length u32, with the top bit set in the last chunk | bytes | crc32c u32, or tag [16]
//! ```
//!
//! Numbers are little-endian. With 0 iterations the file is not encrypted, and each checksum continues the previous one.
//! Otherwise the key is PBKDF2-HMAC-SHA256 of the passphrase, and chunk *n*, counted from 1, is sealed by AES-256-GCM with
//! the nonce *n* and its length field as associated data. So chunks cannot be reordered or cut off. The key check is the tag
//! for nonce 0 over the header's first fields, and tells a wrong passphrase from damage. Later formats keep the header's
//! size, magic, format field and checksum.

use std::io::{self, Read, Write};
use std::num::NonZeroU32;
use std::path::Path;

use isopod_fs::BOM;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2;

use crate::error::{Cannot as _, Error};

const MAGIC: &[u8; 8] = b"ISOPDBAK";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 52;
const CHUNK_BYTES: usize = 256 << 10;
const LAST: u32 = 1 << 31;
const TAG_BYTES: usize = 16;
/// OWASP's recommendation for PBKDF2-HMAC-SHA256.
const ITERATIONS: u32 = if cfg!(test) { 10 } else { 600_000 };
/// Bounds the key derivation time that a file's header can cause.
const ITERATIONS_MAX: u32 = 10_000_000;
const PASSPHRASE_BYTES_MAX: usize = 4096;

/// The secret that a backup is encrypted with.
#[derive(Clone)]
pub struct Passphrase(pub(crate) Vec<u8>);

impl Passphrase {
    /// Reads a file, without the line break at its end. Blocks.
    pub fn read(path: &Path) -> Result<Passphrase, Error> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(PASSPHRASE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .cannot(format_args!("read the passphrase file {}", path.display()))?;
        let is_too_long = bytes.len() > PASSPHRASE_BYTES_MAX;
        while bytes.pop_if(|last| matches!(last, b'\n' | b'\r')).is_some() {}
        if bytes.starts_with(BOM) {
            bytes.drain(..BOM.len());
        }
        if bytes.is_empty() || is_too_long {
            return Err(Error::Invalid(format!(
                "the passphrase file {} must have 1 to {PASSPHRASE_BYTES_MAX} bytes",
                path.display()
            )));
        }
        Ok(Passphrase(bytes))
    }
}

/// Protects a sequence of chunks.
enum Protection {
    Checksum(u32),
    Encryption { key: Box<LessSafeKey>, chunks: u64 },
}

impl Protection {
    fn derive(passphrase: &Passphrase, iterations: NonZeroU32, salt: &[u8]) -> Protection {
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, &passphrase.0, &mut key);
        let key = UnboundKey::new(&AES_256_GCM, &key).expect("AES-256 takes 32 bytes");
        Protection::Encryption { key: Box::new(LessSafeKey::new(key)), chunks: 0 }
    }

    fn trailer_bytes(&self) -> usize {
        if matches!(self, Protection::Checksum(_)) { 4 } else { TAG_BYTES }
    }

    /// Appends the trailer to `chunk`.
    fn seal(&mut self, associated: &[u8], chunk: &mut Vec<u8>) {
        match self {
            Protection::Checksum(chain) => {
                *chain = crc32c::crc32c_append(crc32c::crc32c_append(*chain, associated), chunk);
                chunk.extend(chain.to_le_bytes());
            }
            Protection::Encryption { key, chunks } => key
                .seal_in_place_append_tag(next_nonce(chunks), Aad::from(associated), chunk)
                .expect("a chunk is far below the limit of GCM"),
        }
    }

    /// Checks the trailer of `chunk` and removes it.
    fn open(&mut self, associated: &[u8], chunk: &mut Vec<u8>) -> bool {
        let length = chunk.len() - self.trailer_bytes();
        let is_intact = match self {
            Protection::Checksum(chain) => {
                *chain = crc32c::crc32c_append(crc32c::crc32c_append(*chain, associated), &chunk[..length]);
                chunk[length..] == chain.to_le_bytes()
            }
            Protection::Encryption { key, chunks } => {
                key.open_in_place(next_nonce(chunks), Aad::from(associated), chunk).is_ok()
            }
        };
        chunk.truncate(if is_intact { length } else { 0 });
        is_intact
    }
}

fn next_nonce(counter: &mut u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&counter.to_le_bytes());
    *counter += 1;
    Nonce::assume_unique_for_key(nonce)
}

/// Writes a file. It is complete only after [`Writer::finish`].
pub(crate) struct Writer<W> {
    into: W,
    protection: Protection,
    chunk: Vec<u8>,
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(mut into: W, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        let (iterations, salt) =
            passphrase.map_or((0, [0; 16]), |_| (ITERATIONS, rand::random::<[u8; 16]>()));
        let mut header = [&MAGIC[..], &FORMAT.to_le_bytes(), &iterations.to_le_bytes(), &salt].concat();
        let (mut protection, mut check) = (Protection::Checksum(0), Vec::new());
        if let Some((passphrase, iterations)) = passphrase.zip(NonZeroU32::new(iterations)) {
            protection = Protection::derive(passphrase, iterations, &salt);
            protection.seal(&header, &mut check);
        }
        check.resize(TAG_BYTES, 0);
        header.extend(check);
        header.extend(crc32c::crc32c(&header).to_le_bytes());
        into.write_all(&header)?;
        Ok(Writer { into, protection, chunk: Vec::with_capacity(CHUNK_BYTES + TAG_BYTES) })
    }

    fn emit(&mut self, flags: u32) -> io::Result<()> {
        let length = (u32::try_from(self.chunk.len()).expect("a chunk is small") | flags).to_le_bytes();
        self.protection.seal(&length, &mut self.chunk);
        let written = self.into.write_all(&length).and_then(|()| self.into.write_all(&self.chunk));
        self.chunk.clear();
        written
    }

    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.emit(LAST)?;
        self.into.flush()
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.emit(0)?;
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a file, and returns only bytes that it has checked.
pub(crate) struct Reader<R> {
    from: R,
    protection: Protection,
    chunk: Vec<u8>,
    position: usize,
    /// File offset of the next chunk.
    offset: u64,
    is_last: bool,
}

pub(crate) fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// As `read_exact`, with a message for users.
pub(crate) fn fill(from: &mut impl Read, into: &mut [u8]) -> io::Result<()> {
    from.read_exact(into).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => invalid("it is truncated: copy it again, or use an earlier backup"),
        _ => error,
    })
}

impl<R: Read> Reader<R> {
    pub(crate) fn new(mut from: R, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        fill(&mut from, &mut header[..8])?;
        match &header[..8] {
            magic if magic == MAGIC => fill(&mut from, &mut header[8..])?,
            b"ISOPDSNP" => return Err(invalid("it is a snapshot, not a backup: use `isopod snapshot`")),
            _ => return Err(invalid("it is not a file of `isopod backup save`")),
        }
        let number =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (format, iterations) = (number(8), number(12));
        if crc32c::crc32c(&header[..48]) != number(48) {
            return Err(invalid("its header is damaged: use another copy, or an earlier backup"));
        }
        if format > FORMAT || iterations > ITERATIONS_MAX {
            return Err(invalid(format!(
                "it was written by a newer release (format {format}): use that release"
            )));
        }
        let protection = match (NonZeroU32::new(iterations), passphrase) {
            (None, None) => Protection::Checksum(0),
            (None, Some(_)) => return Err(invalid("it is not encrypted: omit --passphrase-file")),
            (Some(_), None) => return Err(invalid("it is encrypted: pass --passphrase-file")),
            (Some(iterations), Some(passphrase)) => {
                // Release 0.2.0 took a file's byte order mark for a part of the passphrase.
                let candidates = [passphrase.clone(), Passphrase([BOM, &passphrase.0].concat())];
                let opens = |passphrase| {
                    let mut protection = Protection::derive(passphrase, iterations, &header[16..32]);
                    protection.open(&header[..32], &mut header[32..48].to_vec()).then_some(protection)
                };
                candidates.iter().find_map(opens).ok_or_else(|| invalid("wrong passphrase"))?
            }
        };
        Ok(Reader {
            from,
            protection,
            chunk: Vec::new(),
            position: 0,
            offset: HEADER_BYTES as u64,
            is_last: false,
        })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let damaged =
            |at| invalid(format!("it is damaged at offset {at}: use another copy, or an earlier backup"));
        let mut field = [0; 4];
        fill(&mut self.from, &mut field)?;
        let length = (u32::from_le_bytes(field) & !LAST) as usize;
        if length > CHUNK_BYTES {
            return Err(damaged(self.offset));
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        self.position = 0;
        chunk.resize(length + self.protection.trailer_bytes(), 0);
        fill(&mut self.from, &mut chunk)?;
        let end = self.offset + 4 + chunk.len() as u64;
        if !self.protection.open(&field, &mut chunk) {
            return Err(damaged(self.offset));
        }
        let is_last = u32::from_le_bytes(field) & LAST != 0;
        if is_last && self.from.read(&mut [0])? > 0 {
            return Err(damaged(end));
        }
        (self.chunk, self.offset, self.is_last) = (chunk, end, is_last);
        Ok(())
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.position == self.chunk.len() && !self.is_last {
            self.next_chunk()?;
        }
        let read = (&self.chunk[self.position..]).read(into)?;
        self.position += read;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(content: &[u8], passphrase: Option<&Passphrase>) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new(), passphrase).unwrap();
        writer.write_all(content).unwrap();
        writer.finish().unwrap();
        writer.into
    }

    fn read(file: &[u8], passphrase: Option<&Passphrase>) -> Result<Vec<u8>, String> {
        let mut content = Vec::new();
        let outcome = Reader::new(file, passphrase).and_then(|mut reader| reader.read_to_end(&mut content));
        outcome.map(|_| content).map_err(|error| error.to_string())
    }

    fn secret() -> Passphrase {
        Passphrase(b"correct horse".to_vec())
    }

    #[test]
    fn content_of_any_length_is_read_back_and_encryption_hides_it() {
        for length in [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let content = vec![b'x'; length];
            for passphrase in [None, Some(&secret())] {
                let file = written(&content, passphrase);
                assert_eq!(read(&file, passphrase).unwrap(), content);
                let is_visible = file.windows(16).any(|window| window == [b'x'; 16]);
                assert_eq!(is_visible, passphrase.is_none() && length >= 16);
            }
        }
    }

    #[test]
    fn every_truncation_changed_byte_and_addition_is_detected() {
        for passphrase in [None, Some(&secret())] {
            let file = written(b"some content", passphrase);
            for at in 0..file.len() {
                assert!(read(&file[..at], passphrase).unwrap_err().contains("truncated"), "cut at {at}");
                let mut changed = file.clone();
                changed[at] ^= 0x81;
                let error = read(&changed, passphrase).unwrap_err();
                assert!(!error.contains("passphrase") && !error.contains("newer"), "byte {at}: {error}");
            }
            assert!(read(&[&file[..], b"x"].concat(), passphrase).unwrap_err().contains("damaged"));
        }
    }

    #[test]
    fn chunks_cannot_be_left_out() {
        for (passphrase, trailer) in [(None, 4), (Some(&secret()), TAG_BYTES)] {
            let mut file = written(&vec![0; 2 * CHUNK_BYTES + 1], passphrase);
            file.drain(HEADER_BYTES..HEADER_BYTES + 4 + CHUNK_BYTES + trailer);
            assert!(read(&file, passphrase).unwrap_err().contains("damaged at offset 52"));
        }
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_passphrase_but_backups_made_with_one_open() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}correct horse\r\n").unwrap();
        let (windows, released) =
            (Passphrase::read(file.path()).unwrap(), Passphrase([BOM, &secret().0].concat()));
        for (writer, reader) in [(&windows, &secret()), (&released, &windows), (&released, &secret())] {
            assert_eq!(read(&written(b"content", Some(writer)), Some(reader)).unwrap(), b"content");
        }
        assert_eq!(windows.0, secret().0);
    }

    #[test]
    fn a_wrong_passphrase_and_a_newer_format_are_not_called_damage() {
        let (plain, encrypted) = (written(b"", None), written(b"", Some(&secret())));
        let mut newer = plain.clone();
        newer[8] = 2;
        let checksum = crc32c::crc32c(&newer[..48]);
        newer[48..52].copy_from_slice(&checksum.to_le_bytes());
        for (file, passphrase, expected) in [
            (&encrypted[..], Some(&Passphrase(b"other".to_vec())), "wrong passphrase"),
            (&encrypted[..], None, "it is encrypted"),
            (&plain[..], Some(&secret()), "it is not encrypted"),
            (&newer[..], None, "newer release (format 2)"),
            (&b"ISOPDSNP"[..], None, "isopod snapshot"),
        ] {
            let error = read(file, passphrase).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
