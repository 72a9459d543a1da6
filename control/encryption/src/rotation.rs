//! Inspects a store directory and rotates its key from another process, whether or not the member is running.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use isopod_raft_store::OpenError;

use crate::disk::{COPY_FILE, EncryptedDisk, KeyFiles, LOCK_FILE};
use crate::error::Error;
use crate::keyring::{KeyId, Keyring};
use crate::sealed::{HEADER_BYTES, Header};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One file of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStatus {
    /// Its name in the directory.
    pub name: String,
    /// Its key; `None` if it is plaintext.
    pub key: Option<KeyId>,
}

/// The files in `dir`, in order of their names. Needs neither the lock nor a key. Blocks.
pub fn status(dir: &Path) -> Result<Vec<FileStatus>, Error> {
    let failed = |path: &Path, source| Error::Io { path: path.to_owned(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(|source| failed(dir, source))? {
        let entry = entry.map_err(|source| failed(dir, source))?;
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if name == LOCK_FILE || name == COPY_FILE || path.is_dir() {
            continue;
        }
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(HEADER_BYTES as u64).read_to_end(&mut bytes)) {
            Ok(_) => {
                files.push(FileStatus { name, key: Header::parse(&bytes, &path)?.map(|header| header.key) })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(failed(&path, source)),
        }
    }
    files.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Adds a new key, re-encrypts the files or waits until the running member has, and removes the old keys. An
/// interrupted rotation has lost nothing and can be repeated. Returns the new key's ID. Blocks.
pub fn rotate(dir: &Path, key_files: &KeyFiles, timeout: Duration) -> Result<KeyId, Error> {
    let (path, files) = (key_files.current(), status(dir)?);
    let Some((file, key)) = files.iter().rev().find_map(|file| Some((file, file.key?))) else {
        return Err(Error::NotEncrypted { dir: dir.to_owned() });
    };
    let stopped = match EncryptedDisk::open(dir, key_files.clone(), false) {
        Err(Error::Store(OpenError::Locked { .. })) => None,
        opened => Some(opened?),
    };
    let is_in_use =
        |keys: &Keyring| files.iter().any(|file| file.key.is_some_and(|key| keys.get(key).is_some()));
    let known = key_files.read()?.filter(is_in_use).ok_or_else(|| Error::MissingKey {
        file: dir.join(&file.name),
        key: key.to_string(),
        key_file: path.to_owned(),
        problem: "does not contain it",
    })?;
    let new = Keyring::generate();
    new.clone().with(&known).write(path)?;
    if let Some(disk) = &stopped {
        disk.reload_keys()?;
        disk.reencrypt(&|| false)?;
    } else if !await_member(dir, &known, timeout)? {
        return Err(Error::Unfinished { dir: dir.to_owned(), key_file: path.to_owned() });
    }
    // The old files must not reappear after a power failure.
    isopod_fs::sync_directory(dir).map_err(|source| Error::Io { path: dir.to_owned(), source })?;
    // Keeps a key that another rotation has added meanwhile.
    let mut keys = Keyring::read(path)?.with(&new);
    keys.0.retain(|key| !known.0.contains(key));
    keys.write(path)?;
    Ok(keys.primary().id())
}

/// Waits until no file is plaintext or needs one of the `old` keys.
fn await_member(dir: &Path, old: &Keyring, timeout: Duration) -> Result<bool, Error> {
    let (started, mut previous) = (Instant::now(), Vec::new());
    while started.elapsed() < timeout {
        let files = status(dir)?;
        // A single listing can miss a file that is being renamed.
        if files == previous && files.iter().all(|file| file.key.is_some_and(|key| old.get(key).is_none())) {
            return Ok(true);
        }
        previous = files;
        std::thread::park_timeout(POLL_INTERVAL);
    }
    Ok(false)
}
