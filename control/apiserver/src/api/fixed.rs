//! The routes outside the Kubernetes API: version, health checks, metrics and OpenID discovery.
//!
//! Requests arrive authenticated and authorized, and responses are compressed and counted like any other. Requests for
//! objects never reach this router.

use std::sync::{Arc, LazyLock};

use axum::body::{Body, to_bytes};
use axum::extract::{Path, RawQuery, Request};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::{HeaderMap, header};
use isopod_spec::status::Status;
use tower::ServiceExt as _;

use super::call::Call;
use super::health::{self, Probe};
use super::query::Query;
use super::reply::{Content, Reply};
use super::{Api, discovery, openid};

type Shared = Extension<Arc<Api>>;

static ROUTER: LazyLock<Router> = LazyLock::new(|| {
    let router = Router::new()
        .route("/version", get(|Extension(api): Shared| async move { discovery::version(&api.build) }))
        .route("/metrics", get(metrics))
        .route("/.well-known/openid-configuration", get(|| async { openid::configuration() }))
        .route(
            "/openid/v1/jwks",
            get(|Extension(api): Shared| async move { openid::keys(api.access.tokens().key()) }),
        );
    Probe::ALL.into_iter().fold(router, |router, probe| {
        let handler = get(move |api: Shared, check: Option<Path<String>>, query: RawQuery| {
            health(probe, api, check, query)
        });
        router
            .route(&format!("/{}", probe.name()), handler.clone())
            .route(&format!("/{}/{{check}}", probe.name()), handler)
    })
});

/// Whether a path bypasses the fairness queues: an overloaded member must still report its health.
pub(crate) fn is_exempt(path: &str) -> bool {
    let first = path.split('/').nth(1).unwrap_or_default();
    first == "version" || Probe::ALL.iter().any(|probe| probe.name() == first)
}

/// Handles a GET or HEAD request. A trailing slash is ignored.
pub(crate) async fn respond(api: &Arc<Api>, call: &Call) -> Result<Reply, Status> {
    let path = call.path.strip_suffix('/').unwrap_or(&call.path);
    let uri = format!("{path}?{}", call.uri.query().unwrap_or_default());
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = uri.parse().map_err(|_| Status::no_such_resource())?;
    *request.headers_mut() = call.headers.clone();
    request.extensions_mut().insert(Arc::clone(api));
    let Ok(response) = ROUTER.clone().oneshot(request).await;
    let (mut parts, body) = response.into_parts();
    // Only the router's own 404 has no content type.
    let content_type = parts.headers.remove(header::CONTENT_TYPE).ok_or_else(Status::no_such_resource)?;
    parts.headers.remove(header::CONTENT_LENGTH);
    let body = to_bytes(body, usize::MAX).await.map_err(Status::internal)?;
    let reply = Reply::of(parts.status, content_type, Content::Whole(body));
    Ok(parts.headers.iter().fold(reply, |reply, (name, value)| reply.with(name.clone(), value.clone())))
}

async fn metrics(Extension(api): Shared, headers: HeaderMap) -> Reply {
    api.metrics
        .answer(headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default())
}

async fn health(
    probe: Probe,
    Extension(api): Shared,
    check: Option<Path<String>>,
    RawQuery(query): RawQuery,
) -> Reply {
    let check = check.as_ref().map(|Path(check)| check.as_str());
    health::answer(&api, probe, check, &Query::parse(query.as_deref())).await
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let body = match self.content {
            Content::Whole(bytes) => Body::from(bytes),
            Content::Chunks(stream) | Content::Live(stream) => Body::from_stream(stream),
        };
        let mut headers: HeaderMap = self.headers.into_iter().collect();
        headers.insert(header::CONTENT_TYPE, self.content_type);
        (self.code, headers, body).into_response()
    }
}
