//! A store directory that encrypts new files, and rewrites those that are plaintext or have an older key.
//!
//! A rewrite copies a file under a temporary name and renames the copy over it, so a crash leaves one of two files with
//! the same content. The next pass resumes from the files' headers.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fs, io};

use isopod_raft_store::OpenError;
use isopod_raft_store::disk::{self, Action, Disk, DiskError, DiskFile};

use crate::error::Error;
use crate::handle::{self, Handle};
use crate::keyring::{DEFAULT_KEY_FILE, KeyId, Keyring};
use crate::sealed::{Header, SealedFile};

/// The copy that is being written.
pub(crate) const COPY_FILE: &str = "reencrypt.tmp";
/// The store's lock, which is empty and must keep its inode.
pub(crate) const LOCK_FILE: &str = "lock";

/// The paths of a member's key files.
#[derive(Debug, Clone)]
pub struct KeyFiles {
    default: PathBuf,
    named: Option<PathBuf>,
}

impl KeyFiles {
    /// The file `named`, or else the default one in `data_dir`, which is created on demand.
    pub fn new(data_dir: &Path, named: Option<PathBuf>) -> KeyFiles {
        KeyFiles { default: data_dir.join(DEFAULT_KEY_FILE), named }
    }

    /// The file whose first key encrypts.
    pub fn current(&self) -> &Path {
        self.named.as_deref().unwrap_or(&self.default)
    }

    /// The default file, if it exists and a named one has replaced it.
    fn replaced(&self) -> Option<&Path> {
        let inode = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        (inode(&self.default)? != inode(self.named.as_ref()?)?).then_some(self.default.as_path())
    }

    /// All keys; `None` if the default file is yet to be created.
    pub(crate) fn read(&self) -> Result<Option<Keyring>, Error> {
        let Some(named) = &self.named else { return Keyring::find(&self.default) };
        let keys = Keyring::read(named)?;
        Ok(Some(match self.replaced() {
            Some(replaced) => keys.with(&Keyring::read(replaced)?),
            None => keys,
        }))
    }
}

/// A locked store directory. All methods block.
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    key_files: KeyFiles,
    /// Held while a file name changes, and locked before any handle.
    state: Mutex<State>,
}

struct State {
    /// Includes keys that were removed from the key file after the directory was opened.
    keys: Keyring,
    enabled: bool,
    open: HashMap<String, Weak<Handle>>,
}

impl State {
    fn register(&mut self, name: &str, file: Arc<dyn DiskFile>) -> Arc<Handle> {
        let handle = Handle::new(file);
        self.open.insert(name.to_owned(), Arc::downgrade(&handle));
        handle
    }
}

impl EncryptedDisk {
    /// Locks `dir` and checks that the keys fit its files, unless the store is about to `discard` them. Encryption is on
    /// if the directory already has an encrypted file.
    pub fn open(dir: &Path, key_files: KeyFiles, discard: bool) -> Result<EncryptedDisk, Error> {
        let inner = disk::local(dir)?;
        if inner.list()?.iter().any(|name| name == COPY_FILE) {
            inner.remove(COPY_FILE)?;
        }
        let (files, keys) = (scan(&*inner)?, key_files.read()?);
        for (name, key) in &files {
            if let Some(key) = *key
                && !(discard || name.ends_with(".aside") || name.ends_with(".tmp"))
                && keys.as_ref().is_none_or(|keys| keys.get(key).is_none())
            {
                return Err(Error::MissingKey {
                    file: inner.path(name),
                    key: key.to_string(),
                    key_file: key_files.current().to_owned(),
                    problem: if keys.is_some() { "does not contain it" } else { "does not exist" },
                });
            }
        }
        let keys = keys.map_or_else(|| Keyring::read_or_create(key_files.current()), Ok)?;
        let enabled = files.iter().any(|(_, key)| key.is_some());
        Ok(EncryptedDisk {
            inner,
            key_files,
            state: Mutex::new(State { keys, enabled, open: HashMap::new() }),
        })
    }

    /// Encrypts new files from now on. Earlier releases can then no longer open the directory.
    pub fn enable(&self) {
        self.state().enabled = true;
    }

    /// Whether the directory has no files yet.
    pub fn is_empty(&self) -> Result<bool, Error> {
        Ok(scan(&*self.inner)?.is_empty())
    }

    /// Whether new files are encrypted.
    pub fn is_enabled(&self) -> bool {
        self.state().enabled
    }

    /// Reloads the key file. Returns whether the encrypting key changed.
    pub fn reload_keys(&self) -> Result<bool, Error> {
        let keys = Keyring::read(self.key_files.current())?;
        let mut state = self.state();
        let changed = keys.primary() != state.keys.primary();
        state.keys = keys.with(&state.keys);
        Ok(changed)
    }

