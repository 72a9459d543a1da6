//! Reads backups: verifies them, copies them, and creates a data directory from one. Everything here blocks.
//!
//! A restore builds the directory's content in a subdirectory and moves it into place, the store last. Until then the
//! directory holds no member, and an interrupted restore can be repeated.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use isopod_cluster::membership::version::{self, ClusterVersion};
use isopod_cluster::membership::{data_dir, reset};
use isopod_raft_store::MemberId;

use crate::archive::{BLOBS, KEY_VALUE, PKI, Reader, STORE, SUMMARY, Summary, Writer};
use crate::envelope::{Passphrase, invalid};
use crate::error::{Cannot as _, Error};

const STAGING: &str = "restore.tmp";
/// The paths that a restore creates, in the order in which they are moved into place.
const PARTS: [&str; 5] = [PKI, "registry", isopod_kv::DIRECTORY, "store", "member.json"];
const STORE_SNAPSHOT: &str = "store.snapshot";
const KEY_VALUE_SNAPSHOT: &str = "kv.snapshot";
const SUMMARY_BYTES_MAX: u64 = 64 << 10;

/// Reads a whole backup, and passes each entry except the summary to `visit`.
fn read<R: Read>(
    from: R,
    passphrase: Option<&Passphrase>,
    mut visit: impl FnMut(&str, &mut Reader<R>) -> io::Result<()>,
) -> io::Result<Summary> {
    let (mut reader, mut summary) = (Reader::new(from, passphrase)?, None);
    while let Some(name) = reader.next_entry()? {
        if name == SUMMARY {
            summary = Some(serde_json::from_reader(reader.by_ref().take(SUMMARY_BYTES_MAX))?);
        } else {
            visit(&name, &mut reader)?;
        }
    }
    summary.ok_or_else(|| invalid("it has no summary"))
}

/// Checks every byte of a backup.
pub fn verify(from: impl Read, passphrase: Option<&Passphrase>) -> io::Result<Summary> {
    read(from, passphrase, |_, _| Ok(()))
}

/// Verifies an unencrypted backup while it writes a copy, which is encrypted if there is a passphrase.
pub fn copy(from: impl Read, into: impl Write, passphrase: Option<&Passphrase>) -> io::Result<Summary> {
    let mut writer = Writer::new(into, passphrase)?;
    let summary = read(from, None, |name, content| writer.add(name, content).map(drop))?;
    writer.add(SUMMARY, &serde_json::to_vec(&summary)?[..])?;
    writer.finish().map(|()| summary)
}

/// Makes `directory` the data directory of the first member of a new cluster with the backup's content. It must not hold any
/// part of a member; a node's subdirectory may stay.
pub fn restore(from: impl Read, passphrase: Option<&Passphrase>, directory: &Path) -> Result<Summary, Error> {
    let (staging, existed) = (directory.join(STAGING), directory.exists());
    reset::check_finished(directory).cannot(format_args!("use {}", directory.display()))?;
    undo_interrupted(directory, &staging).cannot(format_args!("clean up {}", staging.display()))?;
    if let Some(part) = PARTS.iter().rev().find(|part| directory.join(part).exists()) {
        return Err(Error::Invalid(format!(
            "{} already holds a member's data ({part}): stop that member, and set its state aside with `isopod member reset`",
            directory.display()
        )));
    }
    let staged = stage(from, passphrase, &staging).inspect_err(|_| {
        // The error to report is the first one.
        drop(fs::remove_dir_all(&staging));
        if !existed {
            drop(fs::remove_dir(directory));
        }
    })?;
    commit(directory, &staging).cannot(format_args!("move the restored files to {}", directory.display()))?;
    Ok(staged)
}

fn undo_interrupted(directory: &Path, staging: &Path) -> io::Result<()> {
    let has = |directory: &Path, part: &str| directory.join(part).exists();
    if !staging.exists() || has(directory, "store") {
        return Ok(());
    }
    // Only a complete staging directory has both, and only from there were parts moved.
    if has(staging, "store") && has(staging, "member.json") {
        for part in PARTS.iter().filter(|part| has(directory, part) && !has(staging, part)) {
            isopod_fs::rename(&directory.join(part), &staging.join(part))?;
        }
        fs::remove_file(staging.join("member.json"))?;
    }
    fs::remove_dir_all(staging)
}

