//! Reverse tunnels that nodes open to this member.
//!
//! A node upgrades a request to HTTP/2 with the roles reversed; each CONNECT stream then leads to its server. Tunnels
//! do not depend on quorum, so an election interrupts no session.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::body::{BoxError, ResponseBody};

const PROTOCOL: &str = "isopod-tunnel/1";
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum tunnels per node, which may reach this member under several addresses. A further one closes the oldest.
const PER_NODE_MAX: usize = 4;
/// Nodes allow 1,024 streams. The connection window covers them all, so that a stalled stream blocks no other.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 1024 * STREAM_WINDOW;

struct Tunnel {
    sender: SendRequest<Empty<Bytes>>,
    _close: DropGuard,
}

/// The open tunnels. A cheap handle.
#[derive(Clone)]
pub struct Tunnels {
    /// By node name, oldest first.
    open: watch::Sender<HashMap<String, Vec<Tunnel>>>,
    tasks: TaskTracker,
    stopping: CancellationToken,
}

impl Tunnels {
    /// `stopping` closes all tunnels.
    pub fn new(stopping: CancellationToken) -> Tunnels {
        Tunnels { open: watch::Sender::default(), tasks: TaskTracker::new(), stopping }
    }

    /// Whether a request is a tunnel upgrade.
    pub fn is_requested(headers: &HeaderMap) -> bool {
        headers.get(header::UPGRADE).is_some_and(|protocol| protocol == PROTOCOL)
    }

    /// Takes over a connection that is authenticated as `node`.
    pub fn accept(&self, node: &str, upgrade: OnUpgrade) -> Response<ResponseBody> {
        let (tunnels, node) = (self.clone(), node.to_owned());
        self.tasks.spawn(async move {
            let close = tunnels.stopping.child_token();
            let ended = close.run_until_cancelled(tunnels.drive(&node, upgrade, close.clone())).await;
            tracing::debug!(node, ?ended, "tunnel closed");
            tunnels.open.send_modify(|open| {
                let own = open.entry(node.clone()).or_default();
                own.retain(|tunnel| !tunnel.sender.is_closed());
                if own.is_empty() {
                    open.remove(&node);
                }
            });
        });
        let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
        response
    }

    async fn drive(&self, node: &str, upgrade: OnUpgrade, close: CancellationToken) -> hyper::Result<()> {
        let stream = upgrade.await?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(stream)
            .await?;
        self.open.send_modify(|open| {
            let own = open.entry(node.to_owned()).or_default();
            own.push(Tunnel { sender, _close: close.drop_guard() });
            if own.len() > PER_NODE_MAX {
                own.remove(0);
            }
        });
        connection.await
    }

    pub(super) fn has(&self, node: &str) -> bool {
        self.open.borrow().contains_key(node)
    }

    /// Returns once the node has a tunnel.
    pub(super) async fn opened(&self, node: &str) {
        // The sender is in `self`, so this cannot fail.
        drop(self.open.subscribe().wait_for(|open| open.contains_key(node)).await);
    }

    /// Opens a stream to the node's server through its newest tunnel.
    pub async fn connect(&self, node: &str) -> Result<Upgraded, BoxError> {
        let sender = self.open.borrow().get(node).and_then(|own| Some(own.last()?.sender.clone()));
        let mut sender = sender.ok_or("its tunnel has just closed")?;
        // The node ignores the target: a tunnel leads to its server only.
        let request = Request::connect("node:443").body(Empty::new())?;
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("its tunnel responded with {}", response.status()).into());
        }
        Ok(hyper::upgrade::on(response).await?)
    }
}
