//! Sets a member's state aside, so that its machine can join or be restored. Nothing is deleted, and other files stay in place.
//!
//! The files are moved into one subdirectory, which is renamed last. Until then no member starts, and the reset can be repeated.

use std::io;
use std::path::{Path, PathBuf};

use isopod_raft_store::{OpenError, disk};
use jiff::Timestamp;

/// The file that holds the key of a join in progress, with which the same machine can repeat it.
pub const JOIN_KEY: &str = "join.key";
/// Names the recovery flag that the last start acted on.
pub const USED_FLAG: &str = "recovery-flag";

const STAGING: &str = "reset.tmp";
/// Everything that a member and a restore create.
const PARTS: [&str; 10] = [
    "member.json",
    "store",
    "kv",
    "registry",
    "pki",
    "encryption.key",
    "admin.kubeconfig",
    "restore.tmp",
    JOIN_KEY,
    USED_FLAG,
];
/// Files that identify a directory as a member's.
const MARKER_FILES: [&str; 5] = ["member.json", "store/lock", "pki/ca.key", JOIN_KEY, STAGING];

/// Why a reset failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory is the wrong one, or was reset before.
    #[error("it holds no member: if it was not reset already, name the member's directory with --data-dir")]
    NoMember,
    /// A process has the store open.
    #[error("the member is running: stop it first (systemctl stop isopod-server)")]
    Running,
    /// The store's directory cannot be locked.
    #[error(transparent)]
    Store(OpenError),
    /// A file cannot be moved.
    #[error("cannot move the member's files; nothing was deleted, and the command can be repeated")]
    Io(#[from] io::Error),
}

/// Fails if a reset of the directory has begun and not ended.
pub fn check_finished(data_dir: &Path) -> io::Result<()> {
    if data_dir.join(STAGING).exists() {
        return Err(io::Error::other("`isopod member reset` was interrupted: run it again"));
    }
    Ok(())
}

/// Returns the subdirectory that now holds the state. It is a complete data directory of the former member. Blocks.
pub fn reset(data_dir: &Path) -> Result<PathBuf, Error> {
    let exists = |name: &&str| data_dir.join(name).try_exists();
    if !MARKER_FILES.iter().map(exists).collect::<io::Result<Vec<_>>>()?.contains(&true) {
        return Err(Error::NoMember);
    }
    let lock = exists(&"store")?.then(|| disk::local(&data_dir.join("store")));
    let _lock = lock.transpose().map_err(|error| match error {
        OpenError::Locked { .. } => Error::Running,
        error => Error::Store(error),
    })?;
    let staging = data_dir.join(STAGING);
    isopod_fs::create_private_directory(&staging)?;
    for part in PARTS.iter().filter(|part| data_dir.join(part).symlink_metadata().is_ok()) {
        isopod_fs::rename(&data_dir.join(part), &staging.join(part))?;
    }
    isopod_fs::sync_directory(data_dir)?;
    let aside = data_dir.join(format!("former-member-{}", Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ")));
    isopod_fs::rename(&staging, &aside)?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::data_dir::DataDir;
    use super::*;

    fn directory(files: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for path in files.iter().map(|file| directory.path().join(file)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "content").unwrap();
        }
        directory
    }

    #[test]
    fn a_reset_that_was_interrupted_after_any_file_starts_no_member_and_can_be_repeated() {
        let files = ["member.json", "store/1.seg", "kv/1/1.seg", "registry/blob", "pki/ca.key"];
        for moved in 0..=files.len() {
            let directory = directory(&[&files[..], &["node/claims/volume/data", "notes"]].concat());
            let (directory, staging) = (directory.path(), directory.path().join(STAGING));
            fs::create_dir(&staging).unwrap();
            for part in &PARTS[..moved] {
                isopod_fs::rename(&directory.join(part), &staging.join(part)).unwrap();
            }
            assert!(format!("{:?}", DataDir::read(directory).unwrap_err()).contains("run it again"));
            let aside = reset(directory).unwrap();
            assert!(files.iter().all(|file| aside.join(file).exists() && !directory.join(file).exists()));
            assert!(directory.join("node/claims/volume/data").exists() && directory.join("notes").exists());
            assert_eq!(DataDir::read(directory).unwrap(), None);
            assert!(matches!(reset(directory), Err(Error::NoMember)));
        }
    }

    #[test]
    fn another_programs_directory_is_left_alone() {
        let directory = directory(&["store/package", "registry/index"]);
        assert!(matches!(reset(directory.path()), Err(Error::NoMember)));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
        assert_eq!(fs::read_dir(directory.path().join("store")).unwrap().count(), 1);
    }
}
