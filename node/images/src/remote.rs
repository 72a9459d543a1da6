//! The client for external registries, by the OCI distribution protocol.
//!
//! Registries are untrusted: every response has a size limit and a minimum rate, and redirects and token services
//! must pass the [`RedirectPolicy`]. The caller verifies content against its digest.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::{HeaderValue, Method, StatusCode, header};
use isopod_tls::Trust;
use reqwest::{Client, RequestBuilder, Response, Url};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::blobs::digest_of;
use crate::challenge::Challenge;
use crate::credentials::Login;
use crate::distribution::{MANIFEST_BYTES, MANIFEST_TYPES, RegistryError};
use crate::rate_limits::{self, RateLimits};
use crate::redirects::{Overloaded, RedirectPolicy, TlsRequired};
use crate::registries::Registries;

/// Size limit for a token response or an error response.
const TEXT_BYTES: usize = 64 * 1024;
/// A `Retry-After` up to this long is waited out within the pull, at most `RETRIES` times. A longer one fails the pull.
const SHORT_PAUSE: Duration = Duration::from_secs(10);
const RETRIES: usize = 2;

/// Timeouts for requests to a registry.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The connect and read timeout.
    pub silence: Duration,
    /// The interval over which a transfer's rate is measured.
    pub window: Duration,
    /// A transfer is aborted if it receives fewer bytes than this per interval.
    pub least_bytes: u64,
    /// The timeout for a whole pull.
    pub all: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        let (silence, window) = (Duration::from_secs(30), Duration::from_secs(30));
        Self { silence, window, least_bytes: 256 * 1024, all: Duration::from_secs(3600) }
    }
}

/// A repository in a registry or in a mirror.
pub(crate) struct Source<'a> {
    pub(crate) host: &'a str,
    pub(crate) repository: String,
    /// In the order in which they are tried.
    pub(crate) logins: Vec<Login>,
    pub(crate) mirror_of: Option<&'a str>,
}

/// One repository, for one pull. It is not shared: the credentials of one namespace must not serve another.
pub(crate) struct RemoteRegistry {
    http: Client,
    /// `https://ghcr.io/v2/team/app/`. A mirror's has the query `ns=<registry>`, as containerd sends it.
    base: Url,
    repository: String,
    redirect_policy: RedirectPolicy,
    /// The logins that match the image, and how many of them the registry has rejected.
    logins: Vec<Login>,
    rejected: AtomicUsize,
    /// The `Authorization` header, set after the registry's challenge.
    authorization: Mutex<Option<HeaderValue>>,
    rate_limits: Arc<RateLimits>,
    timeouts: Timeouts,
}

impl RemoteRegistry {
    pub(crate) fn new(
        Source { host, repository, logins, mirror_of }: Source<'_>,
        registries: &Registries,
        rate_limits: Arc<RateLimits>,
        timeouts: Timeouts,
    ) -> Result<Self, RegistryError> {
        let (settings, proxies) = (registries.of(host), registries.proxies.clone());
        let is_plain = settings.plain_http.unwrap_or(is_this_machine(host) && settings.trust.is_none());
        let scheme = if is_plain { "http" } else { "https" };
        let mut base: Url = format!("{scheme}://{host}/v2/{repository}/")
            .parse()
            .map_err(|error| RegistryError::Other(Box::new(error)))?;
        base.set_query(mirror_of.map(|registry| format!("ns={registry}")).as_deref());
        let redirect_policy = RedirectPolicy::new(base.host_str().unwrap_or_default())
            .with(&proxies, settings.private_redirects);
        let http =
            isopod_http::external_through(proxies, settings.trust.unwrap_or_else(Trust::system).config())
                .connect_timeout(timeouts.silence)
                .read_timeout(timeouts.silence)
                .redirect(redirect_policy.policy())
                .dns_resolver(redirect_policy.clone());

        Ok(Self {
            http: http.build().map_err(failed)?,
            base,
            repository,
            redirect_policy,
            logins,
            rejected: AtomicUsize::new(0),
            authorization: Mutex::default(),
            rate_limits,
            timeouts,
        })
    }

    pub(crate) fn host(&self) -> &str {
        self.base.authority()
    }

    /// Fetches the manifest of a tag or digest. A cached one is revalidated with HEAD, which Docker Hub does not count
    /// as a pull.
    pub(crate) async fn manifest(&self, name: &str) -> Result<Bytes, RegistryError> {
        let (url, accept) = (self.url(&format!("manifests/{name}"))?, MANIFEST_TYPES.join(", "));
        if let Some(known) = self.rate_limits.manifest(url.as_str()) {
            match self.request(&Method::HEAD, &url, &accept).await {
                Ok(head)
                    if head
                        .headers()
                        .get("docker-content-digest")
                        .is_some_and(|digest| *digest == digest_of(&known)) =>
                {
                    return Ok(known);
                }
                Err(error @ RegistryError::Unavailable(_)) => return Err(error),
                // The tag has moved, or the registry does not support HEAD.
                _ => {
                    self.rejected.store(0, Ordering::Relaxed);
                    if self.logins.len() > 1 {
                        *self.authorization.lock().await = None;
                    }
                }
            }
        }
        let body = self.paced(self.request(&Method::GET, &url, &accept).await?);
        let what = format!("the manifest is larger than {MANIFEST_BYTES} bytes");
        let manifest =
            collected(body, MANIFEST_BYTES).await?.ok_or_else(|| RegistryError::Other(what.into()))?;
        self.rate_limits.remember(url.as_str(), &manifest);
        Ok(manifest)
    }

