//! The client for external registries, by the OCI distribution protocol.
//!
//! Registries are untrusted: every response has a size limit and a minimum rate, and redirects and token services
//! must pass the [`RedirectPolicy`]. The caller verifies content against its digest.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::{HeaderValue, StatusCode, header};
use oci_client::Reference;
use reqwest::{Client, Response, Url};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::credentials::{Credentials, Login};
use crate::distribution::{MANIFEST_BYTES, MANIFEST_TYPES, RegistryError};
use crate::redirects::{RedirectPolicy, TlsRequired};

/// What a token service may answer, and a registry that explains an error.
const TEXT_BYTES: usize = 64 * 1024;

/// How long this node waits for a registry.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For the next sign of life.
    pub silence: Duration,
    /// A transfer is judged each time that this has passed ...
    pub window: Duration,
    /// ... and given up if it brought fewer bytes.
    pub least_bytes: u64,
    /// For all of an artifact.
    pub all: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        let (silence, window) = (Duration::from_secs(30), Duration::from_secs(30));
        Self { silence, window, least_bytes: 256 * 1024, all: Duration::from_secs(3600) }
    }
}

/// One registry, for one pull. It is not shared: the credentials of one namespace must not serve another.
pub(crate) struct RemoteRegistry {
    http: Client,
    /// With the version of the protocol, `https://ghcr.io/v2/`.
    base: Url,
    reach: RedirectPolicy,
    /// Those that match the image, and how many of them the registry has turned down.
    logins: Vec<Login>,
    turned_down: AtomicUsize,
    /// What the registry wants to see, once it has said so.
    authorization: Mutex<Option<HeaderValue>>,
    patience: Timeouts,
}

impl RemoteRegistry {
    pub(crate) fn new(
        image: &Reference,
        credentials: &Credentials,
        patience: Timeouts,
    ) -> Result<Self, RegistryError> {
        let host = image.resolve_registry();
        let scheme = if is_this_machine(host) { "http" } else { "https" };
        let base: Url = format!("{scheme}://{host}/v2/")
            .parse()
            .map_err(|error| RegistryError::Other(Box::new(error)))?;
        let reach = RedirectPolicy::new(base.host_str().unwrap_or_default());
        let http = Client::builder()
            .connect_timeout(patience.silence)
            .read_timeout(patience.silence)
            .user_agent(concat!("isopod/", env!("CARGO_PKG_VERSION")))
            .redirect(reach.policy())
            .dns_resolver(reach.clone())
            .build();
        Ok(Self {
            http: http.map_err(failed)?,
            base,
            reach,
            logins: credentials.matching(image),
            turned_down: AtomicUsize::new(0),
            authorization: Mutex::default(),
            patience,
        })
    }

    pub(crate) async fn manifest(&self, image: &Reference) -> Result<Bytes, RegistryError> {
        let name = image.digest().or(image.tag()).unwrap_or("latest");
        let answer = self.get(image, &format!("manifests/{name}"), &MANIFEST_TYPES.join(", ")).await?;
        let body = self.paced(answer);
        let what = format!("the manifest is larger than {MANIFEST_BYTES} bytes");
        collected(body, MANIFEST_BYTES).await?.ok_or_else(|| RegistryError::Other(what.into()))
    }

