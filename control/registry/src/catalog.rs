//! Manifests and tags in the replicated store.
//!
//! `/artifacts/manifests/<name>@<digest>` holds the media type, a line feed and the manifest.
//! `/artifacts/tags/<name>:<tag>` holds a digest. `/artifacts/platforms/<name>@<digest>` holds a container image's
//! platform. `/artifacts/wants/<name>@<digest>` holds a component's imports, one per line, for admission and the
//! scheduler. Names cannot contain `@` or `:`, so one repository's keys are never a prefix of another's.

use std::collections::HashSet;

use bytes::Bytes;
use isopod_raft_store::{Compare, KeyRange, Op, ReadError, Snapshot, Store, Txn};

use crate::error::Error;
use crate::reference::{Digest, Reference, RepositoryName};

/// How often the deletion of a manifest gives way to pushes.
const DELETE_TRIES: usize = 8;

/// A stored manifest.
pub(super) struct Manifest {
    pub(super) digest: Digest,
    pub(super) media_type: String,
    pub(super) content: Bytes,
}

/// A manifest to be stored, with what its config tells.
pub(super) struct Pushed {
    pub(super) manifest: Manifest,
    /// What a container image is for.
    pub(super) platform: Option<String>,
    /// What a component imports.
    pub(super) wants: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Catalog {
    store: Store,
}

impl Catalog {
    pub(super) fn new(store: Store) -> Catalog {
        Catalog { store }
    }

    /// The manifest that a tag or digest names.
    pub(super) async fn manifest(
        &self,
        name: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, Error> {
        let snapshot = self.newest().await?;
        let digest = resolve(&snapshot, name, reference)?;
        Ok(digest.and_then(|digest| stored(&snapshot, name, &digest)))
    }

    /// Stores a manifest and, by one transaction, lets the tag name it. `platform` is what its config says that the
    /// image is for, `linux/amd64`.
    pub(super) async fn put(
        &self,
        name: &RepositoryName,
        tag: Option<&str>,
        Pushed { manifest, platform, wants }: Pushed,
    ) -> Result<(), Error> {
        let mut value = Vec::with_capacity(manifest.media_type.len() + 1 + manifest.content.len());
        value.extend_from_slice(manifest.media_type.as_bytes());
        value.push(b'\n');
        value.extend_from_slice(&manifest.content);
        let mut ops = vec![Op::Put(manifest_key(name, &manifest.digest), value.into())];
        if let Some(platform) = platform {
            ops.push(Op::Put(platform_key(name, &manifest.digest), platform.into()));
        }
        if !wants.is_empty() {
            ops.push(Op::Put(requirements_key(name, &manifest.digest), wants.join("\n").into()));
        }
        if let Some(tag) = tag {
            ops.push(Op::Put(
                tag_key(name, tag),
                Bytes::copy_from_slice(manifest.digest.as_str().as_bytes()),
            ));
        }
        self.commit(Txn { compares: vec![], ops }).await.map(drop)
    }

    /// Removes a tag, or a manifest with all its tags. `false` when there is none.
    pub(super) async fn delete(&self, name: &RepositoryName, reference: &Reference) -> Result<bool, Error> {
        let digest = match reference {
            Reference::Digest(digest) => digest,
            Reference::Tag(tag) => {
                let key = tag_key(name, tag);
                let txn = Txn { compares: vec![Compare::Present(key.clone())], ops: vec![Op::Delete(key)] };
                return self.commit(txn).await;
            }
        };
        for _ in 0..DELETE_TRIES {
            let Some(txn) = deletion(&self.newest().await?, name, digest) else { return Ok(false) };
            if self.commit(txn).await? {
                return Ok(true);
            }
        }
        Err(Error::unavailable(format!("the tags of {digest} keep changing: try again")))
    }

    async fn newest(&self) -> Result<Snapshot, Error> {
        self.store.linearizable().await.map_err(|e| Error::internal("read the registry's catalog", &e))
    }

    async fn commit(&self, txn: Txn) -> Result<bool, Error> {
        let outcome =
            self.store.propose(txn).await.map_err(|e| Error::internal("write the registry's catalog", &e))?;
        Ok(outcome.failed.is_none())
    }

    /// The digests, without their prefix, that all manifests name.
    pub(super) async fn named_digests(&self) -> Result<HashSet<String>, ReadError> {
        let snapshot = self.store.linearizable().await?;
        let manifests = snapshot.range(&KeyRange::prefix(MANIFESTS));
        Ok(manifests.flat_map(|(_, entry)| digests(&entry.value)).collect())
    }

    /// The layers and configs of all manifests, each once.
    pub(super) async fn named_blobs(&self) -> Result<Vec<Digest>, ReadError> {
        let snapshot = self.store.linearizable().await?;
        let manifests = snapshot.range(&KeyRange::prefix(MANIFESTS)).filter_map(|(_, entry)| {
            serde_json::from_slice(entry.value.splitn(2, |byte| *byte == b'\n').nth(1)?).ok()
        });
        let mut blobs: Vec<Digest> =
            manifests.flat_map(|manifest| blobs_of(&manifest).unwrap_or_default()).collect();
        blobs.sort_by(|a, b| a.as_str().cmp(b.as_str()));
        blobs.dedup();
        Ok(blobs)
    }

    /// Tags of a repository in order; `None` when the repository is not known.
    pub(super) async fn tags(&self, name: &RepositoryName) -> Result<Option<Vec<String>>, Error> {
        let snapshot = self.newest().await?;
        let prefix = tag_prefix(name);
        let tags: Vec<String> = snapshot
            .range(&KeyRange::prefix(prefix.clone()))
            .map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned())
            .collect();
        let manifests = KeyRange::prefix(format!("{MANIFESTS}{}@", name.as_str()));
        let known = !tags.is_empty() || snapshot.range(&manifests).next().is_some();
        Ok(known.then_some(tags))
    }

