//! The member's API listener: accepts TLS connections, identifies callers and routes requests.
//!
//! Everything that a client can prolong or grow is limited: connections, unauthenticated connections, the handshake,
//! headers, streams per connection, unread responses and idle time.

mod activity;
mod audit;
mod coalesce;
mod connection;
mod key_value;
pub(crate) mod registry;
mod stall;
mod write_timeout;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use isopod_apiserver::api::{self, Api};
use isopod_auth::attributes::of_isopod_path;
use isopod_auth::identity::ANONYMOUS;
use isopod_auth::{Access, Attributes, Decision, Identity};
use isopod_cluster::membership::{self, Membership};
use isopod_cluster::unauthenticated::UnauthenticatedLimit;
use isopod_dashboard::Dashboard;
use isopod_kubelet_client::body::{BoxError, ResponseBody};
use isopod_kubelet_client::tunnels::Tunnels;
use isopod_registry::Registry;
use isopod_spec::status::Status;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent connections, if the descriptor limit allows. Each uses some tens of kilobytes; further ones wait
/// in the kernel's backlog.
const CONNECTIONS_MAX: usize = 16_384;
/// Maximum unauthenticated connections: in their handshake, or anonymous.
const UNAUTHENTICATED_MAX: usize = 1024;
/// Grace period for requests in flight when the member stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The request handlers of a connection.
pub(crate) struct Handlers {
    pub(crate) api: Arc<Api>,
    pub(crate) access: Access,
    pub(crate) audit: Option<isopod_audit::AuditLog>,
    pub(crate) dashboard: Dashboard,
    pub(crate) registry: Registry,
    pub(crate) key_value: isopod_kv::KeyValue,
    pub(crate) membership: Arc<Membership>,
    pub(crate) backups: isopod_backup::Source,
    pub(crate) upgrades: membership::upgrade::Upgrades,
    /// The routes under `/isopod/v1/`.
    pub(crate) routes: Router,
}

/// Serves until `shutdown`, then lets requests in flight finish for a short while.
pub(crate) async fn run(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    handlers: Arc<Handlers>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let (log, stop) = (handlers.audit.clone(), shutdown.child_token());
    let accepting = async {
        let _guard = stop.drop_guard_ref();
        accept(listener, tls, handlers, shutdown).await
    };
    let Some(log) = log else { return accepting.await };
    let (accepted, ()) = tokio::join!(accepting, log.clone().run(stop.clone()));
    log.close().await;
    accepted
}

async fn accept(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    handlers: Arc<Handlers>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let acceptor = TlsAcceptor::from(tls);
    let room = Arc::new(Semaphore::new(connections_max()));
    let unauthenticated = UnauthenticatedLimit::new(UNAUTHENTICATED_MAX);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&room).acquire_owned().await.expect("the semaphore is never closed");
        // Cancel-safe: `accept` loses no connection when dropped.
        let accepted = tokio::select! {
            accepted = isopod_http::try_accept(&listener) => accepted,
            () = shutdown.cancelled() => break,
        };
        let (stream, peer) = accepted?;
        let (acceptor, handlers, shutdown) = (acceptor.clone(), Arc::clone(&handlers), shutdown.clone());
        let slot = unauthenticated.enter();
        connections.spawn(async move {
            connection::run(stream, peer, &acceptor, handlers, slot, shutdown).await;
            drop(permit);
        });
    }
    // New connections are now refused immediately, instead of waiting for a response that never comes.
    drop(listener);
    let drained =
        tokio::time::timeout(DRAIN_TIMEOUT, async { while connections.join_next().await.is_some() {} });
    if drained.await.is_err() {
        tracing::info!(open = connections.len(), "drain timeout expired; closing the remaining connections");
    }
    connections.shutdown().await;
    Ok(())
}

/// Raises the open file limit to its maximum, and reserves half of it for other uses than connections: a store that
/// cannot open a file stops.
fn connections_max() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if limit.current != limit.maximum && setrlimit(Resource::Nofile, wanted).is_ok() {
        limit = wanted;
    }
    let files = limit.current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
    let max = CONNECTIONS_MAX.min(files / 2);
    if max < CONNECTIONS_MAX {
        tracing::info!(max, "connection limit reduced: the open file limit is low");
    }
    max
}

/// An API client for callers in this process: the same responses without a connection.
pub struct InProcessClient {
    pub(crate) handlers: Arc<Handlers>,
    pub(crate) identity: Arc<Identity>,
}

