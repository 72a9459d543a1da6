//! The client side of joining: sends the request over TLS pinned to the CA hash in the token.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use isopod_auth::ca::AuthorityHash;
use isopod_auth::tls;
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::protocol::{
    CLUSTER_VERSION, JOIN, JoinRequest, JoinResponse, NODES, NodeRequest, NodeResponse, VersionedJoinRequest,
};
use super::version::ClusterVersion;

/// Timeout of each step: the TCP connection and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for the member to connect back to this machine and to wait for a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum attempts after a lost response or a temporary error, and the delay between them.
const TRIES_MAX: usize = 5;
const RETRY: Duration = Duration::from_secs(1);
/// A response holds PEM texts and a list of members.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why joining as a member or node failed. Nothing was written locally.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host name does not resolve.
    #[error("cannot resolve {server}: expected the host:port of a member's API")]
    Resolve {
        /// The server address.
        server: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The connection could not be established.
    #[error("cannot connect to {server}: expected the host:port of a running member's API")]
    Connect {
        /// The server address.
        server: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The TLS handshake failed: the server is not the expected one, or the clocks differ too much.
    #[error("{server} is not trusted")]
    Handshake {
        /// The server address.
        server: String,
        /// The TLS error.
        #[source]
        source: io::Error,
    },
    /// The connection failed during the request.
    #[error("the request to {server} failed")]
    Http {
        /// The server address.
        server: String,
        /// The HTTP error.
        #[source]
        source: hyper::Error,
    },
    /// The request timed out.
    #[error("the request to {server} timed out")]
    TimedOut {
        /// The server address.
        server: String,
    },
    /// The server rejected the request.
    #[error("{server} refused: {message}")]
    Refused {
        /// The server address.
        server: String,
        /// The server's error message.
        message: String,
    },
    /// The server is temporarily unavailable, for example because it has no leader.
    #[error("{server} cannot accept joins now: {message}")]
    Busy {
        /// The server address.
        server: String,
        /// The server's error message.
        message: String,
    },
    /// The response is invalid.
    #[error(
        "invalid response from {server}: check that it is the API of an Isopod member of the same release"
    )]
    Answer {
        /// The server address.
        server: String,
    },
    /// The local TLS configuration failed.
    #[error("cannot set up TLS")]
    Tls(#[from] tls::Error),
}

impl Error {
    /// Whether a retry may succeed: the response was lost, or the error is temporary.
    #[doc(hidden)]
    pub fn may_pass(&self) -> bool {
        matches!(self, Error::Http { .. } | Error::TimedOut { .. } | Error::Busy { .. })
    }
}

/// Settings that a member applies after its join. The cluster checks them before the quorum changes; earlier releases ignore them.
#[doc(hidden)]
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Intent {
    /// The cluster's pod range that it sets.
    pub pod_range: Option<String>,
    /// The name of the node in its process.
    pub node_name: Option<String>,
    /// That node's address, if it is not the member's.
    pub node_address: Option<IpAddr>,
    /// The range that the node must get.
    pub node_pod_cidr: Option<String>,
}

/// The body of a member's request.
#[derive(Serialize, Deserialize)]
pub(super) struct Body {
    #[serde(flatten)]
    pub(super) versioned: VersionedJoinRequest,
    #[serde(default)]
    pub(super) intent: Intent,
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
}

/// Sends a request to join as a member to `server` (`host:port`). Retries if the response is lost: the key in the
/// request identifies the machine, even if its token has been consumed by then.
pub async fn join(
    server: &str,
    authority: AuthorityHash,
    request: &JoinRequest,
) -> Result<JoinResponse, Error> {
    join_with_version(server, authority, request).await.map(|(response, _)| response)
}

/// As [`join`], and also returns the cluster's version.
pub async fn join_with_version(
    server: &str,
    authority: AuthorityHash,
    request: &JoinRequest,
) -> Result<(JoinResponse, ClusterVersion), Error> {
    join_with_intent(server, authority, request, Intent::default()).await
}

