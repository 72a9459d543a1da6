//! Serves `/metrics` and its subpaths, `/stats/summary` and `/pods`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use isopod_agent::metrics::containers::{CadvisorCollector, ResourceCollector};
use isopod_agent::metrics::{PodCollector, summary};
use isopod_agent::probe::metrics::ProbeMetrics;
use isopod_agent::usage::{ShuttingDown, Usage};
use isopod_node_pod::machine::{Machine, Storage};
use isopod_node_pod::metrics::text as encode;
use isopod_node_streams::response::{Body, text};
use isopod_node_volumes::Volumes;
use isopod_node_volumes::metrics::VolumeCollector;
use isopod_spec::exposition::as_accepted;
use prometheus_client::registry::Registry;
use serde::Serialize;

use crate::metrics;

/// The sources of the node's metrics.
pub struct MetricSources {
    /// The resource usage of the pods and the machine.
    pub usage: Usage,
    /// The metrics of the node's components.
    pub registry: Registry,
    /// The machine.
    pub machine: Machine,
    /// The node's data directory.
    pub data_dir: std::path::PathBuf,
    /// Probe results.
    pub(crate) probes: ProbeMetrics,
    /// The volumes of pods.
    pub volumes: Volumes,
    /// The API client for fetching complete pods, since the node stores only the fields that it needs.
    pub api: kube::Client,
}

type Sources = State<Arc<MetricSources>>;

pub(super) fn router(sources: MetricSources) -> Router {
    Router::new()
        .route("/metrics", get(node))
        .route("/metrics/probes", get(probes))
        .route("/metrics/cadvisor", get(cadvisor))
        .route("/metrics/resource", get(resource))
        .route("/stats/summary", get(stats_summary))
        .route("/pods", get(pods))
        .with_state(Arc::new(sources))
}

/// The node is shutting down, so its pods are unavailable.
struct Unavailable;

impl From<ShuttingDown> for Unavailable {
    fn from(_: ShuttingDown) -> Self {
        Self
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> axum::response::Response {
        text(StatusCode::SERVICE_UNAVAILABLE, ShuttingDown.to_string()).into_response()
    }
}

fn accept(headers: &HeaderMap) -> &str {
    headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default()
}

async fn probes(State(sources): Sources, headers: HeaderMap) -> Response<Body> {
    exposed(&[&sources.probes.registry()], accept(&headers))
}

async fn node(State(sources): Sources, headers: HeaderMap) -> Result<Response<Body>, Unavailable> {
    let mut now = Registry::default();
    let node_name = sources.usage.node_name().to_owned();
    now.register_collector(Box::new(PodCollector { node_name, known: sources.usage.pods().await? }));
    now.register_collector(Box::new(VolumeCollector(sources.volumes.measured().await)));
    Ok(exposed(&[&sources.registry, &now], accept(&headers)))
}

async fn cadvisor(State(sources): Sources, headers: HeaderMap) -> Result<Response<Body>, Unavailable> {
    let mut containers = Registry::default();
    let round = sources.usage.latest().await?;
    containers.register_collector(Box::new(CadvisorCollector { round, machine: sources.machine.clone() }));
    // This reads kernel files, which blocks.
    tokio::task::spawn_blocking(move || exposed(&[&containers], accept(&headers)))
        .await
        .map_err(|_| Unavailable)
}

async fn resource(State(sources): Sources, headers: HeaderMap) -> Result<Response<Body>, Unavailable> {
    let mut containers = Registry::default();
    let round = sources.usage.latest().await?;
    let (at, accept) = (round.at, accept(&headers));
    containers.register_collector(Box::new(ResourceCollector(round)));
    // metrics-server drops samples without a timestamp.
    Ok(encoded(encode(&[&containers]).map(|text| metrics::stamped(&text, at, accept)), accept))
}

async fn stats_summary(State(sources): Sources) -> Result<Response<Body>, Unavailable> {
    let round = sources.usage.latest().await?;
    let storage = Storage::read(&sources.data_dir);
    Ok(json(&summary::summary(sources.usage.node_name(), &round, storage)))
}

/// Serves a `v1.PodList`, which collectors use to label metrics.
async fn pods(State(sources): Sources) -> Response<Body> {
    let node = sources.usage.node_name();
    let request =
        http::Request::get(format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).body(Vec::new());
    let Ok(request) = request else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "the node's name is invalid");
    };
    match sources.api.request_text(request).await {
        Ok(pods) => with_type(text(StatusCode::OK, pods), "application/json"),
        Err(error) => {
            text(StatusCode::SERVICE_UNAVAILABLE, format!("failed to list the node's pods: {error}"))
        }
    }
}

fn exposed(registries: &[&Registry], accept: &str) -> Response<Body> {
    encoded(encode(registries), accept)
}

fn encoded(counted: Result<String, std::fmt::Error>, accept: &str) -> Response<Body> {
    match counted.map(|counted| as_accepted(counted, accept)) {
        Ok((kind, counted)) => with_type(text(StatusCode::OK, counted), kind),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "failed to encode metrics"),
    }
}

pub(super) fn json(value: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(json) => with_type(text(StatusCode::OK, json), "application/json"),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn with_type(mut response: Response<Body>, kind: &'static str) -> Response<Body> {
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
