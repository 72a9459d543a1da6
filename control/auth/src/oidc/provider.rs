//! Fetches and caches a provider's keys (OpenID Connect Discovery 1.0). While it is unreachable, the last keys stay valid.

use std::path::Path;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use isopod_tls::Trust;
use reqwest::{Client, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::keys::Key;

/// Tokens with unknown keys cause at most one fetch in this time.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A key that the provider has withdrawn is accepted for at most this long.
const FETCH_INTERVAL_MAX: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

type FetchError = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Provider {
    issuer: String,
    client: Client,
    keys: ArcSwap<Vec<Key>>,
    /// When the last fetch ended. Locked during a fetch.
    fetched_at: Mutex<Option<Instant>>,
}

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Key>,
}

impl Provider {
    pub(super) fn new(issuer: &str, ca_file: Option<&Path>) -> Result<Provider, String> {
        let is_valid =
            |url: Url| url.scheme() == "https" && url.query().is_none() && url.fragment().is_none();
        if !Url::parse(issuer).is_ok_and(is_valid) {
            return Err(format!("the issuer {issuer:?} is not an https URL without query and fragment"));
        }
        let bundle = |path: &Path| {
            let pem =
                std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            Trust::bundle(&pem).map_err(|_| format!("{} has no PEM certificate", path.display()))
        };
        let trust = ca_file.map_or_else(|| Ok(Trust::system()), bundle)?;
        let client = isopod_http::external(trust.config()).https_only(true).timeout(REQUEST_TIMEOUT);
        Ok(Provider {
            issuer: issuer.to_owned(),
            client: client.build().map_err(|error| isopod_retry::chain(&error))?,
            keys: ArcSwap::default(),
            fetched_at: Mutex::default(),
        })
    }

    /// Whether one of the provider's keys satisfies `test`.
    pub(super) async fn has_key(&self, test: impl Fn(&Key) -> bool) -> bool {
        // Requests that find a fetch in progress use the cached keys.
        if let Ok(mut fetched_at) = self.fetched_at.try_lock() {
            self.refresh(&mut fetched_at, FETCH_INTERVAL_MAX).await;
        }
        if self.keys.load().iter().any(&test) {
            return true;
        }
        self.refresh(&mut *self.fetched_at.lock().await, FETCH_INTERVAL_MIN).await;
        self.keys.load().iter().any(test)
    }

    async fn refresh(&self, fetched_at: &mut Option<Instant>, interval: Duration) {
        if fetched_at.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        // Also counts if the caller cancels its request.
        *fetched_at = Some(Instant::now());
        match Box::pin(self.fetch()).await {
            Ok(keys) => self.keys.store(keys.into()),
            Err(error) => {
                let error = &*error as &dyn std::error::Error;
                tracing::warn!(
                    issuer = self.issuer,
                    error,
                    "failed to fetch the OpenID Connect provider's keys"
                );
            }
        }
        *fetched_at = Some(Instant::now());
    }

    async fn fetch(&self) -> Result<Vec<Key>, FetchError> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let discovery: Discovery = self.get(&url).await?;
        if discovery.issuer != self.issuer {
            return Err(format!("its discovery document names the issuer {:?}", discovery.issuer).into());
        }
        Ok(self.get::<KeySet>(&discovery.jwks_uri).await?.keys)
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, FetchError> {
        let response = self.client.get(url).send().await?.error_for_status()?;
        let body =
            isopod_http::read(isopod_http::boxed(reqwest::Body::from(response)), DOCUMENT_BYTES_MAX).await;
        let body =
            body.map_err(|error| format!("cannot read {url}, which may have at most 1 MiB: {error}"))?;
        serde_json::from_slice(&body).map_err(|error| format!("{url} is invalid: {error}").into())
    }
}
