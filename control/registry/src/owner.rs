//! Which namespace owns a repository.
//!
//! A repository belongs to the namespace in its first path component if that namespace was labelled private when the
//! repository was created. All others are shared, so labelling a namespace takes no repository from its users.

use isopod_raft_store::Snapshot;
use isopod_spec::registry::kind_of;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::Value;

use crate::reference::RepositoryName;
use crate::{catalog, keys};

/// The label and value by which a namespace owns the repositories that are created below its name.
pub const PRIVATE_LABEL: (&str, &str) = ("isopod.dev/registry", "private");

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    Shared,
    Namespace {
        name: String,
        uid: String,
    },
    /// Its namespace was deleted. A new one of the same name is another owner.
    Deleted,
}

impl Owner {
    pub(crate) fn of(snapshot: &Snapshot, name: &RepositoryName) -> Owner {
        let Some((first, _)) = name.as_str().split_once('/') else { return Owner::Shared };
        if !catalog::exists(snapshot, name) {
            return Owner::of_new(snapshot, name);
        }
        let Some(recorded) = snapshot.get(&keys::owner(name)) else { return Owner::Shared };
        match metadata(snapshot, first)["uid"].as_str() {
            Some(uid) if uid.as_bytes() == &recorded.value[..] => {
                Owner::Namespace { name: first.to_owned(), uid: uid.to_owned() }
            }
            _ => Owner::Deleted,
        }
    }

    /// The owner that the repository would get if it were created now.
    pub(crate) fn of_new(snapshot: &Snapshot, name: &RepositoryName) -> Owner {
        name.as_str().split_once('/').map_or(Owner::Shared, |(first, _)| Owner::below(snapshot, first))
    }

    /// The owner of new repositories below `<namespace>/`.
    pub(crate) fn below(snapshot: &Snapshot, namespace: &str) -> Owner {
        let metadata = metadata(snapshot, namespace);
        match metadata["uid"].as_str() {
            Some(uid) if metadata["labels"][PRIVATE_LABEL.0] == PRIVATE_LABEL.1 => {
                Owner::Namespace { name: namespace.to_owned(), uid: uid.to_owned() }
            }
            _ => Owner::Shared,
        }
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        match self {
            Owner::Namespace { name, .. } => Some(name),
            Owner::Shared | Owner::Deleted => None,
        }
    }
}

/// The metadata of a namespace; null if there is none.
pub(crate) fn metadata(snapshot: &Snapshot, namespace: &str) -> Value {
    let entry = snapshot.get(&kind_of::<Namespace>().key("", namespace));
    let object: Option<Value> = entry.and_then(keys::decode);
    object.and_then(|mut object| object.get_mut("metadata").map(Value::take)).unwrap_or_default()
}
