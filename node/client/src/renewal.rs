//! Renews the node's certificates after two thirds of their lifetime, authenticating with the current ones. A server
//! certificate that lacks the node's DNS name is renewed at start, and certificates that a wrong clock has dated are replaced
//! once it is corrected.

mod authority;
pub mod metrics;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, header};
use isopod_retry::chain;
use isopod_spec::node::server_name;
use jiff::Timestamp;
use prometheus_client::metrics::gauge::Gauge;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::BoxError;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

pub use self::authority::Authority;
use crate::persist::PersistedState;
use crate::retry::Retry;
use crate::{CertResolver, Identity, TlsError};

/// How often the clock is checked, because the machine may be suspended or its clock adjusted.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A failed renewal is retried after the remaining lifetime divided by this, within `RETRY_MIN` and `RETRY_MAX`.
const RETRY_SHARE: i64 = 20;
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// The retry delay while the certificates are not valid by this machine's clock.
const RETRY_INVALID: Duration = Duration::from_secs(10);
/// Tolerated clock skew within the cluster, in seconds.
const SKEW: i64 = 60;
/// The retry interval while a member issues certificates without the node's name.
const NAME_RETRY: Duration = Duration::from_secs(30);

/// Renews the certificates.
pub struct Renewal {
    /// The API client.
    pub client: kube::Client,
    /// The node's name.
    pub name: String,
    /// The node's address, for the server certificate.
    pub address: IpAddr,
    /// The client certificate for the API.
    pub to_api: Arc<CertResolver>,
    /// The certificate of the node's server.
    pub to_members: Arc<CertResolver>,
    /// Receives the new certificates, to be persisted.
    pub known: watch::Sender<PersistedState>,
    /// Counts failed attempts.
    pub failures: Gauge,
}

/// Issues the node's client and server certificates in this process. Unlike the API, it works when the current ones are
/// not valid.
#[doc(hidden)]
#[derive(Clone)]
pub struct LocalIssuer(pub Arc<dyn Fn() -> Result<[Identity; 2], BoxError> + Send + Sync>);

impl std::fmt::Debug for LocalIssuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalIssuer").finish_non_exhaustive()
    }
}

#[derive(Serialize)]
struct RenewalRequest {
    address: IpAddr,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalResponse {
    client_certificate_pem: String,
    client_key_pem: String,
    server_certificate_pem: String,
    server_key_pem: String,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the API did not issue new certificates")]
    Asked(#[source] kube::Error),
    #[error("the certificates that the API issued are unusable")]
    Unusable(#[from] TlsError),
    #[error("the member of this process did not issue new certificates")]
    Local(#[source] BoxError),
    #[error(
        "the new certificates become valid only in {0} seconds: synchronize the clocks of this machine and the members"
    )]
    Postdated(i64),
}

impl Renewal {
    /// Runs until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(Box::pin(self.renew_when_due(None))).await;
    }

    /// As [`Self::run`], and also follows rotations of the CA.
    pub async fn run_with(self, authority: Authority, shutdown: CancellationToken) {
        self.run_with_issuer(authority, None, shutdown).await;
    }

    /// As [`Self::run_with`], for a node that may share its process with a member.
    #[doc(hidden)]
    pub async fn run_with_issuer(
        self,
        authority: Authority,
        issuer: Option<LocalIssuer>,
        shutdown: CancellationToken,
    ) {
        let both = futures::future::join(self.renew_when_due(issuer.as_ref()), authority.follow(&self));
        shutdown.run_until_cancelled(Box::pin(both)).await;
    }

    /// Never returns.
    async fn renew_when_due(&self, issuer: Option<&LocalIssuer>) {
        self.obtain_name().await;
        let (mut was_valid, mut not_before) = (true, Instant::now());
        loop {
            let life = Validity::of(&self.known.borrow().client);
            let Some(life) = life else {
                tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
                continue;
            };
            let now = Timestamp::now().as_second();
            let is_valid = life.contains(now);
            if std::mem::replace(&mut was_valid, is_valid) && !is_valid {
                tracing::warn!(
                    begins_in_seconds = life.begin - now,
                    left_seconds = life.end - now,
                    "the node's certificates are not valid by this machine's clock: synchronize the clocks; if they \
                     are right and the renewal keeps failing, join the node again"
                );
                not_before = Instant::now();
            }
            let wait = life.wait(now).max(not_before.saturating_duration_since(Instant::now()));
            if !wait.is_zero() {
                tokio::time::sleep(wait.min(CLOCK_CHECK_INTERVAL)).await;
                continue;
            }
            let pause = match self.renew(issuer.filter(|_| !is_valid)).await {
                Ok(()) if is_valid => RETRY_MIN,
                Ok(()) => RETRY_INVALID,
                Err(error) => {
                    self.failures.inc();
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        error,
                        left_seconds = life.end - now,
                        "failed to renew the node's certificates"
                    );
                    life.retry(now)
                }
            };
            not_before = Instant::now() + pause;
        }
    }

