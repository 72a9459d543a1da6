//! Opens a directory's files as a runnable member. Everything is checked before a torn tail is truncated or an old file
//! is removed.

use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{ConfState, EntryType};

use crate::command::{Procedure, codec};
use crate::config::Config;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::history::Commit;
use crate::log::frame::Position;
use crate::log::{self, Log};
use crate::machine::Machine;
use crate::member::{JOINING_FILE, change_of};
use crate::member::{Member, Parts};
use crate::membership::{ClusterId, Founding, Members, MembershipChange};
use crate::mutant::{self, Mutant};
use crate::shared::Shared;
use crate::snapshot_file::{self, Meta};

/// The position before the first entry. It has no entry, so a joining member starts with a snapshot and learns the
/// membership from it.
pub(crate) const GENESIS: Position = Position { index: 1, term: 1 };

/// The initial position of a joining member: before [`GENESIS`], so that it is sent a snapshot.
const NOTHING: Position = Position { index: 0, term: 0 };

/// Size of the cache of the newest entries. A single member reads each back once, right after writing it.
const CACHE_BYTES: usize = 4 << 20;

/// Bytes of entries applied at a time during replay.
const REPLAY_BYTES: u64 = 4 << 20;

/// Opens the store on `disk`. `run` is a random number that identifies this run of the member.
pub(crate) fn open(
    config: &Config,
    timing: crate::Timing,
    procedure: Option<Procedure>,
    disk: Arc<dyn Disk>,
    run: u64,
) -> Result<(Arc<Shared>, Member), OpenError> {
    assert_ne!(config.member.0, 0, "member ID 0 is reserved");
    if config.founding == Founding::Reseed {
        set_aside(&*disk)?;
    }
    let names = disk.list()?;
    let (meta, machine, mut log) = match newest_snapshot(&names) {
        Some(name) => restore(config, &disk, &names, name)?,
        None => create(config, &disk, &names)?,
    };
    let mut machine = machine.indexed(config.terms).with_procedure(procedure);
    let shared = Arc::new(Shared::new(config, meta.cluster, machine.snapshot()));
    let start = (meta.position, meta.conf_state.clone());
    let (applied, conf_state) = replay(&mut machine, &log, start, &shared, &*disk)?;
    log.commit_to(applied.index, conf_state.clone());
    log.set_newest_snapshot(meta.clone());
    shared.set_sole_voter(is_sole_voter(&conf_state, config));
    shared.members.send_replace(Members::of(&conf_state));
    remove_leftovers(&*disk, meta.position.index, log.cut(meta.position.index))?;
    let is_joining = is_joining(&disk.list()?);
    let parts = Parts { machine, log, meta, applied, conf_state, run, is_joining };
    let member = Member::new(config, timing, shared.clone(), parts)
        .map_err(|error| OpenError::Raft { source: Box::new(error) })?;
    Ok((shared, member))
}

fn is_sole_voter(conf_state: &ConfState, config: &Config) -> bool {
    conf_state.voters == [config.member.0] && conf_state.voters_outgoing.is_empty()
}

fn is_joining(names: &[String]) -> bool {
    names.iter().any(|name| name == JOINING_FILE)
}

/// Suffix of files that were set aside and are kept only for inspection.
const ASIDE: &str = ".aside";

/// Sets the directory's data aside, unless the member is already waiting for admission. From the first step on,
/// reopening the directory also waits for admission. Files from an earlier reseed are removed, since the member has had
/// a state after it.
fn set_aside(disk: &dyn Disk) -> Result<(), OpenError> {
    let mut names = disk.list()?;
    let waits = is_joining(&names);
    let has_nothing =
        newest_snapshot(&names).is_some_and(|name| *name == snapshot_file::name_of(NOTHING.index));
    if !holds_a_store(&names) || (waits && has_nothing) {
        return Ok(());
    }
    if !waits {
        names.iter().filter(|name| name.ends_with(ASIDE)).try_for_each(|name| disk.remove(name))?;
    }
    disk.create(JOINING_FILE)?.sync()?;
    disk.sync_dir()?;
    // Segments come before snapshots, and the newest snapshot last.
    names.sort_unstable();
    let in_use =
        |name: &&String| log::segment::sequence_of(name).is_some() || snapshot_file::index_of(name).is_some();
    for name in names.iter().filter(in_use) {
        disk.rename(name, &format!("{name}{ASIDE}"))?;
    }
    disk.sync_dir()?;
    tracing::warn!("moved the existing data aside; refetching everything from the other members");
    Ok(())
}

