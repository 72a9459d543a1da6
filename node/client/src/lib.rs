//! The node's API client: one HTTP/2 connection over mutual TLS to any reachable member, with watches, events,
//! certificate renewal and the offline cache on top.
//!
//! The list of members and the client certificate may change at run time without affecting open connections. A member
//! in the same process is called directly.

pub mod cache;
pub mod coalesce;
mod deadline;
pub mod direct;
pub mod events;
pub mod members;
pub mod persist;
pub mod renewal;
mod resolver;
pub mod retry;
mod servers;
mod trust;
pub mod watches;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt as _};
use http::{Request, Response, Uri};
use http_body_util::Full;
use http_body_util::combinators::UnsyncBoxBody;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use isopod_http::{Io, Pool};
use isopod_tls::pem;
use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use tower::{BoxError, Service};

pub use self::resolver::CertResolver;
pub use self::servers::ServerList;
use self::servers::Servers;
pub use self::trust::Trust;

const CLIENT_CERTIFICATE: &str = "the node's client certificate";
/// Interval of HTTP/2 pings on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A connection is closed if a ping gets no response in this time: a suspended member leaves its connections open.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that does not accept a connection in this time, including the TLS handshake, is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 flow-control window. Large, because lists of many pods share one connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;

/// A certificate and its key, in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate and any intermediates.
    pub certificate_pem: String,
    /// The private key.
    pub key_pem: String,
}

/// An error in the TLS configuration.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A certificate is not valid PEM.
    #[error("{what} is not a PEM certificate")]
    Certificate {
        /// Which certificate.
        what: &'static str,
        /// The parse error.
        #[source]
        source: rustls_pki_types::pem::Error,
    },
    /// The key is not valid PEM.
    #[error("{what} is not a PEM private key")]
    Key {
        /// Which key.
        what: &'static str,
        /// The parse error.
        #[source]
        source: rustls_pki_types::pem::Error,
    },
    /// A certificate or key is well-formed but cannot be used.
    #[error("{what} cannot be used for TLS")]
    Unusable {
        /// Which certificate or key.
        what: &'static str,
        /// The error from rustls.
        #[source]
        source: rustls::Error,
    },
    /// Client certificates cannot be verified with this CA.
    #[error("failed to set up client certificate verification with the cluster's CA")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
    /// No API server was specified.
    #[error("no API server is configured")]
    NoServer,
}

impl Identity {
    pub(crate) fn certificates(&self, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        pem::certificates(&self.certificate_pem).map_err(|source| TlsError::Certificate { what, source })
    }

    pub(crate) fn key(&self, what: &'static str) -> Result<PrivateKeyDer<'static>, TlsError> {
        pem::private_key(&self.key_pem).map_err(|source| TlsError::Key { what, source })
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// A root store that trusts only the cluster's CA.
pub fn roots(authority_pem: &str) -> Result<RootCertStore, TlsError> {
    const WHAT: &str = "the cluster's CA certificate";
    let mut roots = RootCertStore::empty();
    for certificate in
        pem::certificates(authority_pem).map_err(|source| TlsError::Certificate { what: WHAT, source })?
    {
        roots.add(certificate).map_err(|source| TlsError::Unusable { what: WHAT, source })?;
    }
    Ok(roots)
}

/// The remedy for a TLS error about a certificate's validity period, detected by either side. Takes text, because
/// HTTP/2 preserves nothing else of an error's cause.
#[doc(hidden)]
pub fn clock_remedy(error: &str) -> Option<&'static str> {
    let signs = ["certificate not valid yet", "certificate expired", "CertificateExpired"];
    let remedy = "check the clocks of both machines, and synchronize them";
    signs.iter().any(|sign| error.contains(sign)).then_some(remedy)
}

/// The API handler of a member in this process.
pub type InProcessApi =
    Arc<dyn Fn(Request<Full<Bytes>>) -> BoxFuture<'static, Response<ResponseBody>> + Send + Sync>;

/// The body of an API response.
pub type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// The node's connection to the API.
pub struct ApiClient {
    /// Sends the requests.
    pub client: kube::Client,
    /// The members that requests are sent to.
    pub servers: ServerList,
    /// The client certificate.
    pub shown: Arc<CertResolver>,
}

/// Creates a client for the API servers at `servers`, which uses the first that responds until it fails; or for the
/// in-process member `beside`, if given.
pub fn api_client(
    servers: &[Uri],
    beside: Option<InProcessApi>,
    authority_pem: &str,
    identity: &Identity,
) -> Result<ApiClient, TlsError> {
    if servers.is_empty() {
        return Err(TlsError::NoServer);
    }
    let shown = Arc::new(CertResolver::new(identity, CLIENT_CERTIFICATE)?);
    let http = http_client(authority_pem, shown.clone())?;
    let servers = ServerList::new(servers.to_vec());
    let client = kube::Client::new(Servers { list: servers.clone(), http, beside }, "default");
    Ok(ApiClient { client, servers, shown })
}

/// An HTTP/2 client with a connection pool of its own.
fn http_client(authority_pem: &str, shown: Arc<CertResolver>) -> Result<Pool, TlsError> {
    let mut settings = Pool::builder();
    settings
        .http2_only(true)
        .http2_initial_stream_window_size(STREAM_WINDOW)
        .http2_initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .http2_keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .http2_keep_alive_while_idle(true);
    let connector = TimeoutConnector::new(authority_pem, shown, b"h2")?;
    Ok(Pool::new(&settings, move |server| {
        connector.clone().call(server).map_ok(|stream| Box::new(TokioIo::new(stream)) as Box<dyn Io>).boxed()
    }))
}

/// Connects, or fails after [`CONNECT_TIMEOUT`].
#[derive(Clone)]
pub struct TimeoutConnector(HttpsConnector<HttpConnector>);

impl TimeoutConnector {
    /// A connector to members that negotiates this ALPN protocol.
    pub fn new(
        authority_pem: &str,
        shown: Arc<CertResolver>,
        protocol: &[u8],
    ) -> Result<TimeoutConnector, TlsError> {
        let mut tls = isopod_tls::client(shown.trust(authority_pem)?).with_client_cert_resolver(shown);
        tls.alpn_protocols = vec![protocol.to_vec()];
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let mut connector = HttpsConnector::from((tcp, tls));
        connector.enforce_https();
        Ok(TimeoutConnector(connector))
    }
}

impl Service<Uri> for TimeoutConnector {
    type Response = <HttpsConnector<HttpConnector> as Service<Uri>>::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let connecting = self.0.call(server);
        async move { tokio::time::timeout(CONNECT_TIMEOUT, connecting).await? }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_about_dates_name_the_clock() {
        use rustls::CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};
        let time = rustls_pki_types::UnixTime::now();
        for cause in [NotValidYetContext { time, not_before: time }, ExpiredContext { time, not_after: time }]
        {
            let alert = rustls::Error::AlertReceived(cause.clone().into());
            for error in [cause.into(), alert] {
                assert!(clock_remedy(&error.to_string()).is_some(), "{error}");
            }
        }
        assert_eq!(clock_remedy(&rustls::Error::from(UnknownIssuer).to_string()), None);
    }

    #[test]
    fn what_is_no_certificate_is_named() {
        let identity = Identity { certificate_pem: String::new(), key_pem: "x".into() };
        let server: Uri = "https://127.0.0.1:6443".parse().unwrap();
        let error = |servers: &[Uri]| api_client(servers, None, "", &identity).err().unwrap().to_string();
        assert_eq!(error(&[]), "no API server is configured");
        assert_eq!(error(&[server]), "the node's client certificate is not a PEM private key");
    }
}
