//! Orders and renews certificates by ACME (RFC 8555) with HTTP-01 challenges.
//!
//! Nodes answer a challenge from its token and the account's thumbprint, which is published on the Namespace `kube-system`.
//! So an order stores nothing until it has succeeded, and a new leader simply orders again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Limited;
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient,
    Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use isopod_reconcile::runner::Planned;
use isopod_routes::annotations::ACME_THUMBPRINT;
use isopod_routes::{Id, Kind, certificate};
use isopod_spec::helpers;
use isopod_storage::objects::Objects;
use isopod_tls::Trust;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use reqwest::redirect::Policy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::checks;

/// The annotation with the ACME directory on a Secret issued by ACME. No other Secret is ever overwritten.
const DIRECTORY: &str = "isopod.dev/acme-directory";
const ACCOUNT_NAMESPACE: &str = "kube-system";
const ACCOUNT_SECRET: &str = "isopod-acme-account";
const CREDENTIALS: &str = "credentials.json";

const RESPONSE_BYTES_MAX: usize = 1 << 20;
const CONCURRENT_ORDERS: usize = 8;
/// How long nodes get to learn of a new host or account before its challenge is validated.
const PROPAGATION: Duration = Duration::from_secs(2);
const ORDER_TIMEOUT: Duration = Duration::from_secs(180);
/// The minimum time between two orders for one Secret.
const PAUSE: Duration = Duration::from_secs(10);
/// Backoff in seconds after each consecutive failure. Let's Encrypt allows five failed validations of a host per hour.
const BACKOFF: [u64; 5] = [10, 60, 360, 2160, 3600];

type Failure = Box<dyn Error + Send + Sync>;

/// The ACME server to order from.
#[derive(Clone, Debug)]
pub struct AcmeConfig {
    directory: String,
    email: Option<String>,
    http: Http,
}

impl AcmeConfig {
    /// `ca_file` replaces the system's roots for the connection to `directory`. `Err` describes the problem.
    pub fn new(
        directory: String,
        email: Option<String>,
        ca_file: Option<PathBuf>,
    ) -> Result<AcmeConfig, String> {
        if directory.strip_prefix("https://").is_none_or(str::is_empty) {
            return Err(format!("the ACME directory {directory:?} is not an https:// URL"));
        }
        let bundle = |file: &PathBuf| {
            let trust = std::fs::read(file).map_err(Failure::from).and_then(|pem| Ok(Trust::bundle(&pem)?));
            trust.map_err(|error| format!("cannot load {} for ACME: {error}", file.display()))
        };
        let trust = ca_file.as_ref().map_or_else(|| Ok(Trust::system()), bundle)?;
        let client = isopod_http::external(trust.config()).https_only(true).redirect(Policy::none()).build();
        let client = client.map_err(|error| isopod_retry::chain(&error))?;
        Ok(AcmeConfig { directory, email, http: Http(Arc::new(AssertUnwindSafe(client))) })
    }

    fn client(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.http.clone()))
    }
}

/// The wrapper keeps the released [`AcmeConfig`] unwind-safe.
#[derive(Clone, Debug)]
struct Http(Arc<AssertUnwindSafe<reqwest::Client>>);

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.0.clone();
        let failed = |error: reqwest::Error| instant_acme::Error::Other(error.into());
        Box::pin(async move {
            let response = client.execute(request.map(reqwest::Body::wrap).try_into().map_err(failed)?).await;
            let response = http::Response::<reqwest::Body>::from(response.map_err(failed)?);
            Ok(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)).into())
        })
    }
}

pub(crate) struct Acme {
    config: AcmeConfig,
    account: tokio::sync::Mutex<Option<Account>>,
    slots: Arc<Semaphore>,
    attempts: Mutex<HashMap<Id, Attempt>>,
}

/// The last order for a Secret.
struct Attempt {
    failures: usize,
    not_before: Timestamp,
}

/// An order that may start now.
pub(crate) struct Order {
    acme: Arc<Acme>,
    secret: Id,
    hosts: BTreeSet<String>,
    _slot: OwnedSemaphorePermit,
}

impl Acme {
    pub(crate) fn new(config: AcmeConfig) -> Arc<Acme> {
        let slots = Arc::new(Semaphore::new(CONCURRENT_ORDERS));
        Arc::new(Acme { config, account: tokio::sync::Mutex::default(), slots, attempts: Mutex::default() })
    }