fn newest_snapshot(names: &[String]) -> Option<&String> {
    names.iter().filter(|name| snapshot_file::index_of(name).is_some()).max()
}

fn log_options(config: &Config) -> log::Options {
    // One round of proposals, half a segment plus one transaction, must fit into an empty segment.
    let least = 2 * config.txn_bytes_max as u64 + (64 << 10);
    let segment_bytes = config.segment_bytes.clamp(least.min(MAX_SEGMENT_BYTES), MAX_SEGMENT_BYTES);
    log::Options { member: config.member, segment_bytes, cache_bytes: CACHE_BYTES }
}

/// Offsets in a segment are stored as u32.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;

fn restore(
    config: &Config,
    disk: &Arc<dyn Disk>,
    names: &[String],
    newest: &str,
) -> Result<(Meta, Machine, Log), OpenError> {
    let (mut meta, mut machine) = snapshot_file::read(&**disk, newest)?;
    let no_log = names.iter().all(|name| log::segment::sequence_of(name).is_none());
    let log = if no_log && [NOTHING, GENESIS].contains(&meta.position) {
        // The process ended between creating the first snapshot and creating the log.
        Log::create(disk.clone(), log_options(config), meta.position, meta.conf_state.clone())?
    } else {
        let recovered = log::recover(disk, log_options(config), names, meta.position)?;
        let received = names.iter().any(|name| name == snapshot_file::RECEIVED_FILE);
        if received && recovered.base().index > meta.position.index {
            // The process ended between restarting the log and renaming the received snapshot.
            (meta, machine) = snapshot_file::read_unnamed(&**disk, snapshot_file::RECEIVED_FILE)?;
            recovered.check_continues(meta.position)?;
            snapshot_file::take_received(&**disk, meta.position.index)?;
        }
        recovered.check_continues(meta.position)?;
        recovered.repair()?
    };
    Ok((meta, machine, log))
}

fn create(
    config: &Config,
    disk: &Arc<dyn Disk>,
    names: &[String],
) -> Result<(Meta, Machine, Log), OpenError> {
    if let Some(name) = names.iter().find(|name| log::segment::sequence_of(name).is_some()) {
        let (path, reason) =
            (disk.path(name), "there is a log, but the snapshot that it continues is missing");
        return Err(OpenError::Damaged { path, offset: 0, reason });
    }
    // A member whose join was interrupted resumes it.
    let joins = config.founding != Founding::Alone || is_joining(names);
    let meta = if joins {
        // The marker comes before any file that could be mistaken for an admitted member's.
        disk.create(JOINING_FILE)?.sync()?;
        disk.sync_dir()?;
        let known = || names.iter().rev().find_map(|name| snapshot_file::cluster_of(&**disk, name));
        let cluster = config.cluster.or_else(known).ok_or(OpenError::NoCluster)?;
        Meta { cluster, position: NOTHING, conf_state: ConfState::default() }
    } else {
        let cluster = config.cluster.unwrap_or_else(|| ClusterId(rand::random()));
        let conf_state = ConfState { voters: vec![config.member.0], ..ConfState::default() };
        Meta { cluster, position: GENESIS, conf_state }
    };
    let machine = Machine::new();
    snapshot_file::write(&**disk, &meta, &machine)?;
    let log = Log::create(disk.clone(), log_options(config), meta.position, meta.conf_state.clone())?;
    Ok((meta, machine, log))
}

/// Applies the committed entries after the snapshot; returns the position of the last, and the configuration at that
/// point. They also fill the history, so that watches can resume across a restart.
fn replay(
    machine: &mut Machine,
    log: &Log,
    (snapshot, mut conf_state): (Position, ConfState),
    shared: &Shared,
    disk: &dyn Disk,
) -> Result<(Position, ConfState), OpenError> {
    let mut applied = snapshot;
    loop {
        // A sole voter's whole log is committed, because its own disk is the quorum. That ends at the entry that adds
        // another voter.
        let alone = conf_state.voters == [shared.id.0];
        let end = if alone { log.last().index } else { log.hard_state().commit } + 1;
        if applied.index + 1 >= end {
            return Ok((applied, conf_state));
        }
        let mut commits = Vec::new();
        for entry in log.read_entries(applied.index + 1, end, REPLAY_BYTES)? {
            let unknown = || unreadable(disk, log, &entry);
            applied = Position { index: entry.index, term: entry.term };
            if entry.entry_type == EntryType::EntryConfChangeV2 {
                let change = change_of(&entry).ok_or_else(unknown)?;
                let is_promotion = matches!(change, MembershipChange::Promote(_));
                if !(is_promotion && mutant::planted(Mutant::PromotionForgotten)) {
                    change.apply_to(&mut conf_state);
                }
                break;
            }
            if entry.entry_type != EntryType::EntryNormal {
                return Err(unknown());
            }
            let is_last = entry.index + 1 == end;
            if entry.data.is_empty() || (is_last && mutant::planted(Mutant::AppliedWithoutData)) {
                continue;
            }
            let mut txns = codec::decode(&entry.data).ok_or_else(unknown)?;
            if is_last && mutant::planted(Mutant::AppliedTwice) {
                txns.extend_from_within(..);
            }
            for txn in txns {
                let done = machine.apply(txn, entry.term);
                commits.extend(Commit::of(done));
            }
        }
        shared.publish(commits, machine.snapshot(), Vec::new(), Duration::ZERO);
    }
}