    /// Renews until the server certificate has the name by which members and other nodes verify it.
    async fn obtain_name(&self) {
        let name = server_name(&self.name);
        let is_named = || has_name(&self.known.borrow().server, &name);
        let mut retry = Retry::default();
        while !is_named() {
            match self.renew(None).await {
                Ok(()) if is_named() => return,
                Ok(()) => {
                    tracing::warn!(
                        name,
                        "the renewed certificate lacks the node's name: upgrade the members"
                    );
                    tokio::time::sleep(NAME_RETRY).await;
                }
                Err(error) => {
                    if retry.should_log() {
                        tracing::warn!(
                            error = chain(&error),
                            "waiting for a certificate with the node's name"
                        );
                    }
                    retry.wait().await;
                }
            }
        }
    }

    /// Replaces the certificates with new ones from `issuer`, or from the API if there is no issuer.
    async fn renew(&self, issuer: Option<&LocalIssuer>) -> Result<(), Error> {
        let [client, server] = match issuer {
            Some(LocalIssuer(issue)) => issue().map_err(Error::Local)?,
            None => self.request().await?,
        };
        let (old, now) = (Validity::of(&self.known.borrow().client), Timestamp::now().as_second());
        // A member whose clock is ahead must not replace working certificates with ones that no other member accepts.
        if let Some((old, new)) = old.zip(Validity::of(&client))
            && new.begin > old.begin.max(now + SKEW)
        {
            return Err(Error::Postdated(new.begin - now));
        }
        self.to_members.set(&server)?;
        self.to_api.set(&client)?;
        self.known.send_modify(|known| (known.client, known.server) = (client, server));
        tracing::info!("renewed the node's certificates");
        Ok(())
    }

    async fn request(&self) -> Result<[Identity; 2], Error> {
        let body = serde_json::to_vec(&RenewalRequest { address: self.address }).expect("an address is text");
        let request = Request::post(format!("/isopod/v1/nodes/{}/certificates", self.name))
            .header(header::CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| Error::Asked(kube::Error::HttpError(error)))?;
        let given: RenewalResponse = self.client.request(request).await.map_err(Error::Asked)?;
        let client =
            Identity { certificate_pem: given.client_certificate_pem, key_pem: given.client_key_pem };
        let server =
            Identity { certificate_pem: given.server_certificate_pem, key_pem: given.server_key_pem };
        Ok([client, server])
    }
}

fn has_name(identity: &Identity, name: &str) -> bool {
    let certificates = identity.certificates("the node's server certificate").unwrap_or_default();
    let Some(Ok((_, certificate))) = certificates.first().map(|der| X509Certificate::from_der(der)) else {
        return false;
    };
    let names = certificate.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::DNSName(name)))
}

/// Seconds until the certificate expires; negative if it has expired. `None` if it cannot be parsed.
pub(crate) fn seconds_left(identity: &Identity, now: Timestamp) -> Option<f64> {
    Validity::of(identity).map(|life| (life.end - now.as_second()) as f64)
}

