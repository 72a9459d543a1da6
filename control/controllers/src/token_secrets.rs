//! Populates Secrets of type `kubernetes.io/service-account-token` with a token that lives as long as the Secret, and
//! deletes them with their ServiceAccount.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_auth::identity::service_account_user;
use isopod_auth::tokens::{Bound, Claims, ISSUER, Reference, Tokens};
use isopod_raft_store::{Entry, KeyRange};
use isopod_reconcile::cache::{Batch, Change, ObjectKey, Raw, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::core::secret::{ACCOUNT_NAME, ACCOUNT_TOKEN};
use isopod_spec::resource::plain_metadata;
use isopod_spec::status::Status;
use isopod_spec::{helpers, registry};
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use serde::Deserialize;

const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// Maintains ServiceAccount token Secrets.
pub(crate) struct TokenSecrets {
    /// The ServiceAccount name of each token Secret. Other Secrets are never decoded.
    secrets: BTreeMap<ObjectKey, String>,
    tokens: Arc<Tokens>,
    root_ca_pem: Arc<str>,
}

/// A Secret to check.
pub(crate) struct Check {
    key: ObjectKey,
    tokens: Arc<Tokens>,
    root_ca_pem: Arc<str>,
}

/// The action to take on a Secret.
#[derive(Debug, PartialEq)]
enum Verdict {
    /// It is up to date, or is not a token Secret.
    Stays,
    /// Its ServiceAccount does not exist.
    Delete,
    /// Something is missing or wrong.
    Fill,
}

/// The part of a Secret's metadata that shows whether it requests a token.
#[derive(Deserialize)]
struct Metadata {
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl TokenSecrets {
    /// `root_ca_pem` is the CA certificate that signs the API server's certificate.
    pub(crate) fn new(tokens: Arc<Tokens>, root_ca_pem: &str) -> TokenSecrets {
        TokenSecrets { secrets: BTreeMap::new(), tokens, root_ca_pem: root_ca_pem.into() }
    }

    /// Records the latest state of a Secret, and returns whether it names a ServiceAccount.
    fn learn(&mut self, key: &ObjectKey, entry: Option<&Entry>) -> bool {
        let metadata =
            entry.and_then(|entry| serde_json::from_slice::<Metadata>(&plain_metadata(&entry.value)).ok());
        match metadata.and_then(|mut metadata| metadata.annotations.remove(ACCOUNT_NAME)) {
            Some(account) => {
                self.secrets.insert(key.clone(), account);
                true
            }
            None => {
                self.secrets.remove(key);
                false
            }
        }
    }
}

impl Controller for TokenSecrets {
    const NAME: &'static str = "serviceaccount-token-controller";
    type Plan = Check;

    fn observe(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        match &batch.raw {
            Raw::Whole(snapshot) => {
                self.secrets.clear();
                let prefix = registry::kind_of::<Secret>().prefix(None);
                for (key, entry) in snapshot.range(&KeyRange::prefix(prefix.clone())) {
                    let Some(key) = ObjectKey::from_store(&key[prefix.len()..]) else { continue };
                    if self.learn(&key, Some(entry)) {
                        wake(key);
                    }
                }
            }
            Raw::Events(events) => {
                for changed in events.iter().filter(|changed| changed.kind.group.is_empty()) {
                    match changed.kind.plural.as_str() {
                        "secrets" if self.learn(&changed.key, changed.entry.as_deref()) => {
                            wake(changed.key.clone())
                        }
                        "serviceaccounts" => {
                            let (namespace, name) = (changed.key.namespace(), changed.key.name());
                            let own = self.secrets.iter().filter(|(key, account)| {
                                key.namespace() == namespace && account.as_str() == name
                            });
                            own.for_each(|(key, _)| wake(key.clone()));
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn wakes(&mut self, _change: &Change, _view: &View, _wake: &mut dyn FnMut(ObjectKey)) {}

    fn plan(&mut self, key: &ObjectKey, _view: &View, _now: Timestamp) -> Planned<Check> {
        let plan = self.secrets.contains_key(key).then(|| Check {
            key: key.clone(),
            tokens: Arc::clone(&self.tokens),
            root_ca_pem: Arc::clone(&self.root_ca_pem),
        });
        Planned { plan, again_after: None }
    }

    async fn apply(context: Context, check: Check) -> Result<(), Status> {
        let (namespace, name) = (check.key.namespace(), check.key.name());
        let Some(mut secret) = context.objects.get::<Secret>(namespace, name).await? else { return Ok(()) };
        let account = helpers::annotation(&secret.metadata, ACCOUNT_NAME).unwrap_or_default();
        let account = context.objects.get::<ServiceAccount>(namespace, account).await?;
        let written = match (judge(&secret, account.as_ref(), &check.root_ca_pem), account) {
            (Verdict::Fill, Some(account)) => {
                fill(&mut secret, &account, &check, Timestamp::now());
                context.objects.update(&secret).await.map(drop)
            }
            (Verdict::Delete, _) => {
                let options = DeleteOptions { uid: secret.metadata.uid.clone(), ..DeleteOptions::default() };
                context.objects.delete::<Secret>(namespace, name, &options).await
            }
            _ => return Ok(()),
        };
        // A newer version wakes this controller again.
        outcome::settled(written)
    }
}

fn judge(secret: &Secret, account: Option<&ServiceAccount>, root_ca_pem: &str) -> Verdict {
    if secret.type_.as_deref() != Some(ACCOUNT_TOKEN) || helpers::is_terminating(&secret.metadata) {
        return Verdict::Stays;
    }
    let uid = helpers::annotation(&secret.metadata, ACCOUNT_UID).filter(|uid| !uid.is_empty());
    let Some(account) = account.filter(|own| uid.is_none_or(|uid| uid == helpers::uid(&own.metadata))) else {
        return Verdict::Delete;
    };
    let entry =
        |key: &str| secret.data.as_ref().and_then(|data| data.get(key)).map(|value| value.0.as_slice());
    let is_filled = uid == Some(helpers::uid(&account.metadata))
        && entry("token").is_some_and(|token| !token.is_empty())
        && entry("namespace") == Some(helpers::namespace(&secret.metadata).as_bytes())
        && entry("ca.crt") == Some(root_ca_pem.as_bytes());
    if is_filled { Verdict::Stays } else { Verdict::Fill }
}

/// Fills the Secret with the contents of a pod's token volume. An existing token is kept.
fn fill(secret: &mut Secret, account: &ServiceAccount, check: &Check, now: Timestamp) {
    let namespace = helpers::namespace(&secret.metadata).to_owned();
    let data = secret.data.get_or_insert_default();
    data.insert("ca.crt".to_owned(), ByteString(check.root_ca_pem.as_bytes().to_vec()));
    data.insert("namespace".to_owned(), ByteString(namespace.clone().into_bytes()));
    if data.get("token").is_none_or(|token| token.0.is_empty()) {
        let reference =
            |meta| Reference { name: helpers::name(meta).to_owned(), uid: helpers::uid(meta).to_owned() };
        let token = check.tokens.sign(&Claims {
            aud: vec![ISSUER.to_owned()],
            exp: None,
            iat: now.as_second(),
            iss: ISSUER.to_owned(),
            jti: uuid::Uuid::new_v4().to_string(),
            bound: Bound {
                secret: Some(reference(&secret.metadata)),
                serviceaccount: reference(&account.metadata),
                namespace: namespace.clone(),
                ..Bound::default()
            },
            nbf: now.as_second(),
            sub: service_account_user(&namespace, helpers::name(&account.metadata)),
        });
        data.insert("token".to_owned(), ByteString(token.into_bytes()));
    }
    let annotations = secret.metadata.annotations.get_or_insert_default();
    annotations.insert(ACCOUNT_UID.to_owned(), helpers::uid(&account.metadata).to_owned());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(uid: &str, data: serde_json::Value) -> Secret {
        let secret = json!({
            "metadata": {"name": "s", "namespace": "n", "annotations": {ACCOUNT_NAME: "a", ACCOUNT_UID: uid}},
            "type": ACCOUNT_TOKEN, "data": data,
        });
        serde_json::from_value(secret).expect("a secret")
    }

    #[test]
    fn a_secret_is_filled_kept_or_deleted_by_its_account() {
        let account: ServiceAccount =
            serde_json::from_value(json!({"metadata": {"name": "a", "uid": "u"}})).expect("an account");
        let whole = json!({"token": "dA==", "namespace": "bg==", "ca.crt": "Yw=="});
        for (uid, data, account, verdict) in [
            ("", json!({}), Some(&account), Verdict::Fill),
            ("u", json!({}), Some(&account), Verdict::Fill),
            ("u", whole.clone(), Some(&account), Verdict::Stays),
            ("", whole.clone(), Some(&account), Verdict::Fill),
            ("other", whole.clone(), Some(&account), Verdict::Delete),
            ("u", whole, None, Verdict::Delete),
        ] {
            assert_eq!(judge(&secret(uid, data.clone()), account, "c"), verdict, "{uid} {data}");
        }
        let opaque = Secret { type_: Some("Opaque".to_owned()), ..secret("", json!({})) };
        assert_eq!(judge(&opaque, None, "c"), Verdict::Stays);
    }
}