    /// Whether to order a certificate for `hosts` now, and when to decide again.
    pub(crate) fn plan(
        self: &Arc<Self>,
        id: &Id,
        hosts: BTreeSet<String>,
        current: Option<&Secret>,
        now: Timestamp,
    ) -> Planned<Order> {
        let due = due(current, &hosts, &self.config.directory).filter(|_| !hosts.is_empty());
        let Some(due) = due else {
            // A recent failure still counts if the route is created again.
            self.attempts().retain(|other, attempt| other != id || attempt.not_before > now);
            return Planned::nothing();
        };
        let due = self.attempts().get(id).map_or(due, |attempt| attempt.not_before.max(due));
        if due > now {
            return Planned { plan: None, again_after: Some(due.duration_since(now).unsigned_abs()) };
        }
        let slot = Arc::clone(&self.slots).try_acquire_owned().ok();
        let plan = slot.map(|slot| Order { acme: Arc::clone(self), secret: id.clone(), hosts, _slot: slot });
        Planned { plan, again_after: Some(PAUSE) }
    }

    fn attempts(&self) -> MutexGuard<'_, HashMap<Id, Attempt>> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cluster's account at the directory, registered if there is none, with its thumbprint published.
    async fn account(&self, objects: &Objects) -> Result<Account, Failure> {
        let mut known = self.account.lock().await;
        let account = match known.clone() {
            Some(account) => account,
            None => known.insert(Box::pin(self.open_account(objects)).await?).clone(),
        };
        let namespace = objects.get::<Namespace>("", ACCOUNT_NAMESPACE).await?;
        let mut namespace = namespace.ok_or("the namespace kube-system does not exist yet")?;
        let thumbprint = account.key_thumbprint().to_owned();
        let annotations = namespace.metadata.annotations.get_or_insert_default();
        if annotations.insert(ACME_THUMBPRINT.to_owned(), thumbprint.clone()) != Some(thumbprint) {
            objects.update(&namespace).await?;
        }
        Ok(account)
    }

    async fn open_account(&self, objects: &Objects) -> Result<Account, Failure> {
        let AcmeConfig { directory, email, .. } = &self.config;
        let stored = objects.get::<Secret>(ACCOUNT_NAMESPACE, ACCOUNT_SECRET).await?;
        let stored = stored
            .filter(|stored| helpers::annotation(&stored.metadata, DIRECTORY) == Some(directory.as_str()));
        if let Some(credentials) = stored.and_then(|stored| stored.data?.remove(CREDENTIALS)) {
            return Ok(self
                .config
                .client()
                .from_credentials(serde_json::from_slice(&credentials.0)?)
                .await?);
        }
        let contact = email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = self.config.client().create(&new, directory.clone(), None).await?;
        let id = Id::new(Kind::Secret, ACCOUNT_NAMESPACE, ACCOUNT_SECRET);
        self.store(objects, &id, "Opaque", [(CREDENTIALS, serde_json::to_string(&credentials)?)]).await?;
        Ok(account)
    }

    /// Creates a Secret, or replaces the data of one that was issued by ACME.
    async fn store<const N: usize>(
        &self,
        objects: &Objects,
        id: &Id,
        kind: &str,
        data: [(&str, String); N],
    ) -> Result<(), Failure> {
        let data: BTreeMap<_, _> =
            data.map(|(name, value)| (name.to_owned(), ByteString(value.into_bytes()))).into();
        let annotation = (DIRECTORY.to_owned(), self.config.directory.clone());
        match objects.get::<Secret>(id.namespace(), id.name()).await? {
            Some(stored) if !is_issued(&stored) => {
                return Err(format!("{id} exists and was not issued by ACME").into());
            }
            Some(mut stored) => {
                stored.metadata.annotations.get_or_insert_default().extend([annotation]);
                stored.data.get_or_insert_default().extend(data);
                objects.update(&stored).await?;
            }
            None => {
                let metadata = ObjectMeta {
                    name: Some(id.name().to_owned()),
                    namespace: Some(id.namespace().to_owned()),
                    annotations: Some([annotation].into()),
                    ..ObjectMeta::default()
                };
                objects
                    .create(Secret {
                        metadata,
                        type_: Some(kind.to_owned()),
                        data: Some(data),
                        ..Secret::default()
                    })
                    .await?;
            }
        }
        Ok(())
    }
}

pub(crate) fn is_issued(secret: &Secret) -> bool {
    helpers::annotation(&secret.metadata, DIRECTORY).is_some()
}

