//! The format of an encrypted file: a header sector, then sectors that are each sealed with AES-256-GCM.
//!
//! ```text
//! header: "ISOPDSNP" | format u32 | 40 u32 | crc32c u32 | key ID [8] | salt [32] | zeros
//! sector: ciphertext of (payload [480] | length u32) | tag [16] | nonce [12]
//! ```
//!
//! The file's key is derived from the member's key and the salt, and a sector's index is authenticated. A sector of
//! zeros stands for a payload of zeros. Since a sector is self-contained, a crash leaves it old or new, as the store
//! requires. The header has the shape of a snapshot of format 3, so earlier releases report it as newer, not as damaged.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use isopod_raft_store::OpenError;
use isopod_raft_store::disk::{DiskError, DiskFile};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::keyring::{Key, KeyId, random};

pub(crate) const SECTOR: usize = 512;
pub(crate) const PAYLOAD: usize = 480;
const TAG_AT: usize = PAYLOAD + 4;
const NONCE_AT: usize = TAG_AT + 16;
const ZEROS: [u8; SECTOR] = [0; SECTOR];

const MAGIC: &[u8; 8] = b"ISOPDSNP";
const FORMAT: u32 = 3;
pub(crate) const HEADER_BYTES: usize = 60;

/// Sectors per read of the underlying file.
const READ_SECTORS: usize = 512;

pub(crate) struct Header {
    pub(crate) key: KeyId,
    salt: [u8; 32],
}

impl Header {
    /// `None` for a file that is not encrypted. A damaged header also gives `None`, and the store then reports the file.
    pub(crate) fn parse(bytes: &[u8], path: &Path) -> Result<Option<Header>, OpenError> {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>().filter(|bytes| bytes.starts_with(MAGIC)) else {
            return Ok(None);
        };
        let format = u32::from_le_bytes(field(bytes, 8));
        if format < FORMAT || u32::from_le_bytes(field(bytes, 16)) != checksum(bytes) {
            return Ok(None);
        }
        if format > FORMAT {
            return Err(OpenError::TooNew { path: path.to_owned(), found: format, supported: FORMAT });
        }
        Ok(Some(Header { key: KeyId(field(bytes, 20)), salt: field(bytes, 28) }))
    }

    pub(crate) fn read(file: &dyn DiskFile, path: &Path) -> Result<Option<Header>, OpenError> {
        let mut bytes = [0; HEADER_BYTES];
        let read = file.read_at(0, &mut bytes)?;
        Header::parse(&bytes[..read], path)
    }

    fn encode(&self) -> [u8; SECTOR] {
        let mut bytes = ZEROS;
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[12..16].copy_from_slice(&40_u32.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.key.0);
        bytes[28..HEADER_BYTES].copy_from_slice(&self.salt);
        let checksum = checksum(&bytes);
        bytes[16..20].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("the field lies within the sector")
}

fn checksum(header: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[20..HEADER_BYTES])
}

/// An encrypted file. The caller serializes reads and writes.
pub(crate) struct SealedFile {
    file: Arc<dyn DiskFile>,
    cipher: LessSafeKey,
    /// Nonces count up from a random 96-bit value, generated whenever the file is opened.
    nonce_prefix: [u8; 4],
    nonce_counter: AtomicU64,
}

impl SealedFile {
    /// Writes a header into an empty file.
    pub(crate) fn create(file: Arc<dyn DiskFile>, key: &Key) -> Result<SealedFile, DiskError> {
        let header = Header { key: key.id(), salt: random() };
        file.write_at(0, &header.encode())?;
        Ok(SealedFile::open(file, &header, key))
    }

    pub(crate) fn open(file: Arc<dyn DiskFile>, header: &Header, key: &Key) -> SealedFile {
        let secret = Salt::new(HKDF_SHA256, &header.salt).extract(&key.0);
        let info: [&[u8]; 1] = [b"isopod store file"];
        let derived = secret.expand(&info, &AES_256_GCM).expect("HKDF can derive 32 bytes");
        SealedFile {
            file,
            cipher: LessSafeKey::new(UnboundKey::from(derived)),
            nonce_prefix: random(),
            nonce_counter: AtomicU64::new(u64::from_le_bytes(random())),
        }
    }

