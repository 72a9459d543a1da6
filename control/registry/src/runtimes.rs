//! Looks up an image's runtime and imports in the catalog, without reading blobs.

use isopod_raft_store::{Snapshot, Store};
use isopod_spec::artifact::{CLUSTER_REGISTRY, is_wasm_layer, wasm_rank};
use isopod_spec::component::MissingImport;
use serde_json::Value;

use crate::catalog;
use crate::reference::{Digest, Reference, RepositoryName};

/// Distinguishes container images from WebAssembly by image name. Cheap to clone.
#[derive(Clone)]
pub struct Runtimes {
    store: Store,
}

impl Runtimes {
    /// Uses the registry catalog in `store`.
    pub fn new(store: Store) -> Runtimes {
        Runtimes { store }
    }

    /// True for an image of this registry that only Docker can run. Unknown images return false and are left to the
    /// node.
    pub fn needs_docker(&self, image: &str) -> bool {
        let Some((name, reference)) = parse(image) else { return false };
        let snapshot = self.store.snapshot();
        needs_docker(&snapshot, &name, &reference, true).unwrap_or(false)
    }
}

/// True for an image of this registry that is known to be WebAssembly.
pub fn is_component(snapshot: &Snapshot, image: &str) -> bool {
    let needs_docker =
        parse(image).and_then(|(name, reference)| needs_docker(snapshot, &name, &reference, true));
    needs_docker == Some(false)
}

/// The imports of the component `image` that nodes do not offer. Empty for unknown images and those of other
/// registries.
pub fn unmet_imports(snapshot: &Snapshot, image: &str) -> Vec<MissingImport> {
    imports(snapshot, image).iter().filter_map(|import| MissingImport::of(import)).collect()
}

/// All imports of the component, as far as this registry knows.
pub fn imports(snapshot: &Snapshot, image: &str) -> Vec<String> {
    let Some((name, reference)) = parse(image) else { return Vec::new() };
    let Ok(Some(digest)) = catalog::resolve(snapshot, &name, &reference) else { return Vec::new() };
    catalog::wants(snapshot, &name, &digest)
}

/// The name in this registry; `None` for images elsewhere.
pub(crate) fn parse(image: &str) -> Option<(RepositoryName, Reference)> {
    let rest = image.strip_prefix(CLUSTER_REGISTRY)?.strip_prefix('/')?;
    let (rest, digest) = match rest.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (rest, None),
    };
    let (name, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
    let reference = Reference::parse(digest.unwrap_or(tag)).ok()?;
    Some((RepositoryName::parse(name).ok()?, reference))
}

fn needs_docker(
    snapshot: &Snapshot,
    name: &RepositoryName,
    reference: &Reference,
    may_be_index: bool,
) -> Option<bool> {
    let digest = catalog::resolve(snapshot, name, reference).ok()??;
    let manifest = catalog::stored(snapshot, name, &digest)?;
    let manifest: Value = serde_json::from_slice(&manifest.content).ok()?;
    if let Some(entries) = manifest["manifests"].as_array() {
        let platforms: Vec<_> = entries.iter().filter(|entry| entry["platform"].is_object()).collect();
        if let ([only], true, true) = (entries.as_slice(), platforms.is_empty(), may_be_index) {
            let only = Digest::parse(only["digest"].as_str()?).ok()?;
            return needs_docker(snapshot, name, &Reference::Digest(only), false);
        }
        let is_wasm = |entry: &&Value| {
            let part = |name: &str| entry["platform"][name].as_str().unwrap_or_default();
            wasm_rank(part("os"), part("architecture")).is_some()
        };
        return Some(!platforms.is_empty() && !platforms.iter().any(is_wasm));
    }
    let mut layers = manifest["layers"].as_array()?.iter();
    if layers.any(|layer| layer["mediaType"].as_str().is_some_and(is_wasm_layer)) {
        return Some(false);
    }
    let platform = catalog::platform(snapshot, name, &digest)?;
    let (os, architecture) = platform.split_once('/')?;
    Some(wasm_rank(os, architecture).is_none())
}
