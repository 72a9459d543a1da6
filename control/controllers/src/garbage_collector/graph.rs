//! The ownership graph of all stored objects, keyed by UID.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use isopod_reconcile::cache::ObjectKey;
use isopod_spec::registry::Kinds;
use isopod_spec::resource::{Kind, Origin};
use serde::Deserialize;

use super::OwnerState;

/// Finalizer of an owner that is deleted after its dependents.
pub(super) const FOREGROUND: &str = "foregroundDeletion";
/// Finalizer of an owner that orphans its dependents before it is deleted.
pub(super) const ORPHAN: &str = "orphan";

/// The fields of an object that garbage collection depends on.
#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) kind: Arc<Kind>,
    pub(crate) key: ObjectKey,
    pub(crate) owners: Vec<Owner>,
    pub(crate) is_terminating: bool,
    /// It has the finalizer `foregroundDeletion`.
    pub(crate) waits_for_dependents: bool,
    /// It has the finalizer `orphan`.
    pub(crate) orphans_dependents: bool,
}

/// A reference to an owner.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Owner {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    #[serde(default)]
    pub(crate) block_owner_deletion: Option<bool>,
}

/// The part of an object's metadata that the graph is made of.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    uid: String,
    owner_references: Vec<Owner>,
    finalizers: Vec<String>,
    deletion_timestamp: Option<String>,
}

/// An object that names another as its owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dependent<'a> {
    pub(crate) uid: &'a str,
    reference: &'a Owner,
}

impl Dependent<'_> {
    /// True when the owner's foreground deletion has to wait for it.
    pub(crate) fn blocks(&self) -> bool {
        self.reference.block_owner_deletion == Some(true)
    }
}

/// All objects, at one revision.
#[derive(Debug, Default)]
pub(crate) struct Graph {
    objects: HashMap<Arc<str>, Object>,
    /// By kind (an index from `roots`) and key.
    by_key: HashMap<(usize, ObjectKey), Arc<str>>,
    dependents: HashMap<Arc<str>, BTreeSet<Arc<str>>>,
    /// Owners whose deletion was observed and that still have dependents, and whether each was namespaced. Their kind
    /// may be gone too.
    gone: HashMap<Arc<str>, bool>,
    /// The key prefix of each kind. It identifies the kind, because a custom `Kind` is recompiled whenever its CRD
    /// changes.
    roots: HashMap<String, usize>,
    /// The served kinds; `None` stands for the built-in ones.
    kinds: Option<Arc<Kinds>>,
}

impl Graph {
    /// Records an object's new state (`metadata` as JSON) or its deletion. Returns the UIDs whose verdict may have
    /// changed.
    pub(crate) fn observe(
        &mut self,
        kind: &Arc<Kind>,
        key: &ObjectKey,
        metadata: Option<&[u8]>,
    ) -> BTreeSet<Arc<str>> {
        let parsed = match metadata.map(serde_json::from_slice::<Metadata>).transpose() {
            Ok(parsed) => parsed,
            // Draw no conclusion from unreadable metadata, least of all that the object is gone.
            Err(error) => {
                tracing::error!(%key, %error, "stored metadata is damaged");
                return BTreeSet::new();
            }
        };
        let slot = (self.root(kind), key.clone());
        let mut touched = BTreeSet::new();
        let new_uid = parsed.as_ref().map(|metadata| Arc::<str>::from(metadata.uid.as_str()));
        if let Some(old_uid) = self.by_key.get(&slot).cloned().filter(|old| Some(old) != new_uid.as_ref()) {
            self.remove(&old_uid, &mut touched);
            self.by_key.remove(&slot);
        }
        if let (Some(metadata), Some(uid)) = (parsed, new_uid) {
            self.by_key.insert(slot, uid.clone());
            self.insert(uid, kind, key, metadata, &mut touched);
        }
        touched
    }

    /// Updates the set of served kinds.
    pub(crate) fn serve(&mut self, kinds: &Arc<Kinds>) {
        self.kinds = Some(Arc::clone(kinds));
    }

    fn root(&mut self, kind: &Kind) -> usize {
        if let Some(known) = self.roots.get(kind.root()) {
            return *known;
        }
        let next = self.roots.len();
        self.roots.insert(kind.root().to_owned(), next);
        next
    }