    /// Encrypts in place a sector whose payload has `length` bytes.
    fn seal(&self, index: u64, sector: &mut [u8], length: usize) {
        if length == PAYLOAD && sector[..PAYLOAD] == ZEROS[..PAYLOAD] {
            return sector.copy_from_slice(&ZEROS);
        }
        let counter = self.nonce_counter.fetch_add(1, Ordering::Relaxed);
        sector[NONCE_AT..NONCE_AT + 4].copy_from_slice(&self.nonce_prefix);
        sector[NONCE_AT + 4..].copy_from_slice(&counter.to_le_bytes());
        sector[PAYLOAD..TAG_AT].copy_from_slice(&(length as u32).to_le_bytes());
        let (nonce, aad) =
            (Nonce::assume_unique_for_key(field(sector, NONCE_AT)), Aad::from(index.to_le_bytes()));
        let tag = self.cipher.seal_in_place_separate_tag(nonce, aad, &mut sector[..TAG_AT]);
        sector[TAG_AT..NONCE_AT].copy_from_slice(tag.expect("a sector is short enough to seal").as_ref());
    }

    /// Decrypts a sector in place and returns the length of its payload. One that fails authentication reads as
    /// `0xff` bytes, so that the store's checksums report it like any other damage.
    fn unseal(&self, index: u64, sector: &mut [u8]) -> usize {
        if *sector == ZEROS {
            return PAYLOAD;
        }
        let (nonce, aad) =
            (Nonce::assume_unique_for_key(field(sector, NONCE_AT)), Aad::from(index.to_le_bytes()));
        if self.cipher.open_in_place(nonce, aad, &mut sector[..NONCE_AT]).is_err() {
            sector.fill(0xff);
        }
        PAYLOAD.min(u32::from_le_bytes(field(sector, PAYLOAD)) as usize)
    }

    /// Reads and decrypts one sector. Beyond the end of the file it is empty.
    fn read_sector(&self, index: u64, sector: &mut [u8]) -> Result<usize, DiskError> {
        if self.file.read_at(position(index), sector)? < SECTOR {
            sector.copy_from_slice(&ZEROS);
            return Ok(0);
        }
        Ok(self.unseal(index, sector))
    }
}

fn position(index: u64) -> u64 {
    (index + 1) * SECTOR as u64
}

/// The index of the sector that holds an offset, and the offset within its payload.
fn locate(offset: u64) -> (u64, usize) {
    (offset / PAYLOAD as u64, (offset % PAYLOAD as u64) as usize)
}

impl DiskFile for SealedFile {
    fn size_bytes(&self) -> Result<u64, DiskError> {
        let Some(last) = (self.file.size_bytes()? / SECTOR as u64).checked_sub(2) else { return Ok(0) };
        Ok(last * PAYLOAD as u64 + self.read_sector(last, &mut [0; SECTOR])? as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        let wanted = self.size_bytes()?.saturating_sub(offset).min(into.len() as u64) as usize;
        let (mut done, mut buffer) = (0, Vec::new());
        while done < wanted {
            let (first, mut within) = locate(offset + done as u64);
            buffer.resize((within + wanted - done).div_ceil(PAYLOAD).min(READ_SECTORS) * SECTOR, 0);
            if self.file.read_at(position(first), &mut buffer)? < buffer.len() {
                break;
            }
            for (sector, index) in buffer.chunks_exact_mut(SECTOR).zip(first..) {
                self.unseal(index, sector);
                let length = (PAYLOAD - within).min(wanted - done);
                into[done..done + length].copy_from_slice(&sector[within..within + length]);
                (done, within) = (done + length, 0);
            }
        }
        Ok(done)
    }

    fn write_at(&self, offset: u64, mut bytes: &[u8]) -> Result<(), DiskError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let (first, mut within) = locate(offset);
        let mut buffer = vec![0; (within + bytes.len()).div_ceil(PAYLOAD) * SECTOR];
        for (sector, index) in buffer.chunks_exact_mut(SECTOR).zip(first..) {
            let (now, later) = bytes.split_at(bytes.len().min(PAYLOAD - within));
            let old_length = if now.len() < PAYLOAD { self.read_sector(index, sector)? } else { 0 };
            sector[within..within + now.len()].copy_from_slice(now);
            self.seal(index, sector, old_length.max(within + now.len()));
            (bytes, within) = (later, 0);
        }
        self.file.write_at(position(first), &buffer)
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.file.sync()
    }

    fn sector_bytes(&self) -> usize {
        PAYLOAD
    }
}
