//! The member identity stored in a data directory: `<data>/member.json`.
//!
//! The file's format number is the cluster version. Every release reads it first, so one that lacks the version refuses the
//! directory before it opens the store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use isopod_auth::ca;
use isopod_raft_store::{BackupError, ClusterId, Founding, MemberId, Saved};
use serde::{Deserialize, Serialize};

use super::reset;
use super::version::ClusterVersion;

const FILE: &str = "member.json";
/// The newest supported format.
const VERSION: u32 = ClusterVersion::NEWEST.0;

/// Held while the file is rewritten, so that no writer undoes the change of another.
static WRITING: Mutex<()> = Mutex::new(());

/// The identity of the member that owns a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDir {
    /// The member's ID.
    pub member: MemberId,
    /// The member's name.
    pub name: String,
    /// The cluster's ID; `None` for directories that predate this file.
    pub cluster: Option<ClusterId>,
    /// How the store was initialized.
    pub founding: Founding,
    /// Whether the store has been opened before. If so, a missing store means data loss.
    pub had_store: bool,
    /// The range of Service addresses, when it is known.
    pub service_cidr: Option<String>,
    /// The last known peer addresses of the other members.
    pub introduced: BTreeMap<MemberId, String>,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// There is a member in the directory already.
    #[error("{} already belongs to a member: stop it, and set its state aside with `isopod member reset`", dir.display())]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
    },
    /// The file or the directory cannot be used.
    #[error(transparent)]
    Store(#[from] BackupError),
    /// The member file cannot be read or written.
    #[error(transparent)]
    Folder(#[from] Error),
}

/// Creates a data directory from a snapshot, for the first member of a new cluster with the same objects. Existing
/// certificates in the directory are preserved. Blocks.
pub fn restore(data_dir: &Path, file: &Path) -> Result<Saved, RestoreError> {
    if DataDir::read(data_dir)?.is_some() {
        return Err(RestoreError::NotEmpty { dir: data_dir.to_owned() });
    }
    // An interrupted restore must leave no store, which would start as an empty cluster.
    let staging = data_dir.join("restore.tmp");
    let failed = |source| Error::Io { path: staging.clone(), source };
    if staging.exists() {
        fs::remove_dir_all(&staging).map_err(failed)?;
    }
    let restored = isopod_raft_store::restore(&staging, file, MemberId(1))?;
    isopod_fs::rename(&staging, &data_dir.join("store")).map_err(failed)?;
    let directory = DataDir { cluster: Some(restored.cluster), ..DataDir::unnamed() };
    directory.write(data_dir)?;
    Ok(restored)
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file system operation failed.
    #[error("cannot access {path}")]
    Io {
        /// File or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("{path} is damaged: restore it from a backup")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// The file was written by a later release.
    #[error(
        "{path} has format {found}, but this release supports formats up to {VERSION}: the cluster is at version {found}, which cannot be downgraded; run a newer release, or restore a backup from before the upgrade"
    )]
    TooNew {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The file cannot be written.
    #[error(transparent)]
    Write(#[from] ca::Error),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    version: u32,
    member: u64,
    name: String,
    cluster: Option<u64>,
    joined: bool,
    #[serde(default)]
    had_store: bool,
    service_cidr: Option<String>,
    introduced: BTreeMap<u64, String>,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl DataDir {
    /// The first member of a new cluster.
    pub fn founder(name: Option<String>, service_cidr: String) -> DataDir {
        DataDir {
            member: MemberId(1),
            name: name.unwrap_or_else(|| default_name(1)),
            cluster: Some(ClusterId(rand::random())),
            founding: Founding::Alone,
            had_store: false,
            service_cidr: Some(service_cidr),
            introduced: BTreeMap::new(),
        }
    }

    /// Reads the member identity in `data_dir`; `None` if there is none.
    pub fn read(data_dir: &Path) -> Result<Option<DataDir>, Error> {
        reset::check_finished(data_dir).map_err(|source| Error::Io { path: data_dir.to_owned(), source })?;
        let path = data_dir.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(data_dir.join("store").exists().then(DataDir::unnamed));
            }
            Err(source) => return Err(Error::Io { path, source }),
        };
        let damaged = |source| Error::Damaged { path: path.clone(), source };
        let Versioned { version: found } = serde_json::from_slice(&text).map_err(damaged)?;
        if found > VERSION {
            return Err(Error::TooNew { path, found });
        }
        let stored: Stored = serde_json::from_slice(&text).map_err(damaged)?;
        Ok(Some(DataDir {
            member: MemberId(stored.member),
            name: stored.name,
            cluster: stored.cluster.map(ClusterId),
            founding: if stored.joined { Founding::Join } else { Founding::Alone },
            had_store: stored.had_store,
            service_cidr: stored.service_cidr,
            introduced: stored.introduced.into_iter().map(|(id, address)| (MemberId(id), address)).collect(),
        }))
    }

    /// The identity for a directory from a release that supported only one member.
    fn unnamed() -> DataDir {
        DataDir {
            member: MemberId(1),
            name: default_name(1),
            cluster: None,
            founding: Founding::Alone,
            had_store: false,
            service_cidr: None,
            introduced: BTreeMap::new(),
        }
    }

    /// Writes the file atomically, preserving its cluster version.
    pub fn write(&self, data_dir: &Path) -> Result<(), Error> {
        let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
        self.write_at(data_dir, stored_version(data_dir).unwrap_or_default())
    }

    fn write_at(&self, data_dir: &Path, version: ClusterVersion) -> Result<(), Error> {
        isopod_fs::create_private_directory(data_dir)
            .map_err(|source| Error::Io { path: data_dir.to_owned(), source })?;
        let stored = Stored {
            version: version.0,
            member: self.member.0,
            name: self.name.clone(),
            cluster: self.cluster.map(|cluster| cluster.0),
            joined: self.founding != Founding::Alone,
            had_store: self.had_store,
            service_cidr: self.service_cidr.clone(),
            introduced: self.introduced.iter().map(|(id, address)| (id.0, address.clone())).collect(),
        };
        let text = serde_json::to_vec_pretty(&stored).expect("it has only strings and numbers");
        Ok(ca::write_private(&data_dir.join(FILE), &text)?)
    }
}

pub(super) fn stored_version(data_dir: &Path) -> Option<ClusterVersion> {
    let Versioned { version } = serde_json::from_slice(&fs::read(data_dir.join(FILE)).ok()?).ok()?;
    Some(ClusterVersion(version))
}

/// Never lowers the version. Fails if this release does not support it.
pub(super) fn raise_version(data_dir: &Path, version: ClusterVersion) -> Result<(), Error> {
    if version > ClusterVersion::NEWEST {
        return Err(Error::TooNew { path: data_dir.join("store"), found: version.0 });
    }
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if stored_version(data_dir).unwrap_or_default() >= version {
        return Ok(());
    }
    DataDir::read(data_dir)?.map_or(Ok(()), |directory| directory.write_at(data_dir, version))
}

/// The name of a member that was not given one.
pub(crate) fn default_name(member: u64) -> String {
    format!("member-{member}")
}

// Former names.
#[doc(hidden)]
pub use self::DataDir as Folder;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stores_its_member_identity() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DataDir::read(dir.path()).unwrap(), None);
        let mut directory = DataDir::founder(Some("a".into()), "10.43.0.0/16".into());
        directory.cluster = Some(ClusterId(u64::MAX));
        directory.introduced.insert(MemberId(2), "127.0.0.1:7".into());
        directory.write(dir.path()).unwrap();
        assert_eq!(DataDir::read(dir.path()).unwrap(), Some(directory));
    }

    #[test]
    fn the_cluster_version_survives_rewrites_and_never_decreases() {
        let dir = tempfile::tempdir().unwrap();
        let directory = DataDir::founder(None, "10.43.0.0/16".into());
        directory.write(dir.path()).unwrap();
        assert_eq!(stored_version(dir.path()), Some(ClusterVersion::FIRST));
        raise_version(dir.path(), ClusterVersion::NEWEST).unwrap();
        raise_version(dir.path(), ClusterVersion::FIRST).unwrap();
        directory.write(dir.path()).unwrap();
        let error = raise_version(dir.path(), ClusterVersion(99)).unwrap_err().to_string();
        assert!(error.contains("cannot be downgraded"), "{error}");
        assert_eq!(stored_version(dir.path()), Some(ClusterVersion::NEWEST));
        assert_eq!(DataDir::read(dir.path()).unwrap(), Some(directory));
    }

    #[test]
    fn a_directory_of_one_member_without_the_file_is_member_one() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        let directory = DataDir::read(dir.path()).unwrap().unwrap();
        assert_eq!((directory.member, directory.cluster), (MemberId(1), None));
    }

    #[test]
    fn a_file_that_is_damaged_or_too_new_is_named() {
        let dir = tempfile::tempdir().unwrap();
        for (text, expected) in [("{", "is damaged"), (r#"{"version":99,"shape":"other"}"#, "has format 99")]
        {
            fs::write(dir.path().join(FILE), text).unwrap();
            let error = DataDir::read(dir.path()).unwrap_err().to_string();
            assert!(error.contains("member.json") && error.contains(expected), "{error}");
        }
    }
}