/// As [`join_with_version`], and also sends the member's [`Intent`].
#[doc(hidden)]
pub async fn join_with_intent(
    server: &str,
    authority: AuthorityHash,
    request: &JoinRequest,
    intent: Intent,
) -> Result<(JoinResponse, ClusterVersion), Error> {
    let versioned =
        VersionedJoinRequest { request: request.clone(), max_cluster_version: ClusterVersion::NEWEST };
    let body = join_with_retries(server, authority, &Body { versioned, intent }).await?;
    let version = ClusterVersion::deserialize(&body[CLUSTER_VERSION]).unwrap_or_default();
    let response = serde_json::from_value(body).map_err(|_| Error::Answer { server: server.to_owned() })?;
    Ok((response, version))
}

async fn join_with_retries(
    server: &str,
    authority: AuthorityHash,
    body: &Body,
) -> Result<serde_json::Value, Error> {
    let (mut tries, mut undecided) = (1, None);
    loop {
        let error = match (post_json(server, authority, JOIN, body).await, undecided) {
            (Err(error), _) if error.may_pass() => error,
            // The earlier request may have been granted.
            (Err(Error::Connect { .. }), Some(earlier)) => earlier,
            (response, _) => return response,
        };
        if tries == TRIES_MAX {
            return Err(error);
        }
        tracing::warn!(error = &error as &dyn std::error::Error, "join request failed; retrying");
        (tries, undecided) = (tries + 1, Some(error));
        tokio::time::sleep(RETRY).await;
    }
}

/// Sends a request to join as a node to `server` (`host:port`).
pub async fn join_as_node(
    server: &str,
    authority: AuthorityHash,
    request: &NodeRequest,
) -> Result<NodeResponse, Error> {
    post_json(server, authority, NODES, request).await
}

async fn post_json<A: DeserializeOwned>(
    server: &str,
    authority: AuthorityHash,
    path: &str,
    request: &impl Serialize,
) -> Result<A, Error> {
    let body = serde_json::to_vec(request).expect("a request has only strings and numbers");
    let named = || server.to_owned();
    let late = |_| Error::TimedOut { server: named() };
    let addresses: Vec<_> = tokio::net::lookup_host(server)
        .await
        .map_err(|source| Error::Resolve { server: named(), source })?
        .collect();
    let stream =
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&*addresses)).await.map_err(late)?;
    let stream = stream.map_err(|source| Error::Connect { server: named(), source })?;
    let connector = TlsConnector::from(Arc::new(tls::pinned_client(authority)?));
    let name = ServerName::try_from(tls::API_NAME).expect("a fixed name");
    let handshake =
        tokio::time::timeout(CONNECT_TIMEOUT, connector.connect(name, stream)).await.map_err(late)?;
    let stream = handshake.map_err(|source| Error::Handshake { server: named(), source })?;
    let (code, body) = tokio::time::timeout(RESPONSE_TIMEOUT, exchange(server, stream, path, body))
        .await
        .map_err(late)??;
    if !code.is_success() {
        let message = match serde_json::from_slice(&body) {
            Ok(Refusal { message }) => message,
            Err(_) => format!("it responded with {code}"),
        };
        let is_busy = code.is_server_error() || code == http::StatusCode::TOO_MANY_REQUESTS;
        let server = named();
        return Err(if is_busy {
            Error::Busy { server, message }
        } else {
            Error::Refused { server, message }
        });
    }
    serde_json::from_slice(&body).map_err(|_| Error::Answer { server: named() })
}

async fn exchange(
    server: &str,
    stream: tokio_rustls::client::TlsStream<TcpStream>,
    path: &str,
    body: Vec<u8>,
) -> Result<(http::StatusCode, Bytes), Error> {
    let failed = |source| Error::Http { server: server.to_owned(), source };
    let request = Request::post(path)
        .header(header::HOST, server)
        .header(header::CONTENT_TYPE, "application/json")
        .body(isopod_http::full(body))
        .map_err(|_| Error::Answer { server: server.to_owned() })?;
    let (head, body) = isopod_http::exchange(Box::new(stream), request).await.map_err(failed)?.into_parts();
    let body = isopod_http::read(body, RESPONSE_BYTES_MAX).await;
    Ok((head.status, body.map_err(|_| Error::Answer { server: server.to_owned() })?))
}
