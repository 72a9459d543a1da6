//! Saves a whole store to one file, and restores a store from such a file.
//!
//! The file is an ordinary snapshot file. A restored or recovered store is a *new cluster* of one voter: members of the
//! old cluster cannot communicate with it, and must join it with empty directories. It continues at a much later
//! revision, so that clients of the old cluster (a resuming watch, a paginated list) must relist instead of missing
//! changes.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::ConfState;

use crate::command::Procedure;
use crate::config::Config;
use crate::disk::{Disk, LocalDisk, file_to_read};
use crate::error::{BackupError, OpenError, ReadError};
use crate::machine::{Machine, size_of_pair};
use crate::membership::{ClusterId, MemberId};
use crate::open;
use crate::snapshot_file::{self, Item, Items, Meta};
use crate::state::Revision;
use crate::state_hash;
use crate::store::Store;

/// More revisions than a cluster writes between a backup and its loss.
const REVISIONS_SKIPPED: u64 = 1_000_000_000;

/// Summary of a snapshot's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Saved {
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// The revision of its state.
    pub revision: Revision,
    /// Number of keys.
    pub keys: usize,
    /// Bytes of all keys and values.
    pub data_bytes: u64,
    /// Checksum of the entries; equal entries give equal sums.
    pub sum: u64,
}

impl Saved {
    fn of(meta: &Meta, machine: &Machine) -> Self {
        Self {
            cluster: meta.cluster,
            revision: machine.revision(),
            keys: machine.entries().len(),
            data_bytes: machine.data_bytes(),
            sum: machine.state_hash(),
        }
    }
}

impl Store {
    /// Writes a state that includes every write acknowledged before the call. Works on any member. The caller must make
    /// the output durable.
    pub async fn save(&self, into: impl Write + Send + 'static) -> Result<Saved, BackupError> {
        self.linearizable().await?;
        let copy = self.copy().ok_or(ReadError::Closed)?;
        let (meta, machine) = copy.await.map_err(|_| ReadError::Closed)?;
        let writing = tokio::task::spawn_blocking(move || write(into, &meta, &machine));
        writing.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }
}

fn write(mut into: impl Write, meta: &Meta, machine: &Machine) -> Result<Saved, BackupError> {
    if !machine.is_sound() {
        return Err(BackupError::Unsound);
    }
    let written: io::Result<u64> = snapshot_file::write_to(meta, machine, |bytes| into.write_all(bytes));
    written.and_then(|_| into.flush()).map_err(BackupError::Write)?;
    Ok(Saved::of(meta, machine))
}

/// Reads and checks a whole file that [`Store::save`] wrote. Blocks.
pub fn inspect(file: &Path) -> Result<Saved, BackupError> {
    let mut items = items_of(file)?;
    let (cluster, revision) = (items.head.meta.cluster, items.head.revision);
    let mut saved = Saved { cluster, revision, keys: 0, data_bytes: 0, sum: 0 };
    while let Some(item) = items.next()? {
        if let Item::Entry(key, entry) = item {
            saved.keys += 1;
            saved.data_bytes += size_of_pair(&key, &entry);
            saved.sum = saved.sum.wrapping_add(state_hash::of_entry(&key, &entry));
        }
    }
    Ok(saved)
}

fn items_of(file: &Path) -> Result<Items, OpenError> {
    Items::open(file_to_read(file)?, file.to_owned())
}

/// Creates a directory from a file that [`Store::save`] wrote, as a new single-member cluster with the same entries.
/// Returns a summary of the directory's contents. Blocks.
pub fn restore(dir: &Path, file: &Path, member: MemberId) -> Result<Saved, BackupError> {
    let saved = inspect(file)?;
    let disk = LocalDisk::open(dir)?;
    if open::holds_a_store(&disk.list()?) {
        return Err(BackupError::NotEmpty { dir: dir.to_owned() });
    }
    let (cluster, revision) = (new_cluster(), Revision(saved.revision.0 + REVISIONS_SKIPPED));
    let meta = Meta { cluster, position: open::GENESIS, conf_state: only_voter(member) };
    snapshot_file::copy(&disk, &meta, revision, items_of(file)?)?;
    Ok(Saved { cluster, revision, ..saved })
}

/// Creates the directory of `config` as a new cluster whose only voter is `config.member`. It starts empty, or with
/// everything in the log of the directory `source`, as after [`recover`]. `source` may have belonged to any member and
/// keeps its data; `procedure` is the one it was opened with. Blocks.
pub fn create_from(
    config: &Config,
    source: Option<&Path>,
    procedure: Option<Procedure>,
) -> Result<Saved, BackupError> {
    let machine = match source {
        None => Machine::new(),
        Some(source) => {
            let disk: Arc<dyn Disk> = Arc::new(LocalDisk::open(source)?);
            let read = |member| open::read_whole_log(&Config { member, ..config.clone() }, procedure, &disk);
            let state = match read(config.member) {
                Err(OpenError::OtherMember { found, .. }) => read(found)?,
                state => state?,
            };
            state.ok_or_else(|| BackupError::Nothing { dir: source.to_owned() })?.1
        }
    };
    let disk = LocalDisk::open(&config.dir)?;
    if open::holds_a_store(&disk.list()?) {
        return Err(BackupError::NotEmpty { dir: config.dir.clone() });
    }
    found(&disk, machine, config.cluster.unwrap_or_else(new_cluster), config.member)
}

/// Founds a single-member cluster with these entries.
pub(crate) fn found(
    disk: &dyn Disk,
    machine: Machine,
    cluster: ClusterId,
    member: MemberId,
) -> Result<Saved, BackupError> {
    let machine = machine.skip_revisions(REVISIONS_SKIPPED);
    let meta = Meta { cluster, position: open::GENESIS, conf_state: only_voter(member) };
    snapshot_file::write(disk, &meta, &machine)?;
    Ok(Saved::of(&meta, &machine))
}

/// Makes this directory's member the only member of a new cluster, after a majority is permanently lost. It keeps its
/// whole log: every write that it acknowledged or received, and possibly some that were in flight. Writes that only the
/// lost members had are gone. The driver must not be running. Returns a summary of the directory's contents. Blocks.
pub fn recover(config: &Config) -> Result<Saved, BackupError> {
    recover_disk(config, Arc::new(LocalDisk::open(&config.dir)?))
}

/// As [`recover`], on the caller's disk.
pub fn recover_disk(config: &Config, disk: Arc<dyn Disk>) -> Result<Saved, BackupError> {
    recover_on(config, disk, new_cluster())
}

/// As [`recover`], on the caller's disk and with the caller's cluster ID.
pub(crate) fn recover_on(
    config: &Config,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
) -> Result<Saved, BackupError> {
    let nothing = || BackupError::Nothing { dir: config.dir.clone() };
    let (position, machine) = open::read_whole_log(config, None, &disk)?.ok_or_else(nothing)?;
    let machine = machine.skip_revisions(REVISIONS_SKIPPED);
    let meta = Meta { cluster, position, conf_state: only_voter(config.member) };
    snapshot_file::write(&*disk, &meta, &machine)?;
    Ok(Saved::of(&meta, &machine))
}

fn new_cluster() -> ClusterId {
    ClusterId(rand::random())
}

fn only_voter(member: MemberId) -> ConfState {
    ConfState { voters: vec![member.0], ..ConfState::default() }
}

#[cfg(test)]
mod tests;
