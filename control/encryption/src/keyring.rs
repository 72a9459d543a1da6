//! Key files: one 256-bit key per line, in base64. The first key encrypts; all decrypt.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use ring::rand::SystemRandom;

use crate::error::Error;

/// The key file in a data directory, unless another is named.
pub const DEFAULT_KEY_FILE: &str = "encryption.key";

/// Far more than any number of keys needs. The path may name a device by mistake.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Identifies a key without revealing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyId(pub(crate) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key(pub(crate) [u8; 32]);

impl Key {
    pub(crate) fn id(&self) -> KeyId {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"isopod key id");
        KeyId(*tag.as_ref().first_chunk().expect("a SHA-256 tag has 32 bytes"))
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&SystemRandom::new(), &mut bytes).expect("the system has random numbers");
    bytes
}

/// The keys of a key file; never empty.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring(pub(crate) Vec<Key>);

impl Keyring {
    pub(crate) fn generate() -> Keyring {
        Keyring(vec![Key(random())])
    }

    /// Reads a key file that must exist.
    pub fn read(path: &Path) -> Result<Keyring, Error> {
        Keyring::find(path)?.ok_or_else(|| Error::NoKeyFile { path: path.to_owned() })
    }

    /// Reads a key file, or creates it with a new key.
    pub fn read_or_create(path: &Path) -> Result<Keyring, Error> {
        if let Some(keys) = Keyring::find(path)? {
            return Ok(keys);
        }
        let keys = Keyring::generate();
        keys.write(path)?;
        Ok(keys)
    }

    pub(crate) fn find(path: &Path) -> Result<Option<Keyring>, Error> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::Io { path: path.to_owned(), source }),
        }
        let keys = parse(&String::from_utf8_lossy(&bytes));
        keys.map(Some).map_err(|reason| Error::InvalidKeyFile { path: path.to_owned(), reason })
    }

    /// Replaces the file atomically and durably: no data may be encrypted with a key that a crash could lose.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        let text: String = self.0.iter().map(|key| STANDARD.encode(key.0) + "\n").collect();
        let write = || {
            let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
            let replacement = isopod_fs::Replacement::create(&path, 0o600)?;
            let mut file = replacement.file();
            // Root may rotate the key of a member that runs as another user.
            if let Ok(old) = fs::metadata(&path) {
                fchown(file, Some(old.uid()), Some(old.gid()))?;
                file.set_permissions(old.permissions())?;
            }
            file.write_all(text.as_bytes())?;
            replacement.commit()
        };
        write().map_err(|source| Error::Io { path: path.to_owned(), source })
    }

    pub(crate) fn primary(&self) -> &Key {
        &self.0[0]
    }

    pub(crate) fn get(&self, id: KeyId) -> Option<&Key> {
        self.0.iter().find(|key| key.id() == id)
    }

    /// Appends the keys of `older` that are missing.
    pub(crate) fn with(mut self, older: &Keyring) -> Keyring {
        for key in &older.0 {
            if !self.0.contains(key) {
                self.0.push(key.clone());
            }
        }
        self
    }

    /// The raw keys, starting with the one that encrypts.
    pub fn secrets(&self) -> Vec<[u8; 32]> {
        self.0.iter().map(|key| key.0).collect()
    }
}

fn parse(text: &str) -> Result<Keyring, String> {
    let mut keys = Vec::new();
    for (line, number) in text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = STANDARD.decode(line).ok().and_then(|bytes| bytes.try_into().ok());
        keys.push(Key(key.ok_or_else(|| format!("line {number} is not a key"))?));
    }
    if keys.is_empty() { Err("it has no key".to_owned()) } else { Ok(Keyring(keys)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_key_files_are_described_without_their_content() {
        let key = STANDARD.encode([7; 32]);
        assert_eq!(parse(&format!("\u{feff}# note\r\n\n {key}\r\n{key}")).unwrap().secrets(), [[7; 32]; 2]);
        for (text, reason) in [
            ("# note\n".to_owned(), "it has no key"),
            (format!("{key}\nhunter2"), "line 2 is not a key"),
            (STANDARD.encode([7; 16]), "line 1 is not a key"),
        ] {
            assert_eq!(parse(&text).err().unwrap(), reason);
        }
    }
}