/// Whether the files are those of a store.
pub(crate) fn holds_a_store(names: &[String]) -> bool {
    newest_snapshot(names).is_some() || names.iter().any(|name| log::segment::sequence_of(name).is_some())
}

/// The state after applying the whole log, committed or not; `None` if there is no state.
pub(crate) fn read_whole_log(
    config: &Config,
    procedure: Option<Procedure>,
    disk: &Arc<dyn Disk>,
) -> Result<Option<(Position, Machine)>, OpenError> {
    let names = disk.list()?;
    let Some(newest) = newest_snapshot(&names).filter(|_| !is_joining(&names)) else { return Ok(None) };
    let (meta, machine, log) = restore(config, disk, &names, newest)?;
    let mut machine = machine.with_procedure(procedure);
    if meta.position == NOTHING {
        return Ok(None);
    }
    let (mut applied, last) = (meta.position, log.last().index);
    while applied.index < last {
        for entry in log.read_entries(applied.index + 1, last + 1, REPLAY_BYTES)? {
            applied = Position { index: entry.index, term: entry.term };
            if entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty() {
                let txns = codec::decode(&entry.data).ok_or_else(|| unreadable(&**disk, &log, &entry))?;
                txns.into_iter().for_each(|txn| drop(machine.apply(txn, entry.term)));
            }
        }
    }
    Ok(Some((applied, machine)))
}

/// The entry has passed its checksum, so a higher version means a later release.
fn unreadable(disk: &dyn Disk, log: &Log, entry: &raft::eraftpb::Entry) -> OpenError {
    let path = disk.path(&log.segment_of(entry.index));
    match entry.data.first() {
        Some(&found) if entry.entry_type == EntryType::EntryNormal && found > codec::VERSION => {
            OpenError::TooNew { path, found: found.into(), supported: codec::VERSION.into() }
        }
        _ => {
            let reason = "an entry cannot be applied by this release";
            OpenError::Damaged { path, offset: log.offset_of(entry.index), reason }
        }
    }
}

/// Removes unfinished files, older snapshots, and segments that the current snapshot covers.
fn remove_leftovers(disk: &dyn Disk, snapshot: u64, segments: Vec<String>) -> Result<(), OpenError> {
    let old = |name: &String| snapshot_file::index_of(name).is_some_and(|index| index < snapshot);
    let unfinished = |name: &String| {
        [snapshot_file::UNFINISHED_FILE, snapshot_file::RECEIVED_FILE].contains(&name.as_str())
            || log::UNFINISHED_FILES.contains(&name.as_str())
    };
    let mut leftovers = disk.list()?;
    leftovers.retain(|name| old(name) || unfinished(name));
    leftovers.extend(segments);
    leftovers.iter().try_for_each(|name| disk.remove(name))?;
    if !leftovers.is_empty() {
        disk.sync_dir()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Store, disk};

    #[tokio::test]
    async fn an_entry_of_a_later_release_is_not_called_damaged() {
        for (version, expected) in
            [(2, "has format 2, but this release supports formats up to 1"), (1, "is damaged")]
        {
            let dir = tempfile::tempdir().unwrap();
            let config = Config::new(dir.path());
            let (.., mut log) = create(&config, &disk::local(dir.path()).unwrap(), &[]).unwrap();
            let (index, term) = (GENESIS.index + 1, GENESIS.term);
            let entry =
                raft::eraftpb::Entry { index, term, data: vec![version].into(), ..Default::default() };
            log.append(&[entry], None).unwrap();
            log.sync_now().unwrap();
            drop(log);
            let error = Store::open(config).await.err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
