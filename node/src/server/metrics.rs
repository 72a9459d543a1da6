//! Serves `/metrics` and its subpaths, `/stats/summary` and `/pods`.

use std::sync::Arc;

use http::header::{self, HeaderValue};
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

/// What there is to tell.
pub struct MetricSources {
    /// What pods and machine use.
    pub usage: Usage,
    /// What the node's parts count.
    pub registry: Registry,
    /// The machine.
    pub machine: Machine,
    /// Where the node keeps its data.
    pub data_dir: std::path::PathBuf,
    /// How probes went.
    pub(crate) probes: ProbeMetrics,
    /// The volumes of pods.
    pub volumes: Volumes,
    /// Knows the pods as a whole; the node keeps of them what it needs.
    pub api: kube::Client,
}

/// Answers a path below `/`, if it is one of these.
pub(super) async fn answer(
    numbers: &Arc<MetricSources>,
    path: &[&str],
    accept: &str,
) -> Option<Response<Body>> {
    let answer = match path {
        ["metrics"] => counted(numbers, accept).await,
        ["metrics", "probes"] => Ok(exposed(&[&numbers.probes.registry()], accept)),
        ["metrics", "cadvisor"] => detailed(numbers, accept).await,
        ["metrics", "resource"] => brief(numbers, accept).await,
        ["stats", "summary"] => summarized(numbers).await,
        ["pods"] => Ok(pods(numbers).await),
        _ => return None,
    };
    Some(answer.unwrap_or_else(|ended| text(StatusCode::SERVICE_UNAVAILABLE, ended.to_string())))
}

async fn counted(numbers: &MetricSources, accept: &str) -> Result<Response<Body>, ShuttingDown> {
    let mut now = Registry::default();
    let node_name = numbers.usage.node_name().to_owned();
    now.register_collector(Box::new(PodCollector { node_name, known: numbers.usage.pods().await? }));
    now.register_collector(Box::new(VolumeCollector(numbers.volumes.measured().await)));
    Ok(exposed(&[&numbers.registry, &now], accept))
}

async fn detailed(numbers: &MetricSources, accept: &str) -> Result<Response<Body>, ShuttingDown> {
    let mut containers = Registry::default();
    let round = numbers.usage.latest().await?;
    containers.register_collector(Box::new(CadvisorCollector { round, machine: numbers.machine.clone() }));
    let accept = accept.to_owned();
    // Files of the kernel are read.
    tokio::task::spawn_blocking(move || exposed(&[&containers], &accept)).await.map_err(|_| ShuttingDown)
}

async fn brief(numbers: &MetricSources, accept: &str) -> Result<Response<Body>, ShuttingDown> {
    let mut containers = Registry::default();
    let round = numbers.usage.latest().await?;
    let at = round.at;
    containers.register_collector(Box::new(ResourceCollector(round)));
    // metrics-server drops a sample that does not say when it was taken.
    Ok(encoded(encode(&[&containers]).map(|text| metrics::stamped(&text, at, accept)), accept))
}

async fn summarized(numbers: &MetricSources) -> Result<Response<Body>, ShuttingDown> {
    let round = numbers.usage.latest().await?;
    let storage = Storage::read(&numbers.data_dir);
    Ok(json(&summary::summary(numbers.usage.node_name(), &round, storage)))
}

/// A `v1.PodList`, by which collectors put labels to numbers.
async fn pods(numbers: &MetricSources) -> Response<Body> {
    let node = numbers.usage.node_name();
    let asked =
        http::Request::get(format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).body(Vec::new());
    let Ok(asked) = asked else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "the node has no proper name");
    };
    match numbers.api.request_text(asked).await {
        Ok(pods) => with_type(text(StatusCode::OK, pods), "application/json"),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("the API does not tell: {error}")),
    }
}

fn exposed(registries: &[&Registry], accept: &str) -> Response<Body> {
    encoded(encode(registries), accept)
}

fn encoded(counted: Result<String, std::fmt::Error>, accept: &str) -> Response<Body> {
    match counted.map(|counted| as_accepted(counted, accept)) {
        Ok((kind, counted)) => with_type(text(StatusCode::OK, counted), kind),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "metrics cannot be encoded"),
    }
}

fn json(told: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(told) {
        Ok(json) => with_type(text(StatusCode::OK, json), "application/json"),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn with_type(mut response: Response<Body>, kind: &'static str) -> Response<Body> {
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