/// When a Secret needs a new certificate: after two thirds of its life. `None` if somebody else manages it.
fn due(current: Option<&Secret>, hosts: &BTreeSet<String>, directory: &str) -> Option<Timestamp> {
    let Some(secret) = current else { return Some(Timestamp::UNIX_EPOCH) };
    let is_same_issuer = helpers::annotation(&secret.metadata, DIRECTORY)? == directory;
    let found = checks::inspect(secret, hosts.iter().cloned())
        .ok()
        .filter(|found| is_same_issuer && found.uncovered.is_none());
    Some(found.map_or(Timestamp::UNIX_EPOCH, |found| {
        found.not_after - found.not_after.duration_since(found.not_before) / 3
    }))
}

impl Order {
    /// Orders and stores the certificate. Either result is the message of an event.
    pub(crate) async fn run(self, objects: &Objects) -> Result<String, String> {
        let outcome = tokio::time::timeout(ORDER_TIMEOUT, Box::pin(self.issue(objects))).await;
        let outcome =
            outcome.unwrap_or_else(|_| Err(format!("no certificate within {ORDER_TIMEOUT:?}").into()));
        let mut attempts = self.acme.attempts();
        let before = attempts.get(&self.secret).map_or(0, |attempt| attempt.failures);
        let (failures, pause) = match &outcome {
            Ok(()) => (0, PAUSE),
            Err(_) => (before + 1, Duration::from_secs(BACKOFF[before.min(BACKOFF.len() - 1)])),
        };
        attempts.insert(self.secret.clone(), Attempt { failures, not_before: Timestamp::now() + pause });
        let hosts = Vec::from_iter(self.hosts.iter().map(String::as_str)).join(", ");
        match outcome {
            Ok(()) => Ok(format!("stored a certificate for {hosts} in {}", self.secret)),
            Err(error) => Err(format!(
                "failed to order a certificate for {hosts}: {}; retrying in {pause:?}",
                isopod_retry::chain(&*error)
            )),
        }
    }

    async fn issue(&self, objects: &Objects) -> Result<(), Failure> {
        let account = self.acme.account(objects).await?;
        let identifiers: Vec<Identifier> = self.hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
        tokio::time::sleep(PROPAGATION).await;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if matches!(authorization.status, AuthorizationStatus::Pending) {
                let challenge = authorization.challenge(ChallengeType::Http01);
                challenge.ok_or("the server offers no HTTP-01 challenge")?.set_ready().await?;
            }
        }
        let polling = RetryPolicy::new().backoff(1.5).timeout(ORDER_TIMEOUT);
        let status = order.poll_ready(&polling).await;
        if !matches!(status, Ok(OrderStatus::Ready)) {
            // The challenge has the cause; the order only says that one failed.
            let mut authorizations = order.authorizations();
            while let Some(Ok(mut authorization)) = authorizations.next().await {
                let challenges = &authorization.refresh().await?.challenges;
                if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
                    return Err(problem.to_string().into());
                }
            }
            return Err(format!("the order is {:?}", status?).into());
        }
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&polling).await?;
        let data = [(certificate::CHAIN, chain), (certificate::KEY, key)];
        Box::pin(self.acme.store(objects, &self.secret, "kubernetes.io/tls", data)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A certificate for shop.test from January 1 to January 31.
    fn secret(directory: Option<&str>) -> Secret {
        let mut params = rcgen::CertificateParams::new(["shop.test".to_owned()]).unwrap();
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2030, 1, 31));
        let key = rcgen::KeyPair::generate().unwrap();
        let data = [("tls.crt", params.self_signed(&key).unwrap().pem()), ("tls.key", key.serialize_pem())];
        let data = data.map(|(name, pem)| (name.to_owned(), ByteString(pem.into_bytes())));
        let annotations = directory.map(|directory| [(DIRECTORY.to_owned(), directory.to_owned())].into());
        Secret {
            metadata: ObjectMeta { annotations, ..ObjectMeta::default() },
            data: Some(data.into()),
            ..Secret::default()
        }
    }

    #[test]
    fn a_certificate_is_due_after_two_thirds_of_its_life_or_when_it_no_longer_fits() {
        let at_once = Some("1970-01-01T00:00:00Z");
        for (current, host, expected) in [
            (None, "shop.test", at_once),
            (Some(secret(Some("https://a"))), "shop.test", Some("2030-01-21T00:00:00Z")),
            (Some(secret(Some("https://a"))), "other.test", at_once),
            (Some(secret(Some("https://staging"))), "shop.test", at_once),
            (Some(secret(None)), "other.test", None),
        ] {
            let found = due(current.as_ref(), &[host.to_owned()].into(), "https://a");
            assert_eq!(found.map(|time| time.to_string()).as_deref(), expected, "{host}");
        }
    }
}
