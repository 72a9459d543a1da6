//! Serves `/traffic` and its subpaths, which `isopod_traffic` describes.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::routing::{get, post};
use bytes::Bytes;
use http::{Response, StatusCode};
use isopod_node_streams::response::{Body, text};
use isopod_proxy::activity::Activity;
use isopod_traffic::REPORT_PATH;
use isopod_traffic::idle::{DEMAND_PATH, IDLE_PATH, IdleCheck};
use serde::Deserialize;

use super::metrics::json;

const CHECKS_BYTES_MAX: usize = 16 << 20;

#[derive(Deserialize)]
struct Parameters {
    namespace: Option<String>,
    after: Option<u64>,
}

pub(super) fn router(activity: Activity) -> Router {
    Router::new()
        .route(REPORT_PATH, get(report))
        .route(DEMAND_PATH, get(demand))
        .route(IDLE_PATH, post(idle).layer(DefaultBodyLimit::max(CHECKS_BYTES_MAX)))
        .with_state(activity)
}

async fn report(State(activity): State<Activity>, Query(parameters): Query<Parameters>) -> Response<Body> {
    json(&activity.report(parameters.namespace.as_deref()))
}

async fn demand(State(activity): State<Activity>, Query(parameters): Query<Parameters>) -> Response<Body> {
    json(&activity.demand(parameters.after).await)
}

async fn idle(State(activity): State<Activity>, body: Bytes) -> Response<Body> {
    match serde_json::from_slice::<Vec<IdleCheck>>(&body) {
        Ok(checks) => json(&checks.iter().map(|check| activity.check(check)).collect::<Vec<_>>()),
        Err(error) => text(StatusCode::BAD_REQUEST, format!("failed to parse the idle checks: {error}")),
    }
}