fn stage(from: impl Read, passphrase: Option<&Passphrase>, staging: &Path) -> Result<Summary, Error> {
    let created = isopod_fs::create_private_directory(&staging.join(PKI));
    created.cannot(format_args!("create {}", staging.display()))?;
    let is_name = |name: &str| !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    let mut group = None;
    let summary = read(from, passphrase, |name, content| match name.split_once('/') {
        None if name == STORE => extract(content, &staging.join(STORE_SNAPSHOT)),
        Some((KEY_VALUE, id)) if is_name(id) => {
            group = Some(id.to_owned());
            extract(content, &staging.join(KEY_VALUE_SNAPSHOT))
        }
        Some((PKI, file)) if is_name(file) => extract(content, &staging.join(name)),
        Some((BLOBS, digest)) => isopod_registry::restore_blob(staging, digest, content).map(drop),
        _ => Err(invalid(format!("it has the unknown entry {name:?}: use the release that wrote it"))),
    });
    let summary = summary.cannot("unpack the backup")?;
    if summary.cluster_version > ClusterVersion::NEWEST {
        return Err(Error::Invalid(format!(
            "the backup has cluster version {}, but this release supports versions up to {}: use a newer release",
            summary.cluster_version,
            ClusterVersion::NEWEST
        )));
    }
    // At its first start, the member founds a new key-value group from this directory.
    if let Some(group) = group {
        let (into, file) = (staging.join(isopod_kv::DIRECTORY).join(group), staging.join(KEY_VALUE_SNAPSHOT));
        isopod_raft_store::restore(&into, &file, MemberId(1)).cannot("restore the key-value data")?;
    }
    data_dir::restore(staging, &staging.join(STORE_SNAPSHOT)).cannot("restore the store")?;
    version::record(staging, summary.cluster_version).cannot("record the cluster version")?;
    Ok(summary)
}

fn extract(content: &mut impl Read, path: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    io::copy(content, &mut file)?;
    file.sync_all()
}

fn commit(directory: &Path, staging: &Path) -> io::Result<()> {
    isopod_fs::sync_directory(&staging.join(PKI))?;
    for part in PARTS.iter().filter(|part| staging.join(part).exists()) {
        isopod_fs::rename(&staging.join(part), &directory.join(part))?;
    }
    fs::remove_dir_all(staging)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(entries: &[(&str, &str)]) -> Vec<u8> {
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file, None).unwrap();
        for (name, content) in entries {
            writer.add(name, content.as_bytes()).unwrap();
        }
        writer.finish().unwrap();
        file
    }

    #[test]
    fn a_copy_has_the_same_entries() {
        let (large, passphrase) = ("x".repeat(3 << 20), Passphrase(b"secret".to_vec()));
        let entries = [("empty", ""), (STORE, large.as_str()), (SUMMARY, r#"{"keys":3}"#)];
        let (mut encrypted, mut found) = (Vec::new(), Vec::new());
        copy(&archive(&entries)[..], &mut encrypted, Some(&passphrase)).unwrap();
        let summary = read(&encrypted[..], Some(&passphrase), |name, content| {
            found.push((name.to_owned(), io::read_to_string(content)?));
            Ok(())
        });
        assert_eq!(summary.unwrap().keys, 3);
        assert!(found == [("empty".to_owned(), String::new()), (STORE.to_owned(), large)]);
    }

    #[test]
    fn a_backup_that_cannot_be_restored_leaves_nothing_behind() {
        let parent = tempfile::tempdir().unwrap();
        for (entries, expected) in [
            (vec![("pki/../../outside", "x")], "unknown entry"),
            (vec![("kv/..", "x")], "unknown entry"),
            (vec![("later", "x")], "unknown entry"),
            (vec![(STORE, "x")], "no summary"),
            (vec![(SUMMARY, r#"{"clusterVersion":99}"#)], "use a newer release"),
            (vec![(STORE, "x"), (SUMMARY, "{}")], "restore the store"),
        ] {
            let error = restore(&archive(&entries)[..], None, &parent.path().join("data")).unwrap_err();
            assert!(format!("{error:?}").contains(expected), "{error:?}");
            assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn only_what_an_interrupted_restore_moved_is_taken_back() {
        for (staged, is_kept) in [(&["kv", "store"][..], false), (&["pki"][..], true)] {
            let directory = tempfile::tempdir().unwrap();
            let (directory, staging) = (directory.path(), directory.path().join(STAGING));
            for path in staged.iter().map(|part| staging.join(part)).chain([directory.join(PKI)]) {
                fs::create_dir_all(path).unwrap();
            }
            fs::write(staging.join("member.json"), "").unwrap();
            undo_interrupted(directory, &staging).unwrap();
            assert_eq!((directory.join(PKI).exists(), staging.exists()), (is_kept, false));
        }
    }
}
