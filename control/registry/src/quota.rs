//! Limits what the repositories of one namespace may hold, so that it cannot take the space of the others.

use std::collections::HashMap;

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::quantity::Amount;

use crate::catalog;
use crate::error::Error;
use crate::keys::{self, MANIFESTS, PLATFORMS, TAGS, UPLOADS, Upload, WANTS};
use crate::manifest::Descriptor;
use crate::owner::{self, Owner};
use crate::reference::RepositoryName;

/// The annotation of a namespace that limits the total size of its blobs.
const LIMIT_ANNOTATION: &str = "isopod.dev/registry-limit";
const DEFAULT_LIMIT: &str = "10Gi";
/// Maximum bytes of a namespace's manifests, tags and uploads in the replicated store.
const CATALOG_BYTES_MAX: usize = 32 << 20;

/// Refuses to add the blobs, and `catalog_bytes` in the store, to a repository whose namespace would exceed a limit.
pub(crate) fn check(
    snapshot: &Snapshot,
    name: &RepositoryName,
    blobs: &[Descriptor],
    catalog_bytes: usize,
) -> Result<(), Error> {
    let owner = Owner::of(snapshot, name);
    let Some(namespace) = owner.namespace() else { return Ok(()) };
    let range = |table: &str| KeyRange::prefix(format!("{table}{namespace}/"));
    let exceeded = |what: String| {
        Error::denied(&format!(
            "namespace \"{namespace}\" would exceed {what}: free space with `isopod image prune` or `isopod image delete`"
        ))
    };
    let ranges = [MANIFESTS, TAGS, PLATFORMS, WANTS, UPLOADS].map(range);
    let stored: usize = ranges
        .iter()
        .flat_map(|range| snapshot.range(range))
        .map(|(key, entry)| key.len() + entry.value.len())
        .sum();
    if stored + catalog_bytes > CATALOG_BYTES_MAX {
        return Err(exceeded(format!("{CATALOG_BYTES_MAX} bytes of manifests and tags")));
    }
    let metadata = owner::metadata(snapshot, namespace);
    let text = metadata["annotations"][LIMIT_ANNOTATION].as_str().unwrap_or(DEFAULT_LIMIT);
    let limit = Amount::parse(text).ok().and_then(|amount| u64::try_from(amount.value()).ok());
    let limit = limit.ok_or_else(|| {
        Error::denied(&format!(
            "the annotation {LIMIT_ANNOTATION} of namespace \"{namespace}\" is not a size such as 10Gi"
        ))
    })?;
    let mut sizes = HashMap::new();
    for (_, manifest) in catalog::manifests_in(snapshot, &range(MANIFESTS)) {
        sizes.extend(manifest.parts().blobs.into_iter().map(|blob| (blob.digest, blob.size)));
    }
    sizes.extend(snapshot.range(&range(UPLOADS)).filter_map(|(key, entry)| {
        Some((keys::parse(UPLOADS, key)?.1, keys::decode::<Upload>(entry)?.size))
    }));
    let before = sizes.len();
    sizes.extend(blobs.iter().map(|blob| (blob.digest.clone(), blob.size)));
    if sizes.len() > before && sizes.into_values().fold(0, u64::saturating_add) > limit {
        return Err(exceeded(format!("its registry limit of {text} ({LIMIT_ANNOTATION})")));
    }
    Ok(())
}
