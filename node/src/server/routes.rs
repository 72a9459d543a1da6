//! The routes of the node's server.

use std::io;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::middleware::map_request;
use axum::routing::{any, delete, get};
use http::{Method, Response, StatusCode};
use isopod_node_pod::logs::Logs;
use isopod_node_streams::exec::{Streams, Verb};
use isopod_node_streams::port_forward::PortForwarder;
use isopod_node_streams::response::{Body, text};
use isopod_node_volumes::Claims;

use super::log;
use super::metrics::{self, MetricSources};

/// The routes for authorized clients.
pub(super) fn router(
    logs: Logs,
    claims: Claims,
    sources: MetricSources,
    forwarder: PortForwarder,
    streams: Streams,
) -> Router {
    let pod_proxy = any(pod_proxy).with_state(forwarder.clone());
    Router::new()
        .route("/healthz", get(async || text(StatusCode::OK, "ok")))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(log::read).with_state(logs))
        .route("/exec/{namespace}/{pod}/{container}", get(stream).with_state((streams.clone(), Verb::Exec)))
        .route("/attach/{namespace}/{pod}/{container}", get(stream).with_state((streams, Verb::Attach)))
        .route("/portForward/{namespace}/{pod}/{uid}/{address}", get(port_forward).with_state(forwarder))
        .route("/volumes/{*name}", delete(remove_volume).with_state(claims))
        .merge(metrics::router(sources))
        .method_not_allowed_fallback(async || not_found())
        .fallback(async || not_found())
        .layer(map_request(screen))
        // Added after the layer, which must not apply: any method and path may be proxied to a pod.
        .route("/podProxy/", pod_proxy.clone())
        .route("/podProxy/{*target}", pod_proxy)
}

/// The routes for any other client.
pub(super) fn forbidden() -> Router {
    Router::new().fallback(async || {
        text(StatusCode::FORBIDDEN, "this certificate is not authorized to access the node")
    })
}

/// Rejects other methods than GET and DELETE, and paths with escapes. No valid name needs one, and decoding it could
/// put a slash into a file name.
async fn screen(request: Request) -> Result<Request, Response<Body>> {
    if ![Method::GET, Method::DELETE].contains(request.method()) {
        return Err(text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed"));
    }
    if request.uri().path().contains('%') {
        return Err(not_found());
    }
    Ok(request)
}

fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "no such path")
}

async fn stream(
    State((streams, verb)): State<(Streams, Verb)>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    mut request: Request,
) -> Response<Body> {
    streams.answer(verb, (&namespace, &pod, &container), &mut request)
}

async fn port_forward(
    State(forwarder): State<PortForwarder>,
    Path((namespace, pod, uid, address)): Path<(String, String, String, String)>,
    mut request: Request,
) -> Response<Body> {
    forwarder.answer((&namespace, &pod, &uid), &address, &mut request)
}

async fn pod_proxy(State(forwarder): State<PortForwarder>, request: Request) -> Response<Body> {
    forwarder.hand_on(request).await
}

/// Removes the directory of a released volume.
async fn remove_volume(State(claims): State<Claims>, Path(name): Path<String>) -> Response<Body> {
    let removed = tokio::task::spawn_blocking(move || claims.remove(&name)).await;
    match removed.map_err(io::Error::other).flatten() {
        Ok(()) => text(StatusCode::OK, "removed"),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            text(StatusCode::BAD_REQUEST, error.to_string())
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