    pub(crate) async fn blob(
        &self,
        digest: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, RegistryError> {
        // Only the digest is used: a descriptor's own URLs could point anywhere.
        let url = self.url(&format!("blobs/{digest}"))?;
        Ok(self.paced(self.request(&Method::GET, &url, "*/*").await?))
    }

    /// The current login; `None` only if there are no logins.
    pub(crate) fn login(&self) -> Option<&Login> {
        self.logins.get(self.rejected.load(Ordering::Relaxed))
    }

    fn url(&self, path: &str) -> Result<Url, RegistryError> {
        let mut url = self.base.join(path).map_err(|error| RegistryError::Other(Box::new(error)))?;
        url.set_query(self.base.query());
        Ok(url)
    }

    /// Tries each login in order. Some registries respond with 404 when a login lacks access.
    async fn request(&self, method: &Method, url: &Url, accept: &str) -> Result<Response, RegistryError> {
        let mut refusal = RegistryError::Denied;
        loop {
            match self.request_once(method, url, accept).await {
                Err(RegistryError::Denied) => {}
                Err(RegistryError::NotFound) => refusal = RegistryError::NotFound,
                other => return other,
            }
            let next = self.rejected.load(Ordering::Relaxed) + 1;
            if next >= self.logins.len() {
                return Err(refusal);
            }
            self.rejected.store(next, Ordering::Relaxed);
            *self.authorization.lock().await = None;
        }
    }

    async fn request_once(
        &self,
        method: &Method,
        url: &Url,
        accept: &str,
    ) -> Result<Response, RegistryError> {
        let request = |authorization: Option<HeaderValue>| {
            let request = self.http.request(method.clone(), url.clone()).header(header::ACCEPT, accept);
            request.headers(authorization.map(|value| (header::AUTHORIZATION, value)).into_iter().collect())
        };
        let known = self.authorization.lock().await.clone();
        let mut response = self.send(request(known)).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            let headers = response.headers().get_all(header::WWW_AUTHENTICATE);
            let challenge = headers.iter().find_map(|value| Challenge::parse(value.to_str().ok()?));
            let credentials = self.authorize(challenge).await?;
            *self.authorization.lock().await = Some(credentials.clone());
            response = self.send(request(Some(credentials))).await?;
        }
        match response.status() {
            StatusCode::OK => Ok(response),
            StatusCode::NOT_FOUND => Err(RegistryError::NotFound),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(RegistryError::Denied),
            _ => Err(self.failure("the registry", response).await),
        }
    }

    async fn failure(&self, sender: &str, response: Response) -> RegistryError {
        let status = response.status();
        let explained = collected(self.paced(response), TEXT_BYTES).await.ok().flatten().unwrap_or_default();
        // This is how Go's servers and nginx respond to plain HTTP on a TLS port.
        let is_plain = status == StatusCode::BAD_REQUEST && self.base.scheme() == "http";
        if is_plain && String::from_utf8_lossy(&explained).contains("HTTPS") {
            return RegistryError::Unavailable(Box::new(TlsRequired));
        }
        let explained = explanation(&explained).map(|why| format!(": {why}")).unwrap_or_default();
        let what = format!("{sender} responded with {status}{explained}");
        if is_overloaded(status) {
            RegistryError::Unavailable(Box::new(Overloaded(what)))
        } else {
            RegistryError::Other(what.into())
        }
    }

    /// Sends a request, but not before the time that the registry named in `Retry-After`.
    async fn send(&self, request: RequestBuilder) -> Result<Response, RegistryError> {
        let key = format!("{} {}", self.base, self.login().map_or("", |login| login.secret.as_str()));
        let mut retries = 0..RETRIES;
        loop {
            match self.rate_limits.pause_of(&key) {
                Some(left) if left > SHORT_PAUSE => {
                    let what =
                        format!("it asked with Retry-After to wait for another {} seconds", left.as_secs());
                    return Err(RegistryError::Unavailable(Box::new(Overloaded(what))));
                }
                Some(left) => tokio::time::sleep(left).await,
                None => {}
            }
            let copy =
                request.try_clone().ok_or_else(|| RegistryError::Other("the request is invalid".into()))?;
            let response = copy.send().await.map_err(failed)?;
            let header =
                response.headers().get(header::RETRY_AFTER).filter(|_| is_overloaded(response.status()));
            let pause =
                header.and_then(|value| rate_limits::retry_after(value.to_str().ok()?, SystemTime::now()));
            let Some(pause) = pause else { return Ok(response) };
            self.rate_limits.pause(&key, pause);
            if pause > SHORT_PAUSE || retries.next().is_none() {
                return Ok(response);
            }
        }
    }

