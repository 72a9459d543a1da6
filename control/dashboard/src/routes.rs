//! The routes under `/isopod/v1/dashboard/`. Each requires permission to list the objects that it summarizes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Query};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Router, extract};
use http::request::Parts;
use http::{StatusCode, header};
use isopod_auth::attributes::GROUP;
use isopod_auth::{Attributes, Decision, Identity, ResourceAttributes};
use isopod_raft_store::KeyRange;
use isopod_spec::registry::kind_of;
use isopod_spec::status::{GroupResource, Status};
use isopod_storage::stored::MetadataView;
use isopod_traffic::Client;
use k8s_openapi::api::core::v1::Namespace;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::history::{EdgeKey, RETENTION_MS, Rates};
use crate::pods::{PodState, PodSummary};
use crate::state::{State, now_ms};
use crate::timeline::{EntryKind, TimelineEntry, TimelineResponse};
use crate::why::ViewerSource;

/// The period over which the rates of edges are averaged.
const EDGE_WINDOW_MS: u64 = 14_000;

type Shared = extract::State<Arc<State>>;

pub(crate) fn router(state: Arc<State>) -> Router {
    Router::new()
        .route("/isopod/v1/dashboard/viewer", get(|state: Shared, call: Call| respond(viewer(state, call))))
        .route("/isopod/v1/dashboard/pods", get(|state: Shared, call: Call| respond(pods(state, call))))
        .route("/isopod/v1/dashboard/traffic", get(|state: Shared, call: Call| respond(traffic(state, call))))
        .route(
            "/isopod/v1/dashboard/timeline",
            get(|state: Shared, call: Call| respond(timeline(state, call))),
        )
        .route("/isopod/v1/dashboard/why", get(|state: Shared, call: Call| respond(why(state, call))))
        .fallback(|| async { error(&Status::no_such_resource()) })
        .with_state(state)
}

/// The query parameters of all routes.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Parameters {
    /// Empty for all namespaces.
    namespace: String,
    /// `pods`: list each pod, not only the counts.
    detail: bool,
    /// `traffic`: comma-separated Services of the namespace; empty for all.
    services: String,
    /// `traffic`: how far back the points go.
    seconds: Option<u32>,
    api_version: String,
    kind: String,
    name: String,
}

/// An authenticated request.
struct Call {
    viewer: Arc<Identity>,
    parameters: Parameters,
}

impl<S: Send + Sync> FromRequestParts<S> for Call {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Call, Response> {
        let Some(viewer) = parts.extensions.remove::<Arc<Identity>>() else {
            return Err(error(&Status::unauthorized()));
        };
        match Query::<Parameters>::try_from_uri(&parts.uri) {
            Ok(Query(parameters)) if parameters.namespace.contains('/') => {
                Err(error(&Status::bad_request("a namespace may not contain '/'")))
            }
            Ok(Query(parameters)) => Ok(Call { viewer, parameters }),
            Err(rejection) => Err(error(&Status::bad_request(rejection.body_text()))),
        }
    }
}

fn listing<'a>(resource: &'a str, namespace: &'a str) -> Attributes<'a> {
    Attributes::Resource(ResourceAttributes {
        verb: "list",
        resource,
        namespace,
        ..ResourceAttributes::default()
    })
}

impl Call {
    /// Fails unless the viewer may list `resource` in the requested namespace, or in all if there is none.
    async fn require(&self, state: &State, resource: &str) -> Result<(), Status> {
        match state
            .config
            .access
            .try_authorize(&self.viewer, &listing(resource, &self.parameters.namespace))
            .await?
        {
            Decision::Allow => Ok(()),
            Decision::Deny(reason) => {
                Err(Status::forbidden(GroupResource { group: "", resource }, "", &reason))
            }
        }
    }

    fn may_get_members(&self, state: &State) -> bool {
        let members = ResourceAttributes {
            verb: "get",
            group: GROUP,
            resource: "members",
            ..ResourceAttributes::default()
        };
        state.config.access.allows(&self.viewer, &Attributes::Resource(members))
    }

    fn includes(&self, namespace: &str) -> bool {
        self.parameters.namespace.is_empty() || self.parameters.namespace == namespace
    }
}

/// The viewer's identity and permissions. Fails without a quorum, so the page uses it as its heartbeat.
async fn viewer(state: Shared, call: Call) -> Result<Vec<u8>, Status> {
    let snapshot = state.config.objects.linearizable().await?;
    let may_list = |resource: &str, namespace: &str| {
        state.config.access.allows(&call.viewer, &listing(resource, namespace))
    };
    let range = KeyRange::prefix(kind_of::<Namespace>().prefix(None));
    let names = snapshot.range(&range).map(|(_, entry)| MetadataView::of(&entry.value).name);
    let namespaces: Vec<String> = names.filter(|name| may_list("pods", name)).collect();
    encode(&json!({
        "user": call.viewer.user,
        "namespaces": namespaces,
        "allNamespaces": may_list("pods", ""),
        "nodes": may_list("nodes", ""),
        "members": call.may_get_members(&state),
        "now": now_ms(),
    }))
}

