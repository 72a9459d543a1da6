//! A plain HTTP server on the loopback address that forwards the dashboard's requests to the cluster.
//!
//! Browsers trust that address without a certificate. The page's files are public; every other request needs the
//! session token and must come from the page itself.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::client::Body;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::session::Session;
use super::upstream::Upstream;
use crate::client::Connection;

/// `POST` signs in with the link's code as the bearer token; `DELETE` signs out.
const SESSION_PATH: &str = "/ui/session";
/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 128;
/// The largest WebAssembly artifact that a node runs.
const BODY_BYTES_MAX: usize = 128 << 20;
/// The request headers that are forwarded. Credentials and impersonation come from the kubeconfig alone.
const FORWARDED: [HeaderName; 4] =
    [header::ACCEPT, header::ACCEPT_ENCODING, header::CONTENT_TYPE, header::IF_NONE_MATCH];

/// A bound gateway; [`Gateway::run`] serves it.
pub(crate) struct Gateway {
    listener: TcpListener,
    link: String,
    shared: Arc<Shared>,
}

struct Shared {
    session: Mutex<Session>,
    upstream: Upstream,
}

impl Gateway {
    /// Listens on a loopback address. The cluster is not contacted before the first request.
    pub(crate) async fn bind(
        address: SocketAddr,
        connection: Connection,
        link_ttl: Duration,
    ) -> anyhow::Result<Gateway> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen on {address} for the dashboard"))?;
        let (session, code) = Session::new(SystemTime::now(), link_ttl);
        // Browsers do not send the fragment, so the code stays out of logs and Referer headers.
        let link = format!("http://{}/ui/#code={code}", listener.local_addr()?);
        let shared = Arc::new(Shared { session: Mutex::new(session), upstream: Upstream::new(connection) });
        Ok(Gateway { listener, link, shared })
    }

    /// The link that signs one browser in.
    pub(crate) fn link(&self) -> &str {
        &self.link
    }

    /// Serves until the future is dropped.
    pub(crate) async fn run(self) {
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            let (stream, _) = isopod_http::accept(&self.listener).await;
            connections.spawn(serve(stream, Arc::clone(&self.shared)));
        }
    }
}

async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request| {
        let shared = Arc::clone(&shared);
        Box::pin(async move { Ok::<_, Infallible>(shared.respond(request).await) })
    });
    let connection =
        http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
    // The page reports a broken connection.
    connection.await.ok();
}

impl Shared {
    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        if let Some(response) = self.respond_locally(&request) {
            return response;
        }
        let is_asset = is_asset(request.method(), request.uri().path());
        let mut response = match Box::pin(self.forward(request)).await {
            Ok(response) => response,
            Err(error) => failure(StatusCode::BAD_GATEWAY, &format!("{error:#}")),
        };
        let headers = response.headers_mut();
        headers.remove(header::SET_COOKIE);
        // This header would make the browser prompt for a password.
        headers.remove(header::WWW_AUTHENTICATE);
        if !is_asset {
            headers.insert(
                header::CONTENT_SECURITY_POLICY,
                HeaderValue::from_static("sandbox; default-src 'none'"),
            );
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        response
    }

    /// The response to a request that is rejected or concerns the session; `None` if it is to be forwarded.
    fn respond_locally(&self, request: &Request<Incoming>) -> Option<Response<Body>> {
        let (method, path, headers) = (request.method(), request.uri().path(), request.headers());
        if !is_for_loopback(headers) {
            return Some(failure(
                StatusCode::FORBIDDEN,
                "the dashboard is served only at 127.0.0.1 and localhost",
            ));
        }
        if path == "/" {
            let mut response = json_response(StatusCode::TEMPORARY_REDIRECT, &json!({}));
            response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/ui/"));
            return Some(response);
        }
        if is_asset(method, path) {
            return None;
        }
        if !is_same_origin(headers) {
            return Some(failure(StatusCode::FORBIDDEN, "requests from other origins are not allowed"));
        }
        let token = text(headers, "authorization")
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default();
        let (mut session, now) = (self.session(), SystemTime::now());
        if path == SESSION_PATH && method == Method::POST {
            return Some(match session.sign_in(token, now) {
                Some(token) => json_response(StatusCode::OK, &json!({ "token": token })),
                None => failure(StatusCode::UNAUTHORIZED, "this link has expired or was already used"),
            });
        }
        if !session.accepts(token, now) {
            return Some(failure(
                StatusCode::UNAUTHORIZED,
                "not signed in: run `isopod dashboard` for a new link",
            ));
        }
        (path == SESSION_PATH && method == Method::DELETE).then(|| {
            session.sign_out();
            json_response(StatusCode::OK, &json!({}))
        })
    }

    async fn forward(&self, request: Request<Incoming>) -> anyhow::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        // Requests for the page's files need no session, so they may not make this process buffer anything.
        let limit = if head.method == Method::GET { 0 } else { BODY_BYTES_MAX };
        let Ok(body) = isopod_http::read(isopod_http::boxed(body), limit).await else {
            return Ok(failure(StatusCode::PAYLOAD_TOO_LARGE, "the request body is incomplete or too large"));
        };
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let mut request =
            Request::builder().method(head.method.clone()).uri(target).body(Body::from(body))?;
        for name in FORWARDED {
            if let Some(value) = head.headers.get(&name) {
                request.headers_mut().insert(name, value.clone());
            }
        }
        self.upstream.send(request).await
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether the request is for a file of the page. The path cannot lead anywhere else, however a server normalizes it.
fn is_asset(method: &Method, path: &str) -> bool {
    let is_file = |name: &str| {
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
        name.is_empty() || name.split_once('.').is_some_and(|(stem, suffix)| is_word(stem) && is_word(suffix))
    };
    method == Method::GET && (path == "/ui" || path.strip_prefix("/ui/").is_some_and(is_file))
}

/// Rejects other names that resolve to the loopback address: those of pods under `.localhost`, and DNS rebinding. Any
/// port is accepted, for SSH tunnels.
fn is_for_loopback(headers: &HeaderMap) -> bool {
    let authority = text(headers, "host").and_then(|host| host.parse::<Authority>().ok());
    authority.is_some_and(|authority| matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

/// Whether a browser's request comes from the page. Other clients send neither header.
fn is_same_origin(headers: &HeaderMap) -> bool {
    text(headers, "origin").is_none_or(|origin| origin.strip_prefix("http://") == text(headers, "host"))
        && text(headers, "sec-fetch-site").is_none_or(|site| site == "same-origin")
}

fn failure(code: StatusCode, message: &str) -> Response<Body> {
    let status = json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(), "message": message });
    json_response(code, &status)
}

fn json_response(code: StatusCode, body: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(body.to_string().into_bytes()));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_the_page_are_public() {
        for path in ["/ui", "/ui/", "/ui/app.js"] {
            assert!(is_asset(&Method::GET, path) && !is_asset(&Method::POST, path), "{path}");
        }
        for path in ["/uix", "/ui/..", "/ui/../api", "/ui/%2e%2e", "/ui/a.b/c", "/ui/session", "/api"] {
            assert!(!is_asset(&Method::GET, path), "{path}");
        }
    }
}