    fn insert(
        &mut self,
        uid: Arc<str>,
        kind: &Arc<Kind>,
        key: &ObjectKey,
        mut metadata: Metadata,
        touched: &mut BTreeSet<Arc<str>>,
    ) {
        metadata.owner_references.shrink_to_fit();
        let has = |finalizer: &str| metadata.finalizers.iter().any(|known| known == finalizer);
        let object = Object {
            kind: kind.clone(),
            key: key.clone(),
            is_terminating: metadata.deletion_timestamp.is_some(),
            waits_for_dependents: has(FOREGROUND),
            orphans_dependents: has(ORPHAN),
            owners: metadata.owner_references,
        };
        let old = self.objects.get(&uid);
        let is_news = old.is_none_or(|old| {
            old.owners != object.owners
                || old.is_terminating != object.is_terminating
                || old.waits_for_dependents != object.waits_for_dependents
                || old.orphans_dependents != object.orphans_dependents
        });
        if !is_news {
            return;
        }
        let mut old_owners = old.map(|old| old.owners.clone()).unwrap_or_default();
        // Unlink only the removed owners, to preserve the record that a remaining one is gone.
        old_owners.retain(|old| object.owners.iter().all(|owner| owner.uid != old.uid));
        self.unlink(&uid, &old_owners, touched);
        for owner in &object.owners {
            let owner_uid: Arc<str> = Arc::from(owner.uid.as_str());
            self.dependents.entry(owner_uid.clone()).or_default().insert(uid.clone());
            touched.insert(owner_uid);
        }
        if object.is_terminating {
            touched.extend(self.dependents.get(&uid).into_iter().flatten().cloned());
        }
        touched.insert(uid.clone());
        self.objects.insert(uid, object);
    }

    fn remove(&mut self, uid: &Arc<str>, touched: &mut BTreeSet<Arc<str>>) {
        let Some(object) = self.objects.remove(uid) else { return };
        self.unlink(uid, &object.owners, touched);
        if self.dependents.contains_key(uid) {
            self.gone.insert(uid.clone(), object.kind.namespaced());
        }
        touched.extend(self.dependents.get(uid).into_iter().flatten().cloned());
    }

    fn unlink(&mut self, uid: &Arc<str>, owners: &[Owner], touched: &mut BTreeSet<Arc<str>>) {
        for owner in owners {
            let Some(dependents) = self.dependents.get_mut(owner.uid.as_str()) else { continue };
            dependents.remove(uid);
            if dependents.is_empty() {
                self.dependents.remove(owner.uid.as_str());
                self.gone.remove(owner.uid.as_str());
            }
            touched.insert(Arc::from(owner.uid.as_str()));
        }
    }

    /// The object with this uid.
    pub(crate) fn get(&self, uid: &str) -> Option<&Object> {
        self.objects.get(uid)
    }

    /// All uids.
    pub(crate) fn uids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.objects.keys()
    }

    /// The objects that name this one as an owner.
    pub(crate) fn dependents<'a>(&'a self, uid: &str) -> impl Iterator<Item = Dependent<'a>> {
        let owner = uid.to_owned();
        self.dependents.get(uid).into_iter().flatten().filter_map(move |dependent| {
            let object = self.objects.get(dependent)?;
            let reference = object.owners.iter().find(|reference| reference.uid == owner)?;
            Some(Dependent { uid: dependent, reference })
        })
    }

    /// Whether an object is a direct or indirect dependent of another.
    pub(crate) fn is_below(&self, uid: &str, other: &str) -> bool {
        let (mut met, mut next) = (HashSet::from([other]), vec![other]);
        while let Some(owner) = next.pop() {
            for dependent in self.dependents.get(owner).into_iter().flatten() {
                if **dependent == *uid {
                    return true;
                }
                if met.insert(dependent) {
                    next.push(dependent);
                }
            }
        }
        false
    }

    /// The state of one owner of `dependent`.
    pub(crate) fn owner_state(&self, dependent: &Object, owner: &Owner) -> OwnerState {
        let kinds = self.kinds.as_deref().unwrap_or(isopod_spec::registry::builtin());
        self.state_among(kinds, dependent, owner)
    }

    fn state_among(&self, kinds: &Kinds, dependent: &Object, owner: &Owner) -> OwnerState {
        let served =
            kinds.by_group_kind(group_of(&owner.api_version), &owner.kind).map(|kind| kind.namespaced());
        let Some(is_namespaced) = served.or_else(|| self.gone.get(owner.uid.as_str()).copied()) else {
            return OwnerState::Unknown;
        };
        if is_namespaced && !dependent.kind.namespaced() {
            // A mistake that Kubernetes leaves alone too: the owner could be in any namespace.
            return OwnerState::Unknown;
        }
        match self.objects.get(owner.uid.as_str()) {
            Some(found) if found.kind.namespaced() && found.key.namespace() != dependent.key.namespace() => {
                OwnerState::Absent
            }
            Some(found) if found.is_terminating && found.waits_for_dependents => {
                OwnerState::WaitsForDependents
            }
            Some(_) => OwnerState::Present,
            None if self.gone.contains_key(owner.uid.as_str()) => OwnerState::Absent,
            // A missing owner counts as absent only if its version is served and its kind is tracked.
            None => match kinds.by_kind(&owner.api_version, &owner.kind) {
                Some(kind) if kind.origin == Origin::Stored && kind.is_collected => OwnerState::Absent,
                _ => OwnerState::Unknown,
            },
        }
    }

    /// The first owner that is in a different namespace from its dependent, which is invalid.
    pub(crate) fn misplaced_owner<'a>(&self, dependent: &'a Object) -> Option<&'a Owner> {
        dependent.owners.iter().find(|owner| {
            let found = self.objects.get(owner.uid.as_str());
            found.is_some_and(|found| {
                found.kind.namespaced() && found.key.namespace() != dependent.key.namespace()
            })
        })
    }
}

fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}
