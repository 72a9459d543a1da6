//! Stores a pushed manifest, once everything it references is in its repository and on a majority of the members.

use bytes::Bytes;
use http::Response;
use isopod_raft_store::{Compare, Op, Snapshot, Txn};
use isopod_spec::component::is_offered;
use serde_json::Value;

use crate::blobs::Blobs;
use crate::error::Error;
use crate::keys::{self, MANIFESTS, PLATFORMS, PUSHES, Push, Release, UPLOADS, WANTS};
use crate::manifest::{self, Descriptor, Parts};
use crate::owner::Owner;
use crate::reference::{Digest, Reference, RepositoryName};
use crate::{Body, MANIFEST_BYTES_MAX, Registry, catalog, quota, replication, response};

/// The config of a WebAssembly artifact.
const WASM_CONFIG: &str = "application/vnd.wasm.config.v0+json";
/// A larger config is not read.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of imports stored per artifact, separately for supported and unsupported ones. It exceeds the number
/// that nodes offer.
const IMPORTS_MAX: usize = 128;

/// A request to store a manifest.
pub(crate) struct Pushed<'a> {
    pub(crate) name: &'a RepositoryName,
    pub(crate) reference: &'a Reference,
    pub(crate) content_type: Option<&'a str>,
    pub(crate) content: Bytes,
    /// The caller may reference the blobs of any repository.
    pub(crate) is_unrestricted: bool,
}

impl Registry {
    pub(crate) async fn put_manifest(&self, pushed: Pushed<'_>) -> Result<Response<Body>, Error> {
        let (name, digest) = (pushed.name, Digest::of(&pushed.content));
        if let Reference::Digest(expected) = pushed.reference
            && *expected != digest
        {
            return Err(Error::digest_invalid(format!("the manifest has digest {digest}, not {expected}")));
        }
        let manifest: Value = serde_json::from_slice(&pushed.content)
            .map_err(|e| Error::manifest_invalid(format!("not a JSON manifest: {e}")))?;
        let (media_type, parts) = (manifest::validate(&manifest, pushed.content_type)?, Parts::of(&manifest));
        for _ in 0..catalog::TRIES {
            let snapshot = self.catalog.newest().await?;
            check_references(&snapshot, &pushed, &parts)?;
            quota::check(&snapshot, name, &parts.blobs, pushed.content.len())?;
            let released = parts.blobs.iter().filter(|blob| catalog::is_released(&snapshot, &blob.digest));
            let withdrawals: Vec<Op> = released.map(|blob| withdrawal(&blob.digest)).collect();
            if !withdrawals.is_empty() {
                self.catalog.commit(Txn::of(withdrawals)).await?;
                continue;
            }
            self.replicate(name, &parts.blobs).await?;
            let mut txn = transaction(&snapshot, &pushed, (&digest, media_type), &parts);
            if let Some(platform) = platform(&self.blobs, &manifest).await {
                txn.ops.push(Op::Put(keys::of(PLATFORMS, name, &digest), platform.into()));
            }
            let wants = imports(self, &manifest).await;
            if !wants.is_empty() {
                txn.ops.push(Op::Put(keys::of(WANTS, name, &digest), wants.join("\n").into()));
            }
            if self.catalog.commit(txn).await? {
                let mut response = response::created(name, "manifests", &digest);
                if let Some(subject) = &parts.subject {
                    response.headers_mut().insert("oci-subject", response::text(subject.as_str()));
                }
                return Ok(response);
            }
        }
        Err(Error::unavailable("the content of the manifest keeps being deleted: try again"))
    }

    /// Checks that the blobs exist with the stated sizes, and copies them to a majority of the members.
    async fn replicate(&self, name: &RepositoryName, blobs: &[Descriptor]) -> Result<(), Error> {
        for blob in blobs {
            if !replication::ensure(&self.others, &self.blobs, name, &blob.digest).await {
                return Err(Error::manifest_blob_unknown(blob.digest.as_str()));
            }
            check_size(blob, self.blobs.length(&blob.digest).await)?;
        }
        let digests: Vec<Digest> = blobs.iter().map(|blob| blob.digest.clone()).collect();
        replication::spread(&self.others, &self.blobs, name, &digests).await
    }
}

/// Withdraws the release of a blob that is needed again.
pub(crate) fn withdrawal(digest: &Digest) -> Op {
    keys::put(keys::released(digest), &Release { at: keys::now(), pending: false })
}

fn check_references(snapshot: &Snapshot, pushed: &Pushed<'_>, parts: &Parts) -> Result<(), Error> {
    for child in &parts.children {
        let stored = catalog::stored(snapshot, pushed.name, &child.digest);
        check_size(child, stored.map(|stored| stored.content.len() as u64))?;
    }
    let mut foreign = parts.blobs.iter().filter(|_| !pushed.is_unrestricted);
    match foreign.find(|blob| !catalog::has_blob(snapshot, pushed.name, &blob.digest)) {
        Some(blob) => Err(Error::manifest_blob_unknown(blob.digest.as_str())),
        None => Ok(()),
    }
}

