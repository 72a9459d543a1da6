//! Reads manifests and tags from the replicated store, and deletes them.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use isopod_raft_store::{Compare, Entry, KeyRange, Op, Revision, Snapshot, Store, Txn};
use serde_json::Value;

use crate::error::Error;
use crate::keys::{self, MANIFESTS, PLATFORMS, PUSHES, Push, Release, UPLOADS, WANTS};
use crate::manifest::Parts;
use crate::reference::{Digest, Reference, RepositoryName};

/// Maximum attempts of a conditional write that conflicts with concurrent changes.
pub(crate) const TRIES: usize = 8;

/// A stored manifest.
pub(crate) struct Manifest {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) content: Bytes,
    /// When it was last pushed.
    pub(crate) revision: Revision,
}

impl Manifest {
    fn decode(digest: Digest, entry: &Entry) -> Manifest {
        let split = entry.value.iter().position(|byte| *byte == b'\n').unwrap_or(0);
        let media_type = String::from_utf8_lossy(&entry.value[..split]).into_owned();
        Manifest { digest, media_type, content: entry.value.slice(split + 1..), revision: entry.modified }
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.content).unwrap_or_default()
    }

    pub(crate) fn parts(&self) -> Parts {
        Parts::of(&self.json())
    }
}

#[derive(Clone)]
pub(crate) struct Catalog {
    pub(crate) store: Store,
}

impl Catalog {
    pub(crate) async fn newest(&self) -> Result<Snapshot, Error> {
        let read = self.store.linearizable().await;
        read.map_err(|error| Error::unavailable(format!("cannot read the registry's catalog: {error}")))
    }

    /// Commits a transaction, and returns whether its conditions held.
    pub(crate) async fn commit(&self, txn: Txn) -> Result<bool, Error> {
        let outcome =
            self.store.propose(txn).await.map_err(|e| Error::internal("write the registry's catalog", &e))?;
        Ok(outcome.failed.is_none())
    }

    /// Removes a tag, or a manifest with all its tags. `false` when there is none.
    pub(crate) async fn delete(&self, name: &RepositoryName, reference: &Reference) -> Result<bool, Error> {
        let digest = match reference {
            Reference::Digest(digest) => digest,
            Reference::Tag(tag) => {
                let key = keys::tag(name, tag);
                let txn = Txn { compares: vec![Compare::Present(key.clone())], ops: vec![Op::Delete(key)] };
                return self.commit(txn).await;
            }
        };
        for _ in 0..TRIES {
            let snapshot = self.newest().await?;
            let Some(manifest) = stored(&snapshot, name, digest) else { return Ok(false) };
            let mut txn = deletion(&snapshot, name, &[&manifest]);
            txn.ops.extend(releases(&[&manifest]));
            if self.commit(txn).await? {
                return Ok(true);
            }
        }
        Err(Error::unavailable(format!("the repository of {digest} keeps changing: try again")))
    }
}

/// Removes manifests with their tags, on condition that the repository is still as in the snapshot.
pub(crate) fn deletion(snapshot: &Snapshot, name: &RepositoryName, manifests: &[&Manifest]) -> Txn {
    let unchanged = |range| Compare::RangeUnchanged(range, snapshot.revision());
    let (mut ops, mut tags) = (Vec::new(), tags_by_digest(snapshot, name));
    for Manifest { digest, .. } in manifests {
        ops.extend(
            [MANIFESTS, PLATFORMS, WANTS, PUSHES].map(|table| Op::Delete(keys::of(table, name, digest))),
        );
        let own = tags.remove(digest.as_str()).unwrap_or_default();
        ops.extend(own.iter().map(|tag| Op::Delete(keys::tag(name, tag))));
    }
    Txn { compares: vec![unchanged(keys::range(MANIFESTS, name)), unchanged(keys::tags(name))], ops }
}

/// Writes that make all members remove the manifests' blobs, unless another manifest references them.
pub(crate) fn releases(manifests: &[&Manifest]) -> Vec<Op> {
    let blobs: HashSet<Digest> =
        manifests.iter().flat_map(|manifest| manifest.parts().blobs).map(|blob| blob.digest).collect();
    let release = Release { at: keys::now(), pending: true };
    blobs.iter().map(|digest| keys::put(keys::released(digest), &release)).collect()
}

/// The manifests whose keys are in `range`.
pub(crate) fn manifests_in(snapshot: &Snapshot, range: &KeyRange) -> Vec<(RepositoryName, Manifest)> {
    snapshot.range(range).filter_map(|(key, entry)| manifest_at(key, entry)).collect()
}

pub(crate) fn manifest_at(key: &[u8], entry: &Entry) -> Option<(RepositoryName, Manifest)> {
    let (name, digest) = keys::parse(MANIFESTS, key)?;
    Some((name, Manifest::decode(digest, entry)))
}

pub(crate) fn manifests(snapshot: &Snapshot, name: &RepositoryName) -> Vec<Manifest> {
    manifests_in(snapshot, &keys::range(MANIFESTS, name)).into_iter().map(|(_, manifest)| manifest).collect()
}

/// The manifests that contain the digest anywhere in their text, which is cheaper to check than their references.
pub(crate) fn mentioning(snapshot: &Snapshot, range: &KeyRange, digest: &Digest) -> Vec<Manifest> {
    let finder = memchr::memmem::Finder::new(digest.hex());
    let found = snapshot.range(range).filter(|(_, entry)| finder.find(&entry.value).is_some());
    found.filter_map(|(key, entry)| Some(Manifest::decode(keys::parse(MANIFESTS, key)?.1, entry))).collect()
}