    /// Builds the `Authorization` header for a challenge: basic authentication, or a token from the registry's token
    /// service.
    async fn authorize(&self, challenge: Option<Challenge<'_>>) -> Result<HeaderValue, RegistryError> {
        let Some(challenge) = challenge else {
            let Login { user, password, .. } = self.login().ok_or(RegistryError::Denied)?;
            return header("Basic", &STANDARD.encode(format!("{user}:{password}")));
        };
        let unusable =
            |why: String| RegistryError::Other(format!("the registry's token service {why}").into());
        let url: Url =
            challenge.realm.parse().map_err(|error| unusable(format!("has an invalid URL: {error}")))?;
        if self.base.scheme() == "https" && url.scheme() != "https" {
            return Err(unusable(format!("at {url} would receive credentials without TLS")));
        }
        self.redirect_policy.check(&url).map_err(|why| RegistryError::Other(why.into()))?;
        let response = self.send(self.token_request(url, challenge.service)).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(RegistryError::Denied),
            _ => return Err(self.failure("the registry's token service", response).await),
        }
        let text = collected(self.paced(response), TEXT_BYTES).await?;
        let given = text.and_then(|text| serde_json::from_slice::<TokenResponse>(&text).ok());
        let token = given.and_then(|given| {
            given.token.into_iter().chain(given.access_token).find(|token| !token.is_empty())
        });
        header("Bearer", &token.ok_or_else(|| unusable("returned no token".to_owned()))?)
    }

    /// An identity token is exchanged as an OAuth 2 refresh token.
    fn token_request(&self, mut url: Url, service: Option<&str>) -> RequestBuilder {
        let scope = format!("repository:{}:pull", self.repository);
        let wanted =
            service.map(|service| ("service", service)).into_iter().chain([("scope", scope.as_str())]);
        if let Some(token) = self.login().and_then(|login| login.identity_token.as_deref()) {
            let grant = [("grant_type", "refresh_token"), ("client_id", "isopod"), ("refresh_token", token)];
            let form =
                form_urlencoded::Serializer::new(String::new()).extend_pairs(wanted.chain(grant)).finish();
            return self
                .http
                .post(url)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form);
        }
        url.query_pairs_mut().extend_pairs(wanted);
        match self.login() {
            Some(Login { user, password, .. }) => self.http.get(url).basic_auth(user, Some(password)),
            None => self.http.get(url),
        }
    }

    /// The response body, which fails if it falls below the minimum rate.
    fn paced(&self, response: Response) -> BoxStream<'static, io::Result<Bytes>> {
        let timeouts = self.timeouts;
        let body = response.bytes_stream().map_err(transfer_error);
        let paced = body.scan((Instant::now(), 0), move |(since, brought), piece| {
            *brought += piece.as_ref().map_or(0, |piece| piece.len() as u64);
            let slow = piece.is_ok() && since.elapsed() >= timeouts.window && *brought < timeouts.least_bytes;
            if since.elapsed() >= timeouts.window {
                (*since, *brought) = (Instant::now(), 0);
            }
            let least = timeouts.least_bytes / timeouts.window.as_secs().max(1);
            let what = || format!("the registry is sending less than {least} bytes per second");
            let given_up = || io::Error::new(io::ErrorKind::TimedOut, what());
            std::future::ready(Some(if slow { Err(given_up()) } else { piece }))
        });
        paced.boxed()
    }
}

/// Reads a whole body; `None` if it is longer than `limit`.
async fn collected(
    mut body: BoxStream<'static, io::Result<Bytes>>,
    limit: usize,
) -> Result<Option<Bytes>, RegistryError> {
    let mut bytes = BytesMut::new();
    while let Some(piece) = body.next().await {
        bytes.extend_from_slice(&piece?);
        if bytes.len() > limit {
            return Ok(None);
        }
    }
    Ok(Some(bytes.freeze()))
}

fn is_overloaded(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

fn header(scheme: &str, value: &str) -> Result<HeaderValue, RegistryError> {
    let mut header = HeaderValue::try_from(format!("{scheme} {value}"))
        .map_err(|error| RegistryError::Other(Box::new(error)))?;
    header.set_sensitive(true);
    Ok(header)
}

/// Converts a transfer error, distinguishing a timeout from a broken connection.
fn transfer_error(error: reqwest::Error) -> io::Error {
    let kind = if error.is_timeout() { io::ErrorKind::TimedOut } else { io::ErrorKind::Other };
    io::Error::new(kind, error.without_url())
}

/// Converts a request error. The URL is omitted, since it may contain a signature.
fn failed(error: reqwest::Error) -> RegistryError {
    let gone = error.is_connect() || error.is_timeout();
    let error = Box::new(error.without_url());
    if gone { RegistryError::Unavailable(error) } else { RegistryError::Other(error) }
}

/// A registry on this machine is reached without TLS, as other container tools do.
fn is_this_machine(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    name == "localhost" || name.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// A token service's response, which has an old and a new name for the token.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

/// The first error message in a registry's error response.
fn explanation(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let message = body["errors"][0]["message"].as_str()?;
    Some(message.chars().filter(|c| !c.is_control()).take(200).collect())
}
