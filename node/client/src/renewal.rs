//! Renews the node's certificates after two thirds of their lifetime, authenticating with the current ones. A server
//! certificate that lacks the node's DNS name is renewed at start.

mod authority;
pub mod metrics;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, header};
use isopod_node_pod::errors::chain;
use isopod_spec::node::server_name;
use jiff::Timestamp;
use prometheus_client::metrics::gauge::Gauge;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

pub use self::authority::Authority;
use crate::persist::PersistedState;
use crate::retry::Retry;
use crate::{CertResolver, Identity, TlsError};

/// A machine may sleep, and its clock be set: the time is looked at this often.
const LOOK: Duration = Duration::from_secs(600);
/// A renewal that failed is tried again after this share of the time that is left, and not sooner than the other.
const RETRY_SHARE: i64 = 20;
const RETRY_MIN: Duration = Duration::from_secs(1);
/// How often to ask again a member that issues certificates without the node's name.
const NAME_RETRY: Duration = Duration::from_secs(30);

/// Renews the certificates.
pub struct Renewal {
    /// The API client.
    pub client: kube::Client,
    /// The node's name.
    pub name: String,
    /// The node's address, for the server certificate.
    pub address: IpAddr,
    /// What is shown to the API.
    pub to_api: Arc<CertResolver>,
    /// What the node's own server shows.
    pub to_members: Arc<CertResolver>,
    /// Receives the new certificates, to be persisted.
    pub known: watch::Sender<PersistedState>,
    /// Counts failed attempts.
    pub failures: Gauge,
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
}

impl Renewal {
    /// Works until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        self.renew_when_due(&shutdown).await;
    }

    /// As [`Self::run`], and also follows rotations of the CA.
    pub async fn run_with(self, authority: Authority, shutdown: CancellationToken) {
        let following = shutdown.run_until_cancelled(Box::pin(authority.follow(&self)));
        tokio::join!(Box::pin(self.renew_when_due(&shutdown)), following);
    }

    async fn renew_when_due(&self, shutdown: &CancellationToken) {
        shutdown.run_until_cancelled(self.obtain_name()).await;
        let mut wait = Duration::ZERO;
        while shutdown.run_until_cancelled(tokio::time::sleep(wait)).await.is_some() {
            let life = Validity::of(&self.known.borrow().client);
            let now = Timestamp::now().as_second();
            wait = match life {
                Some(life) if life.wait(now).is_zero() => {
                    match shutdown.run_until_cancelled(self.renew()).await {
                        None => return,
                        Some(Ok(())) => RETRY_MIN,
                        Some(Err(error)) => {
                            self.failures.inc();
                            let error = &error as &dyn std::error::Error;
                            tracing::warn!(
                                error,
                                left_seconds = life.end - now,
                                "failed to renew the node's certificates"
                            );
                            life.retry(now)
                        }
                    }
                }
                Some(life) => life.wait(now),
                None => LOOK,
            };
        }
    }

    /// Renews until the server certificate has the name by which members and other nodes verify it.
    async fn obtain_name(&self) {
        let name = server_name(&self.name);
        let is_named = || has_name(&self.known.borrow().server, &name);
        let mut retry = Retry::default();
        while !is_named() {
            match self.renew().await {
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

    async fn renew(&self) -> Result<(), Error> {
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
        self.to_members.set(&server)?;
        self.to_api.set(&client)?;
        self.known.send_modify(|known| (known.client, known.server) = (client, server));
        tracing::info!("renewed the node's certificates");
        Ok(())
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

/// Until the certificate ends; negative if it has. `None` if it is none.
pub(crate) fn seconds_left(identity: &Identity, now: Timestamp) -> Option<f64> {
    Validity::of(identity).map(|life| (life.end - now.as_second()) as f64)
}

/// When a certificate begins and ends, in seconds since 1970.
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

    /// How long it is until it is to be renewed, or looked at again.
    fn wait(self, now: i64) -> Duration {
        let due = self.begin + (self.end - self.begin) / 3 * 2;
        Duration::from_secs(u64::try_from(due - now).unwrap_or(0)).min(LOOK)
    }

    fn retry(self, now: i64) -> Duration {
        let share = u64::try_from((self.end - now) / RETRY_SHARE).unwrap_or(0);
        Duration::from_secs(share).clamp(RETRY_MIN, LOOK)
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
        assert_eq!(Validity { begin: 0, end: 31_536_000 }.wait(0), LOOK);
        assert_eq!([1200, 1290, 1400].map(|now| life.retry(now)), [5, 1, 1].map(seconds));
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