/// Whether a manifest in the range has the blob as a layer or as its config.
pub(crate) fn names_blob(snapshot: &Snapshot, range: &KeyRange, digest: &Digest) -> bool {
    let candidates = mentioning(snapshot, range, digest);
    candidates.iter().any(|manifest| manifest.parts().blobs.iter().any(|blob| blob.digest == *digest))
}

/// Whether the blob was uploaded to this repository, or one of its manifests references the blob.
pub(crate) fn has_blob(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> bool {
    snapshot.get(&keys::of(UPLOADS, name, digest)).is_some()
        || names_blob(snapshot, &keys::range(MANIFESTS, name), digest)
}

pub(crate) fn is_released(snapshot: &Snapshot, digest: &Digest) -> bool {
    snapshot
        .get(&keys::released(digest))
        .and_then(keys::decode::<Release>)
        .is_some_and(|release| release.pending)
}

pub(crate) fn exists(snapshot: &Snapshot, name: &RepositoryName) -> bool {
    snapshot.range(&keys::range(MANIFESTS, name)).next().is_some()
}

/// All repositories in order.
pub(crate) fn repositories(snapshot: &Snapshot) -> Vec<RepositoryName> {
    let range = KeyRange::prefix(MANIFESTS);
    let mut names: Vec<_> =
        snapshot.range(&range).filter_map(|(key, _)| Some(keys::parse(MANIFESTS, key)?.0)).collect();
    names.dedup();
    names.sort_by(|a, b| a.as_str().cmp(b.as_str()));
    names
}

/// The tags of a repository in order, each with its digest.
pub(crate) fn tags(snapshot: &Snapshot, name: &RepositoryName) -> Vec<(String, String)> {
    let (range, text) = (keys::tags(name), |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned());
    snapshot.range(&range).map(|(key, entry)| (text(&key[range.start.len()..]), text(&entry.value))).collect()
}

pub(crate) fn tags_by_digest(snapshot: &Snapshot, name: &RepositoryName) -> BTreeMap<String, Vec<String>> {
    let mut by_digest: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (tag, digest) in tags(snapshot, name) {
        by_digest.entry(digest).or_default().push(tag);
    }
    by_digest
}

/// Resolves a tag or digest to a digest in the snapshot.
pub(crate) fn resolve(
    snapshot: &Snapshot,
    name: &RepositoryName,
    reference: &Reference,
) -> Result<Option<Digest>, Error> {
    match reference {
        Reference::Digest(digest) => Ok(Some(digest.clone())),
        Reference::Tag(tag) => {
            let entry = snapshot.get(&keys::tag(name, tag));
            entry.map(|entry| Digest::parse(&String::from_utf8_lossy(&entry.value))).transpose()
        }
    }
}

/// The manifest with this digest.
pub(crate) fn stored(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Option<Manifest> {
    Some(Manifest::decode(digest.clone(), snapshot.get(&keys::of(MANIFESTS, name, digest))?))
}

/// The last push of a manifest; `None` if a member of an earlier release handled it.
pub(crate) fn last_push(snapshot: &Snapshot, name: &RepositoryName, manifest: &Manifest) -> Option<Push> {
    let entry = snapshot.get(&keys::of(PUSHES, name, &manifest.digest))?;
    keys::decode(entry).filter(|_| entry.modified >= manifest.revision)
}

/// The platform of the container image with this digest, such as `linux/amd64`.
pub(crate) fn platform(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Option<String> {
    let entry = snapshot.get(&keys::of(PLATFORMS, name, digest))?;
    Some(String::from_utf8_lossy(&entry.value).into_owned())
}

/// The imports of a component, as its config listed them.
pub(crate) fn wants(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Vec<String> {
    let entry = snapshot.get(&keys::of(WANTS, name, digest));
    let names = entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).unwrap_or_default();
    names.lines().map(str::to_owned).collect()
}

/// The layers and configs of all manifests in a state of the store, sorted, each once.
pub fn blobs_in(snapshot: &Snapshot) -> Vec<Digest> {
    let manifests = manifests_in(snapshot, &KeyRange::prefix(MANIFESTS));
    let mut blobs: Vec<Digest> =
        manifests.iter().flat_map(|(_, manifest)| manifest.parts().blobs).map(|blob| blob.digest).collect();
    blobs.sort_by(|a, b| a.as_str().cmp(b.as_str()));
    blobs.dedup();
    blobs
}

/// The blobs that must stay. Manifests of earlier releases may have any form, so every digest in their text counts.
pub(crate) fn needed_blobs(snapshot: &Snapshot) -> HashSet<Digest> {
    let uploads = KeyRange::prefix(UPLOADS);
    let mut needed: HashSet<Digest> =
        snapshot.range(&uploads).filter_map(|(key, _)| Some(keys::parse(UPLOADS, key)?.1)).collect();
    for (name, manifest) in manifests_in(snapshot, &KeyRange::prefix(MANIFESTS)) {
        needed.extend(manifest.parts().blobs.into_iter().map(|blob| blob.digest));
        if last_push(snapshot, &name, &manifest).is_none() {
            needed.extend(digests(&manifest.content));
        }
    }
    needed
}

/// All digests in a text.
pub(crate) fn digests(text: &[u8]) -> impl Iterator<Item = Digest> {
    memchr::memmem::find_iter(text, "sha256:")
        .filter_map(|at| Digest::parse(std::str::from_utf8(text.get(at..at + 71)?).ok()?).ok())
}
