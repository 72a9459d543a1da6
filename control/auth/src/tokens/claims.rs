//! A token's claims and their validation.

use std::collections::BTreeMap;

use isopod_raft_store::Snapshot;
use isopod_spec::registry;
use isopod_spec::resource::Resource;
use isopod_storage::stored::MetadataView;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Secret, ServiceAccount};
use serde::{Deserialize, Serialize};

use super::Refused;
use crate::identity::Identity;

/// Tolerated clock skew.
const LEEWAY_SECONDS: i64 = 10;
/// How long a token stays valid after its bound object's deletion time, so that a terminating pod can finish its
/// requests.
const AFTER_DELETION_SECONDS: i64 = 60;

/// A token's claims, as in upstream's `pkg/serviceaccount/claims.go`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The audiences.
    pub aud: Vec<String>,
    /// The expiry, in Unix seconds like all times here; `None` means valid as long as the bound objects exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exp: Option<i64>,
    /// When it was issued.
    pub iat: i64,
    /// The issuer.
    pub iss: String,
    /// The token's unique ID.
    pub jti: String,
    /// The objects that it is bound to.
    #[serde(rename = "kubernetes.io")]
    pub bound: Bound,
    /// The start of its validity.
    pub nbf: i64,
    /// The user.
    pub sub: String,
}

/// The objects that a token is bound to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    /// The ServiceAccount's namespace.
    pub namespace: String,
    /// The node that the token is bound to, or that runs its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Reference>,
    /// The pod that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Reference>,
    /// The Secret that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Reference>,
    /// The ServiceAccount.
    pub serviceaccount: Reference,
    /// When the token should have been replaced, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

/// A reference to one object, distinguished by UID from others of the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The object's name.
    pub name: String,
    /// The object's UID.
    pub uid: String,
}

impl Claims {
    /// Checks the token's validity period, and that its bound objects still exist.
    pub fn hold(&self, state: &Snapshot, now: Timestamp) -> Result<(), Refused> {
        let seconds = now.as_second();
        if self.exp.is_some_and(|exp| seconds >= exp) {
            return Err(Refused::Expired);
        }
        if seconds + LEEWAY_SECONDS < self.nbf {
            return Err(Refused::Early);
        }
        let Bound { namespace, node, pod, secret, serviceaccount, .. } = &self.bound;
        lives::<ServiceAccount>(state, namespace, serviceaccount, now)?;
        pod.iter().try_for_each(|pod| lives::<Pod>(state, namespace, pod, now))?;
        secret.iter().try_for_each(|secret| lives::<Secret>(state, namespace, secret, now))?;
        // In a pod's token the node is informational; a token bound only to a node expires with that node.
        let alone = node.iter().filter(|_| pod.is_none());
        alone.into_iter().try_for_each(|node| lives::<Node>(state, "", node, now))
    }

    /// The user, groups and extra attributes of the token.
    pub fn identity(&self) -> Identity {
        let Bound { namespace, node, pod, serviceaccount, .. } = &self.bound;
        let mut extra = BTreeMap::new();
        let mut tell = |key: &str, value: &str| {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        };
        tell("credential-id", &format!("JTI={}", self.jti));
        for (kind, reference) in [("node", node), ("pod", pod)] {
            if let Some(Reference { name, uid }) = reference {
                tell(&format!("{kind}-name"), name);
                tell(&format!("{kind}-uid"), uid);
            }
        }
        Identity {
            uid: serviceaccount.uid.clone(),
            extra,
            ..Identity::service_account(namespace, &serviceaccount.name)
        }
    }
}

fn lives<T: Resource>(
    state: &Snapshot,
    namespace: &str,
    reference: &Reference,
    now: Timestamp,
) -> Result<(), Refused> {
    let kind = registry::kind_of::<T>();
    let entry = state.get(&kind.key(namespace, &reference.name));
    let lives = entry.map(|entry| MetadataView::of(&entry.value)).is_some_and(|meta| {
        let ends = meta.deletion_timestamp.as_deref().and_then(|text| text.parse::<Timestamp>().ok());
        meta.uid == reference.uid
            && ends.is_none_or(|ends| now.as_second() < ends.as_second() + AFTER_DELETION_SECONDS)
    });
    match lives {
        true => Ok(()),
        false => Err(Refused::Gone(format!("the {} {:?}", kind.singular, reference.name))),
    }
}