/// A certificate's validity period, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Validity {
    begin: i64,
    end: i64,
}

impl Validity {
    fn of(identity: &Identity) -> Option<Validity> {
        let certificates = identity.certificates("the node's client certificate").ok()?;
        let (_, certificate) = X509Certificate::from_der(certificates.first()?).ok()?;
        let validity = certificate.validity();
        Some(Validity { begin: validity.not_before.timestamp(), end: validity.not_after.timestamp() })
    }

    fn contains(self, now: i64) -> bool {
        (self.begin - SKEW..=self.end).contains(&now)
    }

    /// The time until renewal is due.
    fn wait(self, now: i64) -> Duration {
        let due = if self.contains(now) { self.begin + (self.end - self.begin) / 3 * 2 } else { now };
        Duration::from_secs(u64::try_from(due - now).unwrap_or(0))
    }

    fn retry(self, now: i64) -> Duration {
        if !self.contains(now) {
            return RETRY_INVALID;
        }
        let share = u64::try_from((self.end - now) / RETRY_SHARE).unwrap_or(0);
        Duration::from_secs(share).clamp(RETRY_MIN, RETRY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_after_two_thirds_of_their_life() {
        let life = Validity { begin: 1000, end: 1300 };
        let seconds = Duration::from_secs;
        assert_eq!([1000, 1150, 1199, 1200, 1400].map(|now| life.wait(now)), [200, 50, 1, 0, 0].map(seconds));
        assert_eq!(
            [939, 940].map(|now| life.wait(now)),
            [0, 260].map(seconds),
            "at once if they are postdated"
        );
        assert_eq!([0, 1200, 1290, 1400].map(|now| life.retry(now)), [10, 5, 1, 10].map(seconds));
    }

    fn identity(begin_year: i32) -> Identity {
        let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
        params.not_before = rcgen::date_time_ymd(begin_year, 1, 1);
        Identity { certificate_pem: params.self_signed(&key).unwrap().pem(), key_pem: key.serialize_pem() }
    }

    #[tokio::test]
    async fn postdated_certificates_do_not_replace_valid_ones() {
        for (old, new, is_replaced) in [(2020, 2021, true), (2020, 3000, false), (3000, 2020, true)] {
            let (old, new) = (identity(old), identity(new));
            let api = crate::api_client(&["https://127.0.0.1:1".parse().unwrap()], None, "", &old).unwrap();
            let state = PersistedState { servers: Vec::new(), client: old.clone(), server: old };
            let renewal = Renewal {
                client: api.client,
                name: "n".into(),
                address: [127, 0, 0, 1].into(),
                to_api: api.shown.clone(),
                to_members: api.shown,
                known: watch::Sender::new(state),
                failures: Gauge::default(),
            };
            let issued = new.clone();
            let issuer = LocalIssuer(Arc::new(move || Ok([issued.clone(), issued.clone()])));
            let error = renewal.renew(Some(&issuer)).await.err().map(|error| error.to_string());
            assert_eq!(renewal.known.borrow().client == new, is_replaced);
            assert_eq!(error.is_some_and(|error| error.contains("clocks")), !is_replaced);
        }
    }

    #[test]
    fn the_life_of_a_certificate_is_read_from_it() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(2026, 1, 1), rcgen::date_time_ymd(2027, 1, 1));
        let certificate_pem = params.self_signed(&key).unwrap().pem();
        let identity = Identity { certificate_pem, key_pem: String::new() };
        let life = Validity::of(&identity).unwrap();
        assert_eq!(life.end - life.begin, 365 * 24 * 3600);
        let end = "2027-01-01T00:01:00Z".parse().unwrap();
        assert_eq!(seconds_left(&identity, end), Some(-60.0));
        assert_eq!(Validity::of(&Identity { certificate_pem: String::new(), key_pem: String::new() }), None);
    }
}
