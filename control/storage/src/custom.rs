//! The kinds that a member serves: the built-in ones and those of stored CustomResourceDefinitions.
//!
//! [`ServedKinds`] follows the store, so a normal request only loads a pointer. Discovery and requests for an unknown
//! kind first bring it up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use isopod_raft_store::{Entry, KeyRange, Revision, Snapshot, Store, WatchEnd};
use isopod_spec::apiextensions;
use isopod_spec::registry::{self, Kinds};
use isopod_spec::resource::Kind;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use crate::stored::try_decode;

/// The key prefix of CRDs.
pub fn prefix() -> Vec<u8> {
    registry::kind_of::<CustomResourceDefinition>().prefix(None)
}

/// The definitions of one state, each with its kinds.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    compiled: BTreeMap<Bytes, Compiled>,
}

#[derive(Clone, Debug)]
struct Compiled {
    modified: Revision,
    kinds: Arc<[Arc<Kind>]>,
}

impl Definitions {
    /// Updates a definition, or removes it if `entry` is `None`. Reuses the compiled form in `known` if possible.
    pub fn set(&mut self, key: &Bytes, entry: Option<&Entry>, known: &Definitions) {
        let Some(entry) = entry else {
            self.compiled.remove(key);
            return;
        };
        let same = |compiled: &&Compiled| compiled.modified == entry.modified;
        let compiled = known.compiled.get(key).filter(same).cloned().unwrap_or_else(|| compile(key, entry));
        self.compiled.insert(key.clone(), compiled);
    }

    /// The definitions of a state; unchanged ones are reused from `known`.
    pub fn of(snapshot: &Snapshot, known: &Definitions) -> Definitions {
        let mut definitions = Definitions::default();
        for (key, entry) in snapshot.range(&KeyRange::prefix(prefix())) {
            definitions.set(key, Some(entry), known);
        }
        definitions
    }

    /// All kinds that are served with these definitions.
    pub fn kinds(&self) -> Kinds {
        let mut custom: Vec<Arc<Kind>> =
            self.compiled.values().flat_map(|compiled| compiled.kinds.iter().cloned()).collect();
        custom.sort_by_cached_key(|kind| {
            (kind.group.clone(), apiextensions::preference(&kind.version), kind.plural.clone())
        });
        registry::builtin().with_custom(custom)
    }

    fn is_same(&self, other: &Definitions) -> bool {
        let revisions = |own: &Definitions| -> Vec<(Bytes, Revision)> {
            own.compiled.iter().map(|(key, compiled)| (key.clone(), compiled.modified)).collect()
        };
        revisions(self) == revisions(other)
    }
}

fn compile(key: &Bytes, entry: &Entry) -> Compiled {
    let kinds = match try_decode::<CustomResourceDefinition>(entry) {
        Ok(definition) => apiextensions::kinds(&definition).into_iter().map(Arc::new).collect(),
        Err(error) => {
            tracing::error!(key = %key.escape_ascii(), %error, "stored CustomResourceDefinition is damaged; its kind is not served");
            Arc::from([])
        }
    };
    Compiled { modified: entry.modified, kinds }
}

/// The kinds of the newest state seen so far.
pub(crate) struct ServedKinds {
    current: ArcSwap<Kinds>,
    known: Mutex<CompiledState>,
}

#[derive(Default)]
struct CompiledState {
    revision: Revision,
    definitions: Definitions,
}

impl ServedKinds {
    /// Starts with the built-in kinds.
    pub(crate) fn new() -> ServedKinds {
        ServedKinds { current: ArcSwap::from_pointee(registry::builtin().clone()), known: Mutex::default() }
    }

    /// The kinds as they were last seen.
    pub(crate) fn current(&self) -> Arc<Kinds> {
        self.current.load_full()
    }

    /// The kinds of this state, or of a newer one.
    pub(crate) fn at(&self, snapshot: &Snapshot) -> Arc<Kinds> {
        // Poisoning is harmless: the state is consistent between any two assignments.
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if snapshot.revision() > known.revision {
            let definitions = Definitions::of(snapshot, &known.definitions);
            known.revision = snapshot.revision();
            if !definitions.is_same(&known.definitions) {
                self.current.store(Arc::new(definitions.kinds()));
                known.definitions = definitions;
            }
        }
        self.current.load_full()
    }

    /// Like `at`, for a caller that needs only one definition: the others are not checked while that one is unchanged.
    pub(crate) fn with_definition_at(&self, name: &str, snapshot: &Snapshot) -> Arc<Kinds> {
        let key = registry::kind_of::<CustomResourceDefinition>().key("", name);
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let compiled = known.definitions.compiled.get(key.as_slice()).map(|compiled| compiled.modified);
        drop(known);
        match compiled == snapshot.get(&key).map(|entry| entry.modified) {
            true => self.current(),
            false => self.at(snapshot),
        }
    }

    /// The definitions as they were last seen.
    pub(crate) fn definitions(&self) -> Definitions {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).definitions.clone()
    }

    /// Follows the store until it is closed.
    pub(crate) async fn follow(&self, store: &Store) {
        loop {
            let snapshot = store.snapshot();
            self.at(&snapshot);
            let end = match store.watch(KeyRange::prefix(prefix()), snapshot.revision()) {
                Ok(mut watch) => loop {
                    match watch.next().await {
                        Ok(_) => drop(self.at(&store.snapshot())),
                        Err(end) => break end,
                    }
                },
                Err(end) => end,
            };
            if matches!(end, WatchEnd::Closed) {
                return;
            }
            tracing::warn!(%end, "custom resource watcher fell behind the store; reloading definitions");
        }
    }
}