    /// The files that are plaintext or have an older key, snapshots first.
    pub fn pending(&self) -> Result<Vec<String>, Error> {
        // No file is renamed during the scan.
        let state = self.state();
        let is_pending = |key: Option<KeyId>| {
            key.is_none_or(|key| key != state.keys.primary().id() && state.keys.get(key).is_some())
        };
        let files = scan(&*self.inner)?.into_iter().filter(|(_, key)| is_pending(*key));
        Ok(files.map(|(name, _)| name).rev().collect())
    }

    /// Rewrites the pending files, if encryption is on, until none is left or `stop` returns true. Then removes a
    /// default key file that a named one has replaced.
    pub fn reencrypt(&self, stop: &dyn Fn() -> bool) -> Result<(), Error> {
        while self.is_enabled() {
            let Some(name) = self.pending()?.into_iter().next() else { break };
            let rewritten = self.rewrite(&name, stop);
            // The copy is gone after a success. If this removal fails, the next attempt or open removes it.
            drop(self.inner.remove(COPY_FILE));
            match rewritten {
                Err(error) if error.source.kind() != io::ErrorKind::NotFound => return Err(error.into()),
                _ if stop() => return Ok(()),
                _ => {}
            }
        }
        if let Some(path) = self.key_files.replaced() {
            fs::remove_file(path).map_err(|source| Error::Io { path: path.to_owned(), source })?;
        }
        Ok(())
    }

    /// Copies the file while the store uses it, and blocks the store only to copy what it wrote meanwhile.
    fn rewrite(&self, name: &str, stop: &dyn Fn() -> bool) -> Result<(), DiskError> {
        let (source, key) = (self.handle(name)?, self.state().keys.primary().clone());
        let copy = SealedFile::create(self.inner.create(COPY_FILE)?, &key)?;
        copy.sync()?;
        source.lock().written = None;
        if !handle::copy(&*source, &copy, 0..source.size_bytes()?, stop)? {
            return Ok(());
        }
        let state = self.state();
        if state.open.get(name).is_none_or(|open| open.as_ptr() != Arc::as_ptr(&source)) {
            // The store has renamed or removed it.
            return Ok(());
        }
        let mut backing = source.lock();
        handle::copy(&*backing.file, &copy, backing.written.clone().unwrap_or(0..0), &|| false)?;
        self.inner.rename(COPY_FILE, name)?;
        let old = std::mem::replace(&mut backing.file, Arc::new(copy));
        let synced = self.inner.sync_dir().inspect_err(|_| backing.unsynced_name = Some(self.path(name)));
        // Closing the old file frees its blocks, which the store should not wait for.
        drop((backing, state));
        drop(old);
        synced
    }

    fn handle(&self, name: &str) -> Result<Arc<Handle>, DiskError> {
        let mut state = self.state();
        if let Some(handle) = state.open.get(name).and_then(Weak::upgrade) {
            return Ok(handle);
        }
        let (file, path) = (self.inner.open(name)?, self.path(name));
        let failed = |cause: String| DiskError::new(Action::Open, &path, io::Error::other(cause));
        let file: Arc<dyn DiskFile> = match Header::read(&*file, &path) {
            Ok(None) => file,
            Ok(Some(header)) => {
                let missing = || failed(format!("encryption key {} is missing", header.key));
                Arc::new(SealedFile::open(file, &header, state.keys.get(header.key).ok_or_else(missing)?))
            }
            Err(OpenError::Disk(error)) => return Err(error),
            Err(error) => return Err(failed(error.to_string())),
        };
        Ok(state.register(name, file))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The store's files in order of their names, each with its key.
fn scan(disk: &dyn Disk) -> Result<Vec<(String, Option<KeyId>)>, OpenError> {
    let mut names = disk.list()?;
    names.retain(|name| name != LOCK_FILE && name != COPY_FILE && disk.path(name).is_file());
    names.sort_unstable();
    let with_key = |name: String| {
        let header = Header::read(&*disk.open(&name)?, &disk.path(&name))?;
        Ok((name, header.map(|header| header.key)))
    };
    names.into_iter().map(with_key).collect()
}

impl Disk for EncryptedDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        Ok(self.inner.list()?.into_iter().filter(|name| name != COPY_FILE).collect())
    }

    fn open(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        Ok(self.handle(name)?)
    }

    fn create(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError> {
        let mut state = self.state();
        state.open.remove(name);
        let mut file = self.inner.create(name)?;
        if state.enabled {
            file = Arc::new(SealedFile::create(file, state.keys.primary())?);
        }
        Ok(state.register(name, file))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut state = self.state();
        self.inner.rename(from, to)?;
        let handle = state.open.remove(from).unwrap_or_default();
        state.open.insert(to.to_owned(), handle);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        // Keeps the inode, so that its blocks are freed after the lock is released.
        let _file = self.inner.open(name);
        let mut state = self.state();
        state.open.remove(name);
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.inner.sync_dir()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.inner.path(name)
    }
}
