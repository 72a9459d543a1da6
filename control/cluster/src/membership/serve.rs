//! The routes of the membership API under `/isopod/v1/`. Errors are Kubernetes `Status` objects, which every client can
//! display. The listener authenticates and authorizes a request before it reaches the router.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, RawQuery, Request, State};
use axum::routing::{delete, get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::upgrade::OnUpgrade;
use isopod_auth::Identity;
use isopod_kubelet_client::body::{BoxError, ResponseBody};
use isopod_kubelet_client::tunnels::Tunnels;
use isopod_spec::status::{GroupResource, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tower::ServiceExt as _;

use super::protocol::{
    CLUSTER_VERSION, HandOver, JOIN, LEADER, MEMBERS, NODES, NodeRequest, RenewalRequest, SNAPSHOT,
};
use super::{Membership, join, snapshot, version};

/// A join request has a token, a name and two addresses.
const BODY_BYTES_MAX: usize = 16 << 10;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);

type Shared = State<Arc<Membership>>;

/// The membership routes. Other routes under `/isopod/v1/` can be merged into it.
pub fn router(membership: Arc<Membership>) -> Router {
    let not_found = || async { error(Status::no_such_resource()) };
    Router::new()
        .route(JOIN, post(join))
        .route(NODES, post(enroll))
        .route("/isopod/v1/nodes/{node}/connection", get(connect))
        .route("/isopod/v1/nodes/{node}/certificates", post(renew))
        .route(LEADER, post(transfer_leadership))
        .route(SNAPSHOT, get(save))
        .route(MEMBERS, get(list))
        .route("/isopod/v1/members/{member}", delete(remove))
        .route("/isopod/v1/members/{member}/promote", post(promote))
        .method_not_allowed_fallback(not_found)
        .fallback(not_found)
        .with_state(membership)
}

/// Routes an authorized request. `peer`, the identity in the connection's certificate, becomes a request extension.
pub async fn handle<B>(
    router: Router,
    peer: Arc<Identity>,
    mut request: http::Request<B>,
) -> Response<ResponseBody>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    // axum would run the GET handler, but HEAD is not authorized as `get`.
    if request.method() == Method::HEAD {
        return error(Status::no_such_resource());
    }
    request.extensions_mut().insert(peer);
    let Ok(response) = router.oneshot(request.map(Body::new)).await;
    response.map(|body| body.map_err(axum::Error::into_inner).boxed_unsync())
}

async fn join(State(membership): Shared, Json(body): Json<join::Body>) -> Response<ResponseBody> {
    let response =
        membership.admit(body.versioned.request, body.versioned.max_cluster_version, &body.intent).await;
    respond(response.map(|response| {
        let mut body = serde_json::json!(response);
        body[CLUSTER_VERSION] = version::current(&membership.store.snapshot()).0.into();
        body
    }))
}

async fn enroll(State(membership): Shared, Json(request): Json<NodeRequest>) -> Response<ResponseBody> {
    respond(membership.enroll(request).await)
}

async fn connect(
    State(membership): Shared,
    Extension(peer): Extension<Arc<Identity>>,
    Name(node): Name,
    mut request: Request,
) -> Response<ResponseBody> {
    if !Tunnels::is_requested(request.headers()) {
        return membership.presence.connect(&node);
    }
    if peer.node() != Some(node.as_str()) {
        return denied("only a node itself may open its tunnel");
    }
    match request.extensions_mut().remove::<OnUpgrade>() {
        Some(upgrade) => membership.presence.tunnels().accept(&node, upgrade),
        None => error(Status::bad_request("a tunnel needs HTTP/1.1")),
    }
}

async fn renew(
    State(membership): Shared,
    Name(node): Name,
    Json(request): Json<RenewalRequest>,
) -> Response<ResponseBody> {
    respond(membership.renew(&node, &request).await)
}

async fn transfer_leadership(
    State(membership): Shared,
    Json(request): Json<HandOver>,
) -> Response<ResponseBody> {
    respond(membership.hand_over(request).await)
}

async fn save(State(membership): Shared) -> Response<ResponseBody> {
    snapshot::stream_snapshot(membership.store.clone())
}

async fn list(State(membership): Shared, RawQuery(query): RawQuery) -> Response<ResponseBody> {
    respond(Ok(match query.as_deref() {
        Some("from=here") => membership.list_here(),
        _ => membership.list().await,
    }))
}

async fn remove(State(membership): Shared, Name(member): Name) -> Response<ResponseBody> {
    respond(membership.remove(&member).await)
}

async fn promote(State(membership): Shared, Name(member): Name) -> Response<ResponseBody> {
    respond(membership.promote(&member).await)
}

/// A route's one path parameter. Unlike [`Path`], it rejects with a `Status`.
struct Name(String);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = Response<ResponseBody>;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Name, Self::Rejection> {
        let name = Path::<String>::from_request_parts(parts, state).await;
        name.map(|Path(name)| Name(name)).map_err(|cause| error(Status::bad_request(cause.body_text())))
    }
}

/// A JSON body, limited in size and time. Unlike axum's extractor, it needs no `Content-Type` and rejects with a `Status`.
struct Json<T>(T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = Response<ResponseBody>;

    async fn from_request(request: Request, _: &S) -> Result<Json<T>, Self::Rejection> {
        read(request.into_body()).await.map(Json).map_err(error)
    }
}

async fn read<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let collected = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let body = collected
        .map_err(|_| Status::timeout("timed out reading the request body", 1))?
        .map_err(|error| Status::bad_request(format!("failed to read the request body: {error}")))?;
    serde_json::from_slice(&body.to_bytes())
        .map_err(|error| Status::bad_request(format!("invalid request body: {error}")))
}

pub(super) fn respond(result: Result<impl Serialize, Status>) -> Response<ResponseBody> {
    result.map_or_else(error, |body| {
        json(StatusCode::OK, serde_json::to_vec(&body).expect("a response has only strings and numbers"))
    })
}

/// A `Status` as a response.
pub fn error(status: Status) -> Response<ResponseBody> {
    json(StatusCode::from_u16(status.code).unwrap_or_default(), status.to_json())
}

/// Whether the route needs no authenticated caller, because the join token authorizes it.
pub fn is_open(method: &Method, path: &str) -> bool {
    method == Method::POST && (path == JOIN || path == NODES)
}

/// The response to an unauthorized caller.
pub fn denied(why: &str) -> Response<ResponseBody> {
    let status = Status::forbidden(GroupResource { group: "", resource: "" }, "", why);
    json(StatusCode::FORBIDDEN, status.to_json())
}

/// The response that makes a node switch to another member.
pub fn isolated() -> Response<ResponseBody> {
    json(StatusCode::SERVICE_UNAVAILABLE, Status::unavailable("this member has no quorum").to_json())
}

fn json(code: StatusCode, body: Vec<u8>) -> Response<ResponseBody> {
    let body = Full::new(Bytes::from(body)).map_err(|error: std::convert::Infallible| match error {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
