//! Negotiates upgrades to WebSocket and SPDY, and limits and tracks the upgraded connections.

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::response::{Body, text};

/// The protocol that older clients use instead of WebSocket.
pub(crate) const SPDY: &str = "SPDY/3.1";
/// The header that negotiates the subprotocol inside [`SPDY`].
pub(crate) const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// Tracks the open upgraded connections. A cheap handle.
#[derive(Clone)]
pub(crate) struct Upgrades {
    permits: Arc<Semaphore>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Upgrades {
    /// Allows at most `most` concurrent connections, which all end on `shutdown`.
    pub(crate) fn new(most: usize, shutdown: CancellationToken) -> Self {
        Self { permits: Arc::new(Semaphore::new(most)), tasks: TaskTracker::new(), shutdown }
    }

    /// Waits until all connections have ended.
    pub(crate) async fn ended(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Drives an outbound connection until it ends. Returns `false` if the limit is reached.
    pub(crate) fn drive<E: std::fmt::Display>(
        &self,
        connection: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> bool {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else { return false };
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            if let Some(Err(error)) = shutdown.run_until_cancelled(connection).await {
                tracing::debug!(%error, "connection to pod failed");
            }
            drop(permit);
        });
        true
    }

    /// Returns `response`, and passes the upgraded connection to `serve`. Returns 429 if the limit is reached.
    pub(crate) fn take<B, F>(
        &self,
        request: &mut Request<B>,
        response: Response<Body>,
        serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
    ) -> Response<Body>
    where
        F: Future<Output = ()> + Send,
    {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return text(StatusCode::TOO_MANY_REQUESTS, "too many sessions of this kind on this node");
        };
        let upgraded = hyper::upgrade::on(request);
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            let served = async {
                match upgraded.await {
                    Ok(upgraded) => serve(TokioIo::new(upgraded)).await,
                    Err(error) => tracing::debug!(%error, "connection upgrade failed"),
                }
            };
            shutdown.run_until_cancelled(served).await;
            drop(permit);
        });
        response
    }
}

/// The upgrade that a client requests, with the subprotocols that it offers in its order of preference.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UpgradeRequest<'a> {
    /// A WebSocket.
    WebSocket(Vec<&'a str>),
    /// A SPDY session.
    Spdy(Vec<&'a str>),
    /// No supported upgrade.
    Other,
}

impl<'a> UpgradeRequest<'a> {
    /// Parses the request's headers.
    pub(crate) fn of(headers: &'a HeaderMap) -> Self {
        let upgrade = headers.get(header::UPGRADE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        if upgrade.eq_ignore_ascii_case(SPDY) {
            Self::Spdy(listed(headers, &STREAM_PROTOCOL))
        } else if upgrade.eq_ignore_ascii_case("websocket") && headers.contains_key(header::SEC_WEBSOCKET_KEY)
        {
            Self::WebSocket(listed(headers, &header::SEC_WEBSOCKET_PROTOCOL))
        } else {
            Self::Other
        }
    }
}

fn listed<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let lists = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim).filter(|own| !own.is_empty()).collect()
}

/// The response that upgrades to a WebSocket with the subprotocol `protocol`.
pub(crate) fn to_web_socket(headers: &HeaderMap, protocol: &'static str) -> Response<Body> {
    let mut response = switching("websocket", header::SEC_WEBSOCKET_PROTOCOL, protocol);
    // A client fails the connection if the response names a protocol that it did not offer (RFC 6455, 4.1).
    if listed(headers, &header::SEC_WEBSOCKET_PROTOCOL).is_empty() {
        response.headers_mut().remove(header::SEC_WEBSOCKET_PROTOCOL);
    }
    if let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY) {
        let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
        let accept = accept.expect("base64 is a header value");
        response.headers_mut().insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    }
    response
}

/// The response that upgrades to SPDY with the subprotocol `protocol`.
pub(crate) fn to_spdy(protocol: &'static str) -> Response<Body> {
    switching(SPDY, STREAM_PROTOCOL, protocol)
}

fn switching(upgrade: &'static str, name: HeaderName, protocol: &'static str) -> Response<Body> {
    let mut response = text(StatusCode::SWITCHING_PROTOCOLS, "");
    let out = response.headers_mut();
    out.remove(header::CONTENT_TYPE);
    out.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    out.insert(header::UPGRADE, HeaderValue::from_static(upgrade));
    out.insert(name, HeaderValue::from_static(protocol));
    response
}