impl InProcessClient {
    /// Handles a request. Never fails: errors become responses.
    pub fn answer(&self, request: Request<Full<Bytes>>) -> BoxFuture<'static, Response<ResponseBody>> {
        answer(&self.handlers, Arc::clone(&self.identity), request)
    }
}

/// Handles one request. Boxed, so that the connection's future does not embed the future of every verb.
fn answer<B>(
    handlers: &Handlers,
    identity: Arc<Identity>,
    request: Request<B>,
) -> BoxFuture<'static, Response<ResponseBody>>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
    B::Error: Into<BoxError> + Send,
{
    let path = request.uri().path();
    let is_registry = path == "/v2" || path.starts_with("/v2/");
    let is_membership = path.starts_with("/isopod/");
    if !handlers.access.is_synchronized() && needs_state(&request) {
        let message =
            "this member is receiving the cluster's state from the others; retry, or use another member";
        return std::future::ready(unavailable(message)).boxed();
    }
    // Without this, a node's watches would resume here and miss what the majority writes.
    if identity.node().is_some()
        && handlers.membership.presence.is_isolated()
        && !is_registry
        && !Tunnels::is_requested(request.headers())
    {
        return std::future::ready(membership::serve::isolated()).boxed();
    }
    if Dashboard::serves(path) {
        return handlers.dashboard.handle(identity, request);
    }
    if let Some(route) = isopod_kv::Route::parse(request.method(), path) {
        let (access, api) = (handlers.access.clone(), handlers.key_value.clone());
        return key_value::handle(access, api, identity, route, request).boxed();
    }
    if is_registry {
        return registry::handle(handlers.access.clone(), handlers.registry.clone(), identity, request)
            .boxed();
    }
    if !is_membership {
        if identity.node().is_some()
            && request.uri().query().is_some_and(|query| query.contains("watch=true"))
        {
            let presence = handlers.membership.presence.clone();
            let response = api::handle(Arc::clone(&handlers.api), identity, request);
            return response.map(move |response| response.map(|body| presence.until_isolated(body))).boxed();
        }
        return api::handle(Arc::clone(&handlers.api), identity, request).boxed();
    }
    administer(handlers.access.clone(), handlers.routes.clone(), identity, request).boxed()
}

/// False for requests about the member itself.
fn needs_state<B>(request: &Request<B>) -> bool {
    let uri = request.uri();
    let is_probe =
        matches!(uri.path().split('/').nth(1), Some("healthz" | "livez" | "readyz" | "version" | "metrics"));
    let is_own_status = uri.path() == membership::upgrade::STATUS && uri.query() == Some("from=here");
    let is_tunnel =
        uri.path().starts_with(membership::protocol::NODES) && Tunnels::is_requested(request.headers());
    !(is_probe || is_own_status || is_tunnel)
}

fn unavailable(message: &str) -> Response<ResponseBody> {
    let mut response = membership::serve::error(Status::unavailable(message));
    response.headers_mut().insert(http::header::RETRY_AFTER, 1.into());
    response
}

/// Authorizes and routes a request below `/isopod/`.
async fn administer<B>(
    access: Access,
    routes: Router,
    identity: Arc<Identity>,
    request: Request<B>,
) -> Response<ResponseBody>
where
    B: http_body::Body<Data = Bytes> + Send + Sync + 'static,
    B::Error: Into<BoxError>,
{
    let method = request.method().clone();
    let is_open = membership::serve::is_open(&method, request.uri().path());
    let mut is_known = false;
    let decision = match access.identify(&identity, request.headers()).await {
        Ok(caller) => {
            let path = request.uri().path();
            is_known = caller.user != ANONYMOUS;
            let attributes = Attributes::Resource(of_isopod_path(&method, path));
            access.try_authorize(&caller, &attributes).await
        }
        Err(status) if status.code == StatusCode::SERVICE_UNAVAILABLE.as_u16() => Err(status),
        Err(status) => Ok(Decision::Deny(status.message)),
    };
    let mut response = match decision {
        Err(status) => unavailable(&status.message),
        Ok(Decision::Deny(reason)) if !is_open => membership::serve::denied(&reason),
        _ => membership::serve::handle(routes, identity, request).await,
    };
    if is_known {
        response.extensions_mut().insert(api::Authenticated);
    }
    response
}

#[cfg(test)]
mod tests;
