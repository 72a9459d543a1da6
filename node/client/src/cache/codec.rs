//! The lines of the cache's file.
//!
//! The first line is `isopod-node-cache FORMAT OWNER`; each other is `CHECKSUM KEY VALUE`, where an empty value removes
//! the key. OWNER and CHECKSUM are 16 hex digits: the start of a digest of the owner, and of `KEY JSON`.
//!
//! In format 1 the value is the JSON and the digest is SHA-256. In format 2 the value is the base64 of a nonce and the
//! JSON sealed with AES-256-GCM, and the digest is HMAC-SHA-256, so that it does not confirm a guessed Secret.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac::{self, HMAC_SHA256};
use sha2::{Digest as _, Sha256};

/// The keys of a node's cache. The first encrypts and all decrypt; without any, the cache is plaintext.
#[derive(Clone, Default)]
pub struct CacheKeys(pub Vec<[u8; 32]>);

impl std::fmt::Debug for CacheKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CacheKeys({} keys)", self.0.len())
    }
}

#[derive(Clone)]
pub(super) struct Codec {
    /// The file's first line.
    pub(super) header: String,
    keys: Option<(LessSafeKey, hmac::Key)>,
}

impl Codec {
    /// The codecs that the owner's file may have; the first is the one to write.
    pub(super) fn all(owner: &str, keys: &CacheKeys) -> Vec<Codec> {
        keys.0.iter().map(Some).chain([None]).map(|key| Codec::new(owner, key)).collect()
    }

    fn new(owner: &str, key: Option<&[u8; 32]>) -> Codec {
        let keys = key.map(|key| {
            let derive = |purpose: &[u8]| hmac::sign(&hmac::Key::new(HMAC_SHA256, key), purpose);
            let cipher = UnboundKey::new(&AES_256_GCM, derive(b"isopod node cache encryption").as_ref());
            let digest = hmac::Key::new(HMAC_SHA256, derive(b"isopod node cache checksum").as_ref());
            (LessSafeKey::new(cipher.expect("a SHA-256 tag has 32 bytes")), digest)
        });
        let mut codec = Codec { header: String::new(), keys };
        let format = if key.is_some() { 2 } else { 1 };
        codec.header = format!("isopod-node-cache {format} {:016x}\n", codec.digest(owner));
        codec
    }

    fn digest(&self, text: &str) -> u64 {
        let start = |bytes: &[u8]| bytes.iter().take(8).fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
        match &self.keys {
            Some((_, key)) => start(hmac::sign(key, text.as_bytes()).as_ref()),
            None => start(&Sha256::digest(text)),
        }
    }

    pub(super) fn checksum(&self, key: &str, json: &str) -> u64 {
        self.digest(&format!("{key} {json}"))
    }

    pub(super) fn line(&self, checksum: u64, key: &str, json: &str) -> String {
        let Some((cipher, _)) = self.keys.as_ref().filter(|_| !json.is_empty()) else {
            return format!("{checksum:016x} {key} {json}\n");
        };
        let (nonce, mut sealed) = (rand::random::<[u8; NONCE_LEN]>(), json.as_bytes().to_vec());
        cipher
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(key), &mut sealed)
            .expect("an object is short enough to seal");
        format!("{checksum:016x} {key} {}\n", STANDARD.encode([&nonce[..], &sealed[..]].concat()))
    }

    /// The checksum, key and JSON of a line.
    pub(super) fn parse<'a>(&self, line: &'a [u8]) -> io::Result<(u64, &'a str, String)> {
        let fields = || {
            let (sum, content) = std::str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
            let (key, value) = content.split_once(' ')?;
            let json = self.decrypt(key, value)?;
            let sum = u64::from_str_radix(sum, 16).ok().filter(|sum| *sum == self.checksum(key, &json))?;
            Some((sum, key, json))
        };
        fields().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a record is corrupt"))
    }

    fn decrypt(&self, key: &str, value: &str) -> Option<String> {
        let Some((cipher, _)) = self.keys.as_ref().filter(|_| !value.is_empty()) else {
            return Some(value.to_owned());
        };
        let mut bytes = STANDARD.decode(value).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let json = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(key), sealed).ok()?;
        String::from_utf8(json.to_vec()).ok()
    }
}
