//! Which Secrets nodes need for their public listeners: those that a served Ingress or Gateway may use for TLS.

use std::sync::LazyLock;

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_routes::{Id, Kind, Router};

/// The relevant kinds, with the prefixes of their store keys. HTTPRoutes name no Secret.
static KINDS: LazyLock<Vec<(Kind, String)>> = LazyLock::new(|| {
    let kinds = Kind::WATCHED.into_iter().filter(|kind| *kind != Kind::HttpRoute);
    kinds.map(|kind| (kind, kind.store_prefix())).collect()
});

#[derive(Default)]
pub(crate) struct TlsSecrets(Router);

impl TlsSecrets {
    pub(crate) fn of(snapshot: &Snapshot) -> TlsSecrets {
        let mut secrets = TlsSecrets::default();
        for (kind, prefix) in KINDS.iter() {
            for (key, entry) in snapshot.range(&KeyRange::prefix(prefix.clone())) {
                secrets.0.set_stored(&Id::from_store(*kind, &key[prefix.len()..]), Some(&entry.value[..]));
            }
        }
        secrets.0.compile();
        secrets
    }

    /// The object at a store key, if it is of a kind that matters.
    pub(crate) fn locate(key: &[u8]) -> Option<Id> {
        KINDS
            .iter()
            .find_map(|(kind, prefix)| Some(Id::from_store(*kind, key.strip_prefix(prefix.as_bytes())?)))
    }

    /// Applies changes: the stored value of each object, or `None` if it is gone.
    pub(crate) fn apply(&mut self, changes: &[(Id, Option<&[u8]>)]) {
        for (id, stored) in changes {
            self.0.set_stored(id, *stored);
        }
        self.0.compile();
    }

    pub(crate) fn contains(&self, namespace: &str, name: &str) -> bool {
        self.0.uses_secret(&Id::new(Kind::Secret, namespace, name))
    }
}

impl std::fmt::Debug for TlsSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsSecrets").finish_non_exhaustive()
    }
}