    /// All repositories in order.
    pub(super) async fn repositories(&self) -> Result<Vec<String>, Error> {
        let snapshot = self.newest().await?;
        let mut names: Vec<String> = snapshot
            .range(&KeyRange::prefix(MANIFESTS))
            .filter_map(|(key, _)| {
                let text = String::from_utf8_lossy(&key[MANIFESTS.len()..]);
                text.split_once('@').map(|(name, _)| name.to_owned())
            })
            .collect();
        names.sort();
        names.dedup();
        Ok(names)
    }
}

/// What removes a manifest with the tags that name it, as long as they do; `None` when there is no such manifest.
fn deletion(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Option<Txn> {
    let manifest = manifest_key(name, digest);
    // A push that gives it another tag writes it anew.
    let mut compares = vec![Compare::Modified(manifest.clone(), snapshot.get(&manifest)?.modified)];
    let mut ops =
        [manifest, platform_key(name, digest), requirements_key(name, digest)].map(Op::Delete).to_vec();
    for (tag, entry) in snapshot.range(&KeyRange::prefix(tag_prefix(name))) {
        if entry.value == digest.as_str().as_bytes() {
            compares.push(Compare::Modified(tag.clone(), entry.modified));
            ops.push(Op::Delete(tag.clone()));
        }
    }
    Some(Txn { compares, ops })
}

/// The layers and the config that a manifest names.
pub(super) fn blobs_of(manifest: &serde_json::Value) -> Result<Vec<Digest>, Error> {
    let layers = manifest["layers"].as_array().map(Vec::as_slice).unwrap_or_default();
    let named = layers.iter().chain(manifest.get("config")).filter_map(|part| part["digest"].as_str());
    named.map(Digest::parse).collect()
}

/// The digest that a tag or digest names, as far as the snapshot knows.
pub(super) fn resolve(
    snapshot: &Snapshot,
    name: &RepositoryName,
    reference: &Reference,
) -> Result<Option<Digest>, Error> {
    match reference {
        Reference::Digest(digest) => Ok(Some(digest.clone())),
        Reference::Tag(tag) => {
            let entry = snapshot.get(&tag_key(name, tag));
            entry.map(|entry| Digest::parse(&String::from_utf8_lossy(&entry.value))).transpose()
        }
    }
}

/// The manifest with this digest.
pub(super) fn stored(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Option<Manifest> {
    let entry = snapshot.get(&manifest_key(name, digest))?;
    let split = entry.value.iter().position(|b| *b == b'\n').unwrap_or(0);
    let media_type = String::from_utf8_lossy(&entry.value[..split]).into_owned();
    Some(Manifest { digest: digest.clone(), media_type, content: entry.value.slice(split + 1..) })
}

/// What the container image with this digest is for, `linux/amd64`.
pub(super) fn platform(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Option<String> {
    let entry = snapshot.get(&platform_key(name, digest))?;
    Some(String::from_utf8_lossy(&entry.value).into_owned())
}

const MANIFESTS: &str = "/artifacts/manifests/";
const TAGS: &str = "/artifacts/tags/";
const PLATFORMS: &str = "/artifacts/platforms/";
const WANTS: &str = "/artifacts/wants/";

/// The imports of a component, as its config listed them.
pub(super) fn wants(snapshot: &Snapshot, name: &RepositoryName, digest: &Digest) -> Vec<String> {
    let entry = snapshot.get(&requirements_key(name, digest));
    let names = entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).unwrap_or_default();
    names.lines().map(str::to_owned).collect()
}

fn requirements_key(name: &RepositoryName, digest: &Digest) -> Bytes {
    format!("{WANTS}{}@{digest}", name.as_str()).into()
}

fn manifest_key(name: &RepositoryName, digest: &Digest) -> Bytes {
    format!("{MANIFESTS}{}@{digest}", name.as_str()).into()
}

fn platform_key(name: &RepositoryName, digest: &Digest) -> Bytes {
    format!("{PLATFORMS}{}@{digest}", name.as_str()).into()
}

fn tag_prefix(name: &RepositoryName) -> Bytes {
    format!("{TAGS}{}:", name.as_str()).into()
}

fn tag_key(name: &RepositoryName, tag: &str) -> Bytes {
    format!("{TAGS}{}:{tag}", name.as_str()).into()
}

/// All digests in a text, without their prefix.
pub(crate) fn digests(text: &[u8]) -> impl Iterator<Item = String> {
    let text = String::from_utf8_lossy(text).into_owned();
    let found: Vec<String> = text
        .match_indices("sha256:")
        .filter_map(|(at, _)| Digest::parse(text.get(at..at + 71)?).ok())
        .map(|digest| digest.hex().to_owned())
        .collect();
    found.into_iter()
}
