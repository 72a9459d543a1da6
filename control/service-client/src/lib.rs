//! The HTTP client with which a member calls webhooks and aggregated APIs, at a URL or behind a Service.
//!
//! A member need not be on the pod network: it reaches a pod through the pod's node, as `kubectl port-forward` does, and
//! runs TLS over that stream. Connections are pooled per pod.

mod connector;
mod endpoints;
mod tls;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, Uri, header};
use isopod_http::Pool;
use isopod_kubelet_client::body::ResponseBody;
use isopod_raft_store::Store;
use reqwest::redirect::Policy;
use rustls::client::ResolvesClientCert;
use rustls_pki_types::ServerName;

use self::connector::Connector;
pub use self::connector::Network;
pub use self::endpoints::{ServicePort, Unresolved};
pub use self::tls::Trust;

/// Maximum endpoints of a Service that one request tries to connect to.
const ATTEMPTS_MAX: usize = 3;
/// Idle connections per endpoint, and how long they are kept. Each occupies a port-forward session of its node.
const IDLE_MAX: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The destination of a client's requests.
#[derive(Debug, Clone)]
pub enum Destination {
    /// A host and an optional port, which defaults to 443.
    Host(Authority),
    /// A ready endpoint of a Service.
    Service(ServicePort),
}

/// A client of one destination.
pub struct Client {
    transport: Transport,
    store: Store,
    authority: Authority,
}

enum Transport {
    /// To a URL, by the proxy variables, as in kube-apiserver.
    External(reqwest::Client),
    Service(Pool, ServicePort),
}

impl Client {
    /// A client that verifies the server by `trust`, and presents `certificate` if there is one.
    ///
    /// # Errors
    /// The destination is not a valid host name, or the CA bundle holds no certificate.
    pub fn new(
        network: &Network,
        destination: Destination,
        trust: Trust<'_>,
        certificate: Option<Arc<dyn ResolvesClientCert>>,
    ) -> Result<Client, String> {
        let authority = match &destination {
            Destination::Host(authority) => authority.clone(),
            Destination::Service(ServicePort { namespace, name, port }) => {
                let authority = format!("{name}.{namespace}.svc:{port}").parse::<Authority>();
                authority.map_err(|error| format!("invalid service name: {error}"))?
            }
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let server =
            ServerName::try_from(host).map_err(|error| format!("invalid host {authority}: {error}"))?;
        let tls = tls::config(trust, certificate)?;
        let transport = match destination {
            Destination::Host(_) => {
                let client = isopod_http::external(tls).redirect(Policy::none());
                let client = client.pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(IDLE_MAX).build();
                Transport::External(client.map_err(|error| causes(&error))?)
            }
            Destination::Service(service) => {
                let connector = Connector {
                    network: network.clone(),
                    namespace: service.namespace.as_str().into(),
                    server,
                    tls: Arc::new(tls).into(),
                    plain_to_pods: matches!(trust, Trust::Cluster),
                };
                let mut settings = Pool::builder();
                settings.pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(IDLE_MAX);
                let pool = Pool::new(&settings, move |origin| {
                    let connector = connector.clone();
                    Box::pin(async move { connector.connect(&origin).await })
                });
                Transport::Service(pool, service)
            }
        };
        Ok(Client { transport, store: network.store.clone(), authority })
    }

    /// The destination's URL without a path, for messages.
    pub fn origin(&self) -> String {
        format!("https://{}", self.authority)
    }

    /// Sends a request whose URI is a path, and returns when the response's headers arrive. The caller sets the timeout.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, String> {
        let (mut parts, body) = request.into_parts();
        let host = HeaderValue::from_str(self.authority.as_str()).map_err(|error| error.to_string())?;
        parts.headers.insert(header::HOST, host);
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let (pool, service) = match &self.transport {
            Transport::Service(pool, service) => (pool, service),
            Transport::External(client) => {
                let request = client.request(parts.method, format!("{}{path}", self.origin()));
                let response = request.headers(parts.headers).body(body).send().await;
                let response = Response::<reqwest::Body>::from(response.map_err(|error| causes(&error))?);
                return Ok(response.map(isopod_http::boxed));
            }
        };
        let mut origins = service.resolve(&self.store.snapshot()).map_err(|unresolved| unresolved.message)?;
        let mut failure = String::new();
        for _ in 0..origins.len().min(ATTEMPTS_MAX) {
            let origin = origins.swap_remove(rand::random_range(0..origins.len()));
            let mut request = Request::new(isopod_http::full(body.clone()));
            *request.uri_mut() =
                format!("{origin}{path}").parse::<Uri>().map_err(|error| error.to_string())?;
            *request.method_mut() = parts.method.clone();
            *request.headers_mut() = parts.headers.clone();
            match pool.send(request).await {
                Ok(response) => return Ok(response.map(isopod_http::boxed)),
                Err(error) if error.is_connect() => failure = causes(&error),
                Err(error) => return Err(causes(&error)),
            }
        }
        Err(failure)
    }
}

/// The causes of a client error, whose own message is uninformative.
fn causes(error: &dyn Error) -> String {
    isopod_retry::chain(error.source().unwrap_or(error))
}
