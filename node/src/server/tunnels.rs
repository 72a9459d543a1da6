//! Reverse tunnels through which members reach a node behind NAT or a firewall.
//!
//! The node keeps a connection to every member and upgrades it to HTTP/2 with the roles reversed. Each CONNECT stream
//! that the member opens is a connection to the node's server, with the same mutual TLS as one over TCP.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use isopod_node_client::retry::Retry;
use isopod_node_client::{ApiClient, ServerList, TimeoutConnector, TlsError};
use isopod_retry::chain;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tower::{BoxError, ServiceExt as _};

const PROTOCOL: &str = "isopod-tunnel/1";
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Pings also keep NAT mappings alive.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Streams per member. The connection window covers them all, so that a stalled stream blocks no other.
const STREAMS_MAX: u32 = 1024;
const STREAM_WINDOW: u32 = 256 << 10;

/// Maintains one tunnel per member.
#[derive(Clone)]
pub(crate) struct Tunnels {
    node: String,
    servers: ServerList,
    connector: TimeoutConnector,
    streams: mpsc::Sender<OnUpgrade>,
}

impl Tunnels {
    /// Tunnels that lead to `server`.
    pub(crate) fn new(
        node: &str,
        api: &ApiClient,
        authority_pem: &str,
        server: &super::Server,
    ) -> Result<Self, TlsError> {
        Ok(Tunnels {
            node: node.to_owned(),
            servers: api.servers.clone(),
            connector: TimeoutConnector::new(authority_pem, api.shown.clone(), b"http/1.1")?,
            streams: server.tunnel_sender.clone(),
        })
    }

    /// Follows the list of members until `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let mut servers = self.servers.subscribe();
        let mut tasks = HashMap::new();
        loop {
            let wanted = servers.borrow_and_update().all.clone();
            tasks.retain(|server, _| wanted.contains(server));
            for server in wanted {
                tasks
                    .entry(server.clone())
                    .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(self.clone().maintain(server))));
            }
            if shutdown.run_until_cancelled(servers.changed()).await.is_none() {
                return;
            }
        }
    }

    async fn maintain(self, member: Uri) {
        let mut retry = Retry::default();
        loop {
            match timeout(OPEN_TIMEOUT, Box::pin(self.open(&member))).await.map_err(BoxError::from).flatten()
            {
                Ok(connection) => {
                    let opened = Instant::now();
                    let ended = self.serve(connection).await;
                    tracing::debug!(%member, ?ended, "tunnel closed");
                    if opened.elapsed() > PING_INTERVAL {
                        retry = Retry::default();
                    }
                }
                Err(error) if retry.should_log() => {
                    tracing::warn!(%member, error = chain(&*error), "failed to open a tunnel to this member; retrying");
                }
                Err(_) => {}
            }
            retry.wait().await;
        }
    }

    async fn open(&self, member: &Uri) -> Result<Upgraded, BoxError> {
        let request = Request::get(format!("/isopod/v1/nodes/{}/connection", self.node))
            .header(header::HOST, member.authority().map_or("", |authority| authority.as_str()))
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, PROTOCOL)
            .body(isopod_http::Body::default())?;
        let stream = self.connector.clone().oneshot(member.clone()).await?;
        let response = isopod_http::exchange(Box::new(hyper_util::rt::TokioIo::new(stream)), request).await?;
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => Ok(hyper::upgrade::on(response).await?),
            StatusCode::OK => Err("it runs release 0.1.0, which has no tunnels: upgrade it".into()),
            status => Err(format!("it responded with {status}").into()),
        }
    }

    async fn serve(&self, connection: Upgraded) -> hyper::Result<()> {
        let streams = self.streams.clone();
        let serving = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAMS_MAX * STREAM_WINDOW)
            .serve_connection(connection, service_fn(move |request| accept(streams.clone(), request)));
        serving.await
    }
}

async fn accept(
    streams: mpsc::Sender<OnUpgrade>,
    request: Request<Incoming>,
) -> http::Result<Response<Empty<Bytes>>> {
    let status = if request.method() != Method::CONNECT {
        StatusCode::METHOD_NOT_ALLOWED
    } else if streams.send(hyper::upgrade::on(request)).await.is_err() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    };
    Response::builder().status(status).body(Empty::new())
}