#[derive(Default, Serialize)]
struct NodePods<'a> {
    counts: BTreeMap<PodState, usize>,
    /// Namespace, name and state.
    pods: Vec<(&'a str, &'a str, PodState)>,
}

/// The pods by node name; unscheduled ones have the empty name.
async fn pods(state: Shared, call: Call) -> Result<Vec<u8>, Status> {
    call.require(&state, "pods").await?;
    let Parameters { namespace, detail, .. } = call.parameters;
    let by_node = move |pods: &[Arc<PodSummary>]| {
        let mut nodes: BTreeMap<&str, NodePods<'_>> = BTreeMap::new();
        for pod in pods {
            let node = nodes.entry(pod.node.as_str()).or_default();
            *node.counts.entry(pod.state).or_default() += 1;
            node.pods.extend(detail.then_some((pod.namespace.as_str(), pod.name.as_str(), pod.state)));
        }
        serde_json::to_vec(&nodes).ok()
    };
    let snapshot = state.config.objects.linearizable().await?;
    let body = state.with_pods(snapshot, Some(namespace).filter(|name| !name.is_empty()), by_node).await;
    body.ok_or_else(|| Status::internal("failed to summarize pods"))
}

#[derive(Serialize)]
struct Point {
    at: i64,
    #[serde(flatten)]
    rates: Rates,
}

#[derive(Serialize)]
struct EdgeRates {
    #[serde(flatten)]
    key: EdgeKey,
    #[serde(flatten)]
    rates: Rates,
}

/// Rates over time of the selected Services, and current rates of the edges to and from the namespace.
async fn traffic(state: Shared, call: Call) -> Result<Vec<u8>, Status> {
    call.require(&state, "services").await?;
    let Parameters { namespace, services, seconds, .. } = &call.parameters;
    let services: Vec<&str> = services.split(',').filter(|name| !name.is_empty()).collect();
    let is_selected = |key: &EdgeKey| {
        call.includes(&key.namespace) && (services.is_empty() || services.contains(&key.service.as_str()))
    };
    let sees_all = state.config.access.allows(&call.viewer, &listing("pods", ""));
    let visible = |key: &EdgeKey| match &key.from {
        Client::Workload { namespace: caller, .. } if caller == namespace => Some(key.clone()),
        _ if !call.includes(&key.namespace) => None,
        // The viewer must not see the names of other tenants' workloads.
        Client::Workload { .. } if !sees_all => Some(EdgeKey { from: Client::Other, ..key.clone() }),
        _ => Some(key.clone()),
    };
    let (uptime, now) = (state.uptime_ms(), now_ms());
    let since = uptime.saturating_sub(seconds.map_or(RETENTION_MS, |seconds| u64::from(seconds) * 1000));
    let point =
        |(end, rates): (u64, Rates)| Point { at: now - uptime.saturating_sub(end).cast_signed(), rates };
    let history = state.history();
    let points: Vec<Point> = history.points(since, is_selected).into_iter().map(point).collect();
    let edges =
        history.edges(EDGE_WINDOW_MS, visible).into_iter().map(|(key, rates)| EdgeRates { key, rates });
    let edges: Vec<EdgeRates> = edges.collect();
    encode(&json!({
        "now": now,
        "points": points,
        "edges": edges,
        "missingNodes": history.missing_nodes,
        "truncated": history.is_truncated,
        "memoryBytes": namespace.is_empty().then(|| history.memory_bytes()),
    }))
}

async fn timeline(state: Shared, call: Call) -> Result<Vec<u8>, Status> {
    call.require(&state, "pods").await?;
    let sees_members = call.may_get_members(&state);
    let sees_nodes = state.config.access.allows(&call.viewer, &listing("nodes", ""));
    let is_visible = |entry: &&TimelineEntry| match entry.kind {
        EntryKind::Election => sees_members,
        EntryKind::NodeLost | EntryKind::NodeReady => sees_nodes,
        EntryKind::PodsReplaced => call.includes(&entry.namespace),
    };
    let now = now_ms();
    let entries = state.timeline().recent(now).filter(is_visible).cloned().collect();
    encode(&TimelineResponse { since: now - state.uptime_ms().cast_signed(), entries })
}

async fn why(state: Shared, call: Call) -> Result<Vec<u8>, Status> {
    let Parameters { api_version, kind, namespace, name, .. } = &call.parameters;
    let source = ViewerSource { config: &state.config, viewer: Arc::clone(&call.viewer) };
    let namespace = if namespace.is_empty() { "default" } else { namespace.as_str() };
    let sentences = Box::pin(source.explain(api_version, kind, namespace, name)).await?;
    encode(&json!({ "sentences": sentences }))
}

fn encode(body: &impl Serialize) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(body).map_err(Status::internal)
}

async fn respond(body: impl Future<Output = Result<Vec<u8>, Status>>) -> Response {
    body.await.map_or_else(|status| error(&status), |body| json_response(StatusCode::OK, body))
}

pub(crate) fn error(status: &Status) -> Response {
    json_response(
        StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        status.to_json(),
    )
}

fn json_response(code: StatusCode, body: Vec<u8>) -> Response {
    (code, [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")], body)
        .into_response()
}
