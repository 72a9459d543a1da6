//! The registry's keys in the replicated store.
//!
//! | key below `/artifacts/` | value |
//! |---|---|
//! | `manifests/<name>@<digest>` | the media type, a line feed and the manifest |
//! | `tags/<name>:<tag>` | a digest |
//! | `platforms/<name>@<digest>` | a container image's platform |
//! | `wants/<name>@<digest>` | a component's imports, one per line |
//! | `v1/owners/<name>` | the UID of the namespace that owns the repository |
//! | `v1/pushes/<name>@<digest>` | a [`Push`] |
//! | `v1/uploads/<name>@<digest>` | an [`Upload`] |
//! | `v1/released/<digest>` | a [`Release`] |
//!
//! Earlier releases neither read nor write the keys below `v1/`, so each may be missing or may outlive its manifest. Names
//! cannot contain `@` or `:`, so one repository's keys are never a prefix of another's.

use bytes::Bytes;
use isopod_raft_store::{Entry, KeyRange, Op};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::reference::{Digest, RepositoryName};

pub(crate) const ROOT: &str = "/artifacts/";
pub(crate) const MANIFESTS: &str = "/artifacts/manifests/";
pub(crate) const TAGS: &str = "/artifacts/tags/";
pub(crate) const PLATFORMS: &str = "/artifacts/platforms/";
pub(crate) const WANTS: &str = "/artifacts/wants/";
pub(crate) const OWNERS: &str = "/artifacts/v1/owners/";
pub(crate) const PUSHES: &str = "/artifacts/v1/pushes/";
pub(crate) const UPLOADS: &str = "/artifacts/v1/uploads/";
pub(crate) const RELEASED: &str = "/artifacts/v1/released/";

/// The last push of a manifest. All times are seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Push {
    pub(crate) at: i64,
    /// It was pushed to a tag.
    pub(crate) tagged: bool,
    /// An earlier release stored it first, so only a prune removes it.
    pub(crate) legacy: bool,
    /// When the collector first found it unreferenced.
    pub(crate) unused_since: Option<i64>,
}

/// A blob that was uploaded or mounted to a repository, and that no manifest there references yet.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) at: i64,
    pub(crate) size: u64,
}

/// A blob whose last manifest was deleted. While it is `pending`, members remove it without the usual delay.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) at: i64,
    pub(crate) pending: bool,
}

pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

pub(crate) fn put(key: Bytes, record: &impl Serialize) -> Op {
    Op::Put(key, serde_json::to_vec(record).expect("records are plain data").into())
}

pub(crate) fn decode<T: DeserializeOwned>(entry: &Entry) -> Option<T> {
    serde_json::from_slice(&entry.value).ok()
}

/// The key of a digest in a repository, in one of the tables above.
pub(crate) fn of(table: &str, name: &RepositoryName, digest: &Digest) -> Bytes {
    format!("{table}{}@{digest}", name.as_str()).into()
}

/// The repository and digest of a key that [`of`] made.
pub(crate) fn parse(table: &str, key: &[u8]) -> Option<(RepositoryName, Digest)> {
    let (name, digest) = std::str::from_utf8(key).ok()?.strip_prefix(table)?.split_once('@')?;
    Some((RepositoryName::parse(name).ok()?, Digest::parse(digest).ok()?))
}

/// The keys of all digests of a repository.
pub(crate) fn range(table: &str, name: &RepositoryName) -> KeyRange {
    KeyRange::prefix(format!("{table}{}@", name.as_str()))
}

pub(crate) fn tag(name: &RepositoryName, tag: &str) -> Bytes {
    format!("{TAGS}{}:{tag}", name.as_str()).into()
}

pub(crate) fn tags(name: &RepositoryName) -> KeyRange {
    KeyRange::prefix(tag(name, ""))
}

pub(crate) fn owner(name: &RepositoryName) -> Bytes {
    format!("{OWNERS}{}", name.as_str()).into()
}

pub(crate) fn released(digest: &Digest) -> Bytes {
    format!("{RELEASED}{digest}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_records_of_version_1_are_read() {
        let push = r#"{"at":5,"tagged":true,"legacy":false,"unusedSince":7}"#;
        let expected = Push { at: 5, tagged: true, legacy: false, unused_since: Some(7) };
        assert_eq!(serde_json::from_str::<Push>(push).unwrap(), expected);
        assert_eq!(serde_json::from_str::<Upload>(r#"{"at":5,"size":9}"#).unwrap().size, 9);
        assert!(serde_json::from_str::<Release>(r#"{"at":5,"pending":true}"#).unwrap().pending);
    }
}
