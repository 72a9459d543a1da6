//! Decides which manifests of a repository are unused: a pure function of the store's state.
//!
//! A manifest is used if it has a tag, an object references it, a used index lists it, or its subject is used.

use std::collections::{HashMap, HashSet};

use isopod_raft_store::Snapshot;

use crate::catalog::{self, Manifest};
use crate::keys::Push;
use crate::owner::Owner;
use crate::reference::{Digest, RepositoryName};
use crate::usage::Usage;

/// The kind of cleanup, which determines which unused manifests are retained.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// The collector retains manifests stored by an earlier release, and a push by digest until a newer push supersedes
    /// it.
    Collect,
    /// A prune retains pushes by digest after this time, since their index or workload may be about to follow.
    Prune { recent_after: i64 },
}

/// The unused manifests, each index before its entries: deleting them in this order leaves no index incomplete.
pub(crate) fn find(snapshot: &Snapshot, usage: &Usage, name: &RepositoryName, mode: Mode) -> Vec<Manifest> {
    let (manifests, tags) = (catalog::manifests(snapshot, name), catalog::tags_by_digest(snapshot, name));
    let is_orphaned = Owner::of(snapshot, name) == Owner::Deleted;
    let newest = manifests.iter().map(|manifest| manifest.revision).max();
    let is_root = |manifest: &&Manifest| {
        let tags = tags.get(manifest.digest.as_str()).map(Vec::as_slice).unwrap_or_default();
        let is_kept = match (mode, catalog::last_push(snapshot, name, manifest)) {
            (Mode::Collect, None | Some(Push { legacy: true, .. })) => true,
            _ if is_orphaned => false,
            _ if !tags.is_empty() => true,
            (Mode::Collect, Some(push)) => !push.tagged && Some(manifest.revision) == newest,
            (Mode::Prune { recent_after }, push) => {
                push.is_some_and(|push| !push.tagged && push.at > recent_after)
            }
        };
        is_kept || usage.names(name, &manifest.digest, tags)
    };
    let mut pending: Vec<Digest> = manifests.iter().filter(is_root).map(|root| root.digest.clone()).collect();
    if pending.len() == manifests.len() {
        return Vec::new();
    }
    let (mut keeps, mut indexes) = (HashMap::<Digest, Vec<Digest>>::new(), HashSet::new());
    for manifest in &manifests {
        let (parts, digest) = (manifest.parts(), &manifest.digest);
        indexes.extend((!parts.children.is_empty()).then(|| digest.clone()));
        keeps.entry(digest.clone()).or_default().extend(parts.children.into_iter().map(|child| child.digest));
        if let Some(subject) = parts.subject {
            keeps.entry(subject).or_default().push(digest.clone());
        }
    }
    let mut used = HashSet::new();
    while let Some(digest) = pending.pop() {
        pending.extend(keeps.remove(&digest).unwrap_or_default());
        used.insert(digest);
    }
    let mut unused: Vec<_> =
        manifests.into_iter().filter(|manifest| !used.contains(&manifest.digest)).collect();
    // An index is pushed after the indexes that it lists.
    unused.sort_by_key(|manifest| std::cmp::Reverse((indexes.contains(&manifest.digest), manifest.revision)));
    unused
}