    pub(crate) async fn blob(
        &self,
        image: &Reference,
        digest: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, RegistryError> {
        // Only the digest is handed on: a descriptor's own URLs could point anywhere.
        Ok(self.paced(self.get(image, &format!("blobs/{digest}"), "*/*").await?))
    }

    /// The login whose turn it is; `None` only if there is none at all.
    pub(crate) fn login(&self) -> Option<&Login> {
        self.logins.get(self.turned_down.load(Ordering::Relaxed))
    }

    /// Tries one login after the other. Some registries say "not found" of what a login may not see.
    async fn get(&self, image: &Reference, path: &str, accept: &str) -> Result<Response, RegistryError> {
        let mut refusal = RegistryError::Denied;
        loop {
            match self.ask(image, path, accept).await {
                Err(RegistryError::Denied) => {}
                Err(RegistryError::NotFound) => refusal = RegistryError::NotFound,
                other => return other,
            }
            let next = self.turned_down.load(Ordering::Relaxed) + 1;
            if next >= self.logins.len() {
                return Err(refusal);
            }
            self.turned_down.store(next, Ordering::Relaxed);
            *self.authorization.lock().await = None;
        }
    }

    async fn ask(&self, image: &Reference, path: &str, accept: &str) -> Result<Response, RegistryError> {
        let url = self.base.join(&format!("{}/{path}", image.repository()));
        let url = url.map_err(|error| RegistryError::Other(Box::new(error)))?;
        let mut answer = self.send(&url, accept).await?;
        if answer.status() == StatusCode::UNAUTHORIZED {
            let wanted = answer.headers().get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
            let shown = self.authorize(image, wanted.unwrap_or_default()).await?;
            *self.authorization.lock().await = Some(shown);
            answer = self.send(&url, accept).await?;
        }
        match answer.status() {
            StatusCode::OK => Ok(answer),
            StatusCode::NOT_FOUND => Err(RegistryError::NotFound),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(RegistryError::Denied),
            status => {
                let said = collected(self.paced(answer), TEXT_BYTES).await.ok().flatten().unwrap_or_default();
                // So Go's servers and nginx answer a request without TLS.
                let is_plain = status == StatusCode::BAD_REQUEST && self.base.scheme() == "http";
                if is_plain && String::from_utf8_lossy(&said).contains("HTTPS") {
                    return Err(RegistryError::Unavailable(Box::new(TlsRequired)));
                }
                let said = explanation(&said).map(|why| format!(": {why}")).unwrap_or_default();
                let what = format!("the registry responded with {status}{said}");
                if status.is_server_error() {
                    return Err(RegistryError::Unavailable(what.into()));
                }
                Err(RegistryError::Other(what.into()))
            }
        }
    }

    async fn send(&self, url: &Url, accept: &str) -> Result<Response, RegistryError> {
        let mut request = self.http.get(url.clone()).header(header::ACCEPT, accept);
        if let Some(authorization) = &*self.authorization.lock().await {
            request = request.header(header::AUTHORIZATION, authorization.clone());
        }
        request.send().await.map_err(failed)
    }

    /// What to show to a registry that wants to see something: the password itself, or a token that its service gives.
    async fn authorize(&self, image: &Reference, wanted: &str) -> Result<HeaderValue, RegistryError> {
        let Some(challenge) = Challenge::parse(wanted) else {
            let Login { user, password, .. } = self.login().ok_or(RegistryError::Denied)?;
            return header("Basic", &STANDARD.encode(format!("{user}:{password}")));
        };
        let unusable =
            |why: String| RegistryError::Other(format!("the registry's token service {why}").into());
        let mut url: Url =
            challenge.realm.parse().map_err(|error| unusable(format!("has an invalid URL: {error}")))?;
        if self.base.scheme() == "https" && url.scheme() != "https" {
            return Err(unusable(format!("at {url} would receive credentials without TLS")));
        }
        self.reach.check(&url).map_err(|why| RegistryError::Other(why.into()))?;
        url.query_pairs_mut()
            .extend_pairs(challenge.service.map(|service| ("service", service)))
            .append_pair("scope", &format!("repository:{}:pull", image.repository()));
        let mut request = self.http.get(url);
        if let Some(Login { user, password, .. }) = self.login() {
            request = request.basic_auth(user, Some(password));
        }
        let answer = request.send().await.map_err(failed)?;
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(RegistryError::Denied),
            status => return Err(unusable(format!("responded with {status}"))),
        }
        let text = collected(self.paced(answer), TEXT_BYTES).await?;
        let given = text.and_then(|text| serde_json::from_slice::<TokenResponse>(&text).ok());
        let token = given.and_then(|given| given.token.or(given.access_token));
        header("Bearer", &token.ok_or_else(|| unusable("returned no token".to_owned()))?)
    }

    /// The body, which ends in an error when it hardly moves.
    fn paced(&self, answer: Response) -> BoxStream<'static, io::Result<Bytes>> {
        let patience = self.patience;
        let body = answer.bytes_stream().map_err(broken_off);
        let paced = body.scan((Instant::now(), 0), move |(since, brought), piece| {
            *brought += piece.as_ref().map_or(0, |piece| piece.len() as u64);
            let slow = piece.is_ok() && since.elapsed() >= patience.window && *brought < patience.least_bytes;
            if since.elapsed() >= patience.window {
                (*since, *brought) = (Instant::now(), 0);
            }
            let least = patience.least_bytes / patience.window.as_secs().max(1);
            let what = || format!("the registry is sending less than {least} bytes per second");
            let given_up = || io::Error::new(io::ErrorKind::TimedOut, what());
            std::future::ready(Some(if slow { Err(given_up()) } else { piece }))
        });
        paced.boxed()
    }
}

/// All of a body; `None` if it is longer than `limit`.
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

fn header(scheme: &str, value: &str) -> Result<HeaderValue, RegistryError> {
    let mut header = HeaderValue::try_from(format!("{scheme} {value}"))
        .map_err(|error| RegistryError::Other(Box::new(error)))?;
    header.set_sensitive(true);
    Ok(header)
}

/// Of a transfer. A registry that fell silent is told from one that broke off.
fn broken_off(error: reqwest::Error) -> io::Error {
    let kind = if error.is_timeout() { io::ErrorKind::TimedOut } else { io::ErrorKind::Other };
    io::Error::new(kind, error.without_url())
}

/// The address may hold a signature: it is left out.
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

/// What a token service answers, by its old and its new name.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

/// The first message of the errors that a registry tells.
fn explanation(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    let message = body["errors"][0]["message"].as_str()?;
    Some(message.chars().filter(|c| !c.is_control()).take(200).collect())
}

/// `Bearer realm="…",service="…"`.
#[derive(Debug, PartialEq)]
struct Challenge<'a> {
    realm: &'a str,
    service: Option<&'a str>,
}

impl<'a> Challenge<'a> {
    /// `None` for another scheme.
    fn parse(text: &'a str) -> Option<Self> {
        let (scheme, mut rest) = text.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let (mut realm, mut service) = (None, None);
        while let Some((name, quoted)) = rest.split_once("=\"") {
            let (value, more) = quoted.split_once('"')?;
            match name.trim_matches([' ', ',']) {
                "realm" => realm = Some(value),
                "service" => service = Some(value),
                _ => {}
            }
            rest = more;
        }
        Some(Self { realm: realm?, service })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_understood() {
        let parse = Challenge::parse;
        let known = "Bearer realm=\"https://a/token\", service=\"r, s\",scope=\"repository:x:pull\"";
        assert_eq!(parse(known), Some(Challenge { realm: "https://a/token", service: Some("r, s") }));
        assert_eq!(parse("bearer realm=\"b\""), Some(Challenge { realm: "b", service: None }));
        for other in ["", "Basic realm=\"x\"", "Bearer", "Bearer realm=\"open", "Bearer service=\"s\""] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
