//! The client side of joining: sends the request over TLS pinned to the CA hash in the token.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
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

/// Time for each part: to connect, to shake hands, to be answered.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The member that is asked tries to reach this one, and waits for a majority.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a machine asks that got no answer, or was told that none can be given now; and the wait between.
const TRIES_MAX: usize = 5;
const RETRY: Duration = Duration::from_secs(1);
/// An answer has two PEM texts and a list of members.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a machine did not become a member or node. Nothing was written here.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The name has no address.
    #[error("cannot resolve {server}: expected the host:port of a member's API")]
    Resolve {
        /// What was given.
        server: String,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// Nobody answers there.
    #[error("cannot connect to {server}: expected the host:port of a running member's API")]
    Connect {
        /// What was given.
        server: String,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// Somebody else answers there, or the clocks differ too much.
    #[error("{server} is not trusted")]
    Handshake {
        /// What was given.
        server: String,
        /// What is wrong.
        #[source]
        source: io::Error,
    },
    /// The connection broke.
    #[error("the request to {server} failed")]
    Http {
        /// What was given.
        server: String,
        /// What happened.
        #[source]
        source: hyper::Error,
    },
    /// It took too long.
    #[error("the request to {server} timed out")]
    TimedOut {
        /// What was given.
        server: String,
    },
    /// It said no.
    #[error("{server} refused: {message}")]
    Refused {
        /// What was given.
        server: String,
        /// Why.
        message: String,
    },
    /// It said that it cannot now: it knows no leader, for instance.
    #[error("{server} cannot accept joins now: {message}")]
    Busy {
        /// What was given.
        server: String,
        /// Why.
        message: String,
    },
    /// It said something else.
    #[error(
        "invalid response from {server}: check that it is the API of an Isopod member of the same release"
    )]
    Answer {
        /// What was given.
        server: String,
    },
    /// TLS cannot be set up here.
    #[error("cannot set up TLS")]
    Tls(#[from] tls::Error),
}

impl Error {
    /// Whether the answer is lost, or may be another one soon.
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

/// Asks `server` (`host:port`) to be let in as a member; again when the answer is lost: the key in the request tells the
/// cluster that it is the same machine, whose token may be used up by then.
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

/// As [`join_with_version`], for a member that has more to do.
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
        let error = match (ask(server, authority, JOIN, body).await, undecided) {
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

/// Asks `server` (`host:port`) to be let in as a node.
pub async fn join_as_node(
    server: &str,
    authority: AuthorityHash,
    request: &NodeRequest,
) -> Result<NodeResponse, Error> {
    ask(server, authority, NODES, request).await
}

async fn ask<A: DeserializeOwned>(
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
        .body(Full::new(Bytes::from(body)))
        .map_err(|_| Error::Answer { server: server.to_owned() })?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let talk = async {
        let answer = sender.send_request(request).await.map_err(failed)?;
        let code = answer.status();
        let body = Limited::new(answer.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|_| Error::Answer { server: server.to_owned() })?;
        Ok((code, body.to_bytes()))
    };
    tokio::pin!(talk);
    // Cancel-safe: the answer is waited for below when the connection ends first.
    tokio::select! {
        answer = &mut talk => answer,
        ended = connection => match ended {
            Ok(()) => talk.await,
            Err(source) => Err(failed(source)),
        },
    }
}
