//! Caches the objects that are read to start a container, under their API path. `null` records that one does not exist.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use kube::client::Body;
use tower::BoxError;

use super::{Cache, Inner};

const ABSENT: &str = "null";
const NOT_FOUND: &str = r#"{"status":"Failure","message":"not found","reason":"NotFound","code":404}"#;

impl Cache {
    /// A client that records what `client` reads. While restored pods wait for the API, it responds from the cache or
    /// fails at once, so that no container start waits for a timeout.
    pub fn reading(&self, client: &kube::Client) -> kube::Client {
        let client = client.clone();
        let Some(inner) = self.0.clone() else { return client };
        let service = tower::service_fn(move |request| send(Arc::clone(&inner), client.clone(), request));
        kube::Client::new(service, "default")
    }
}

async fn send(
    inner: Arc<Inner>,
    client: kube::Client,
    request: Request<Body>,
) -> Result<Response<Body>, BoxError> {
    let (path, is_read) = (request.uri().path().to_owned(), request.method() == Method::GET);
    if inner.restored.load(Relaxed) && inner.servers.all_failed() {
        let cached = if is_read { inner.get(path).await } else { None };
        let (status, json) = match cached.ok_or("no member is reachable, and the node has no cached copy")? {
            json if json == ABSENT => (StatusCode::NOT_FOUND, NOT_FOUND.to_owned()),
            json => (StatusCode::OK, json),
        };
        return Ok(Response::builder().status(status).body(Body::from(json.into_bytes()))?);
    }
    let (parts, body) = client.send(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    match parts.status {
        // In JSON a raw line break is only whitespace.
        StatusCode::OK if is_read => inner.set(path, Some(std::str::from_utf8(&body)?.replace('\n', " "))),
        StatusCode::NOT_FOUND if is_read => inner.set(path, Some(ABSENT.to_owned())),
        _ => {}
    }
    Ok(Response::from_parts(parts, Body::from(body)))
}
