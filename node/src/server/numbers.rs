//! What the node has measured: `/metrics` and what lies below it, and `/stats/summary`; and `/pods`, the pods that it is about.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use isopod_spec::exposition::as_accepted;
use prometheus_client::registry::Registry;
use serde::Serialize;

use super::{Body, text};
use crate::machine::{Machine, Storage};
use crate::metrics::containers::{Brief, Detailed};
use crate::metrics::kubelet::Pods;
use crate::metrics::probes::Probes;
use crate::metrics::{self, summary};
use crate::usage::{Ended, Usage};
use crate::volumes::Volumes;

/// What there is to tell.
pub struct Numbers {
    /// What pods and machine use.
    pub usage: Usage,
    /// What the node's parts count.
    pub registry: Registry,
    /// The machine.
    pub machine: Machine,
    /// Where the node keeps its data.
    pub data_dir: std::path::PathBuf,
    /// How probes went.
    pub(crate) probes: Probes,
    /// The volumes of pods.
    pub volumes: Volumes,
    /// Knows the pods as a whole; the node keeps of them what it needs.
    pub api: kube::Client,
}

/// Answers a path below `/`, if it is one of these.
pub(super) async fn answer(numbers: &Arc<Numbers>, path: &[&str], accept: &str) -> Option<Response<Body>> {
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

async fn counted(numbers: &Numbers, accept: &str) -> Result<Response<Body>, Ended> {
    let mut now = Registry::default();
    let node_name = numbers.usage.node_name().to_owned();
    now.register_collector(Box::new(Pods { node_name, known: numbers.usage.pods().await? }));
    now.register_collector(Box::new(metrics::volumes::Volumes(numbers.volumes.measured().await)));
    Ok(exposed(&[&numbers.registry, &now], accept))
}

async fn detailed(numbers: &Numbers, accept: &str) -> Result<Response<Body>, Ended> {
    let mut containers = Registry::default();
    let round = numbers.usage.latest().await?;
    containers.register_collector(Box::new(Detailed { round, machine: numbers.machine.clone() }));
    let accept = accept.to_owned();
    // Files of the kernel are read.
    tokio::task::spawn_blocking(move || exposed(&[&containers], &accept)).await.map_err(|_| Ended)
}

async fn brief(numbers: &Numbers, accept: &str) -> Result<Response<Body>, Ended> {
    let mut containers = Registry::default();
    let round = numbers.usage.latest().await?;
    let at = round.at;
    containers.register_collector(Box::new(Brief(round)));
    // metrics-server drops a sample that does not say when it was taken.
    Ok(encoded(metrics::text(&[&containers]).map(|text| metrics::stamped(&text, at, accept)), accept))
}

async fn summarized(numbers: &Numbers) -> Result<Response<Body>, Ended> {
    let round = numbers.usage.latest().await?;
    let storage = Storage::read(&numbers.data_dir);
    Ok(json(&summary::summary(numbers.usage.node_name(), &round, storage)))
}

/// A `v1.PodList`, by which collectors put labels to numbers.
async fn pods(numbers: &Numbers) -> Response<Body> {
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
    encoded(metrics::text(registries), accept)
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