fn check_size(Descriptor { digest, size }: &Descriptor, actual: Option<u64>) -> Result<(), Error> {
    match actual {
        None => Err(Error::manifest_blob_unknown(digest.as_str())),
        Some(actual) if actual == *size => Ok(()),
        Some(actual) => Err(Error::manifest_invalid(format!("{digest} has {actual} bytes, not {size}"))),
    }
}

/// Stores the manifest, its tag and its owner, unless its blobs were released or its entries deleted since the snapshot.
fn transaction(
    snapshot: &Snapshot,
    pushed: &Pushed<'_>,
    (digest, media_type): (&Digest, &str),
    parts: &Parts,
) -> Txn {
    let name = pushed.name;
    let value = [media_type.as_bytes(), b"\n", &pushed.content[..]].concat();
    let mut txn = Txn::of(vec![Op::Put(keys::of(MANIFESTS, name, digest), value.into())]);
    txn.compares.extend(
        parts.children.iter().map(|child| Compare::Present(keys::of(MANIFESTS, name, &child.digest))),
    );
    for digest in parts.blobs.iter().map(|blob| &blob.digest).collect::<std::collections::HashSet<_>>() {
        let key = keys::released(digest);
        txn.compares.push(match snapshot.get(&key) {
            Some(entry) => Compare::Modified(key, entry.modified),
            None => Compare::Absent(key),
        });
        txn.ops.push(Op::Delete(keys::of(UPLOADS, name, digest)));
    }
    let mut push = Push { at: keys::now(), ..Push::default() };
    if let Some(before) = catalog::stored(snapshot, name, digest) {
        push.legacy = catalog::last_push(snapshot, name, &before).is_none_or(|push| push.legacy);
    }
    if let Reference::Tag(tag) = pushed.reference {
        push.tagged = true;
        txn.ops.push(Op::Put(keys::tag(name, tag), digest.to_string().into()));
    }
    txn.ops.push(keys::put(keys::of(PUSHES, name, digest), &push));
    match Owner::of(snapshot, name) {
        Owner::Namespace { uid, .. } => txn.ops.push(Op::Put(keys::owner(name), uid.into())),
        Owner::Shared => txn.ops.push(Op::Delete(keys::owner(name))),
        Owner::Deleted => {}
    }
    txn
}

/// A container image's platform, from its locally stored config. `None` if no config states it.
async fn platform(blobs: &Blobs, manifest: &Value) -> Option<String> {
    let digest = Digest::parse(manifest["config"]["digest"].as_str()?).ok()?;
    if blobs.length(&digest).await? > MANIFEST_BYTES_MAX as u64 {
        return None;
    }
    let config = tokio::fs::read(blobs.path(&digest)).await.ok()?;
    let config: Value = serde_json::from_slice(&config).ok()?;
    let (os, architecture) = (config["os"].as_str()?, config["architecture"].as_str()?);
    Some(format!("{os}/{architecture}"))
}

/// The imports of a manifest's component, according to its config (the CNCF's "Wasm OCI Artifact layout"). If the
/// config lists none, the check is left to the nodes.
async fn imports(registry: &Registry, named: &Value) -> Vec<String> {
    let config = &named["config"];
    let has_wasm_layer = || {
        let mut layers = named["layers"].as_array().into_iter().flatten();
        layers.any(|layer| layer["mediaType"].as_str().is_some_and(isopod_spec::artifact::is_wasm_layer))
    };
    if (config["mediaType"] != WASM_CONFIG && !has_wasm_layer())
        || config["size"].as_u64().is_none_or(|size| size > CONFIG_BYTES_MAX)
    {
        return Vec::new();
    }
    let Some(Ok(digest)) = config["digest"].as_str().map(Digest::parse) else { return Vec::new() };
    let length = registry.blobs.length(&digest).await;
    if length.is_none_or(|length| length > CONFIG_BYTES_MAX) {
        return Vec::new();
    }
    let config = tokio::fs::read(registry.blobs.path(&digest)).await.unwrap_or_default();
    let config = serde_json::from_slice::<Value>(&config).unwrap_or_default();
    let imports = config["component"]["imports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let names = imports.iter().filter_map(|import| import.as_str()).filter(|import| !import.contains('\n'));
    // Each kind has its own limit, so that neither crowds the other out.
    let (offered, beyond): (Vec<_>, Vec<_>) = names.partition(|import| is_offered(import));
    let kept = [beyond, offered].into_iter().flat_map(|names| names.into_iter().take(IMPORTS_MAX));
    kept.map(str::to_owned).collect()
}
