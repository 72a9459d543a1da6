//! Handles one public request: finds its rule, applies the filters, and forwards or redirects it.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HOST, LOCATION};
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use isopod_node_net::body::{Body, empty_body, full_body};
use isopod_node_net::timed_body as body;
use isopod_proxy::edge::{self, Edge, Handler, ResponseBody, RouteLabel};
use isopod_routes::rule::{Redirect, Rule};
use isopod_routes::{CHALLENGE_PREFIX, Kind, Miss, Query, host};
use tokio::time::{Instant, timeout_at};

use crate::forwarded::Client;
use crate::state::{Shared, Snapshot, Target};

/// State shared by the requests of one connection.
pub(crate) struct Connection {
    pub(crate) shared: Arc<Shared>,
    pub(crate) client: Client,
    pub(crate) is_tls: bool,
    /// The name in the TLS handshake.
    pub(crate) server_name: Option<Box<str>>,
}

#[expect(clippy::large_enum_variant, reason = "it is matched at once and never stored")]
enum Decision<'a> {
    Respond(Response<ResponseBody>),
    Forward(&'a Rule, &'a Target),
}

/// The origin that the client requested.
struct Origin<'a> {
    is_secure: bool,
    host: &'a str,
    port: Option<u16>,
}

impl Handler for Connection {
    async fn handle(&self, mut request: Request<Body>) -> Response<ResponseBody> {
        let (edge, client) = (&self.shared.edge, self.client.address);
        let visit = edge.begin(&mut request, client);
        let (snapshot, mut label) = (self.shared.snapshot.load_full(), None);
        let response = match self.decide(&snapshot, &mut request, &mut label) {
            Decision::Respond(response) => response,
            Decision::Forward(rule, target) => forward(edge, rule, target, client, request).await,
        };
        visit.finish(label, response)
    }
}

impl Connection {
    /// Sets `label` if the request matches a rule.
    fn decide<'a>(
        &self,
        snapshot: &'a Snapshot,
        request: &mut Request<Body>,
        label: &mut Option<&'a RouteLabel>,
    ) -> Decision<'a> {
        let refuse = |status, line: &str| Decision::Respond(edge::text(status, line.to_owned()));
        let authority = authority(request);
        let split = authority.as_ref().and_then(|authority| host::split(authority.to_str().ok()?));
        let (Some(authority), Some((host, port))) = (&authority, split) else {
            return refuse(StatusCode::BAD_REQUEST, "the request must have one valid host");
        };
        if !snapshot.is_loaded {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "this node has not loaded its routes yet");
        }
        if self.is_misdirected(snapshot, &host) {
            return refuse(
                StatusCode::MISDIRECTED_REQUEST,
                "this connection's certificate is for another host",
            );
        }
        if let Some(response) = challenge(snapshot, &host, request.uri().path()) {
            return Decision::Respond(response);
        }
        let is_secure = self.client.forward(request.headers_mut(), authority.clone(), self.is_tls);
        let (uri, method, headers) = (request.uri(), request.method(), request.headers());
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        let found = match snapshot.table.find(&Query {
            host: &host,
            https: self.is_tls,
            method,
            path,
            query,
            headers,
        }) {
            Ok(found) => found,
            Err(Miss::BadPath(why)) => return refuse(StatusCode::BAD_REQUEST, &format!("the path {why}")),
            Err(Miss::UnknownHost | Miss::NoRule) => {
                return refuse(StatusCode::NOT_FOUND, "no route matches the request");
            }
        };
        let rule = found.rule;
        let target = snapshot.targets.get(&rule.source).expect("a snapshot has a target for each route");
        *label = Some(target.label(&self.shared.edge, &rule.source));
        if target.is_closed {
            return refuse(
                StatusCode::SERVICE_UNAVAILABLE,
                "the route is closed: see the events of its Ingress",
            );
        }
        let origin = Origin { is_secure, host: &host, port };
        // Without a TLS listener or a proxy in front there is nothing to redirect to.
        if found.requires_https && !is_secure && (self.shared.https_port.is_some() || self.client.is_trusted)
        {
            let redirect = Redirect { status: StatusCode::PERMANENT_REDIRECT, https: Some(true), port: None };
            return Decision::Respond(self.redirect(redirect, &origin, path, uri.query()));
        }
        if let Some(redirect) = rule.action.redirect {
            let origin =
                Origin { host: rule.action.rewrite.host.as_deref().unwrap_or(origin.host), ..origin };
            let rewritten = rule.rewritten_path(path);
            let mut response =
                self.redirect(redirect, &origin, rewritten.as_deref().unwrap_or(path), uri.query());
            rule.action.edits.apply_to_response(response.headers_mut());
            return Decision::Respond(response);
        }
        match rewrite(rule, request) {
            Ok(()) => Decision::Forward(rule, target),
            Err(_) => refuse(StatusCode::URI_TOO_LONG, "the rewritten URL is too long"),
        }
    }

    /// Whether the host has other certificates than the name that the connection was made for (RFC 9110 §15.5.20).
    fn is_misdirected(&self, snapshot: &Snapshot, host: &str) -> bool {
        let name = self.server_name.as_deref().filter(|name| *name != host);
        name.is_some_and(|name| snapshot.table.certificates(name) != snapshot.table.certificates(host))
    }

    fn redirect(
        &self,
        redirect: Redirect,
        origin: &Origin<'_>,
        path: &str,
        query: Option<&str>,
    ) -> Response<ResponseBody> {
        let is_secure = redirect.https.unwrap_or(origin.is_secure);
        let (scheme, default_port, own_port) = match is_secure {
            true => ("https", 443, self.shared.https_port),
            false => ("http", 80, self.shared.http_port),
        };
        // A client that named no port reaches the default ones, whatever they are mapped to.
        let implied = if is_secure == origin.is_secure { origin.port } else { origin.port.and(own_port) };
        let port = redirect.port.or(implied).filter(|port| *port != default_port);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        let Ok(location) = HeaderValue::try_from(format!("{scheme}://{}{port}{path}{query}", origin.host))
        else {
            return edge::text(StatusCode::BAD_REQUEST, "the URL cannot be redirected".to_owned());
        };
        let mut response = Response::new(ResponseBody::from(empty_body()));
        *response.status_mut() = redirect.status;
        response.headers_mut().insert(LOCATION, location);
        response
    }
}

/// The request's `host[:port]`. That of the URI replaces the header (RFC 9112 §3.2.2), so that the pod sees the routed one.
fn authority(request: &mut Request<Body>) -> Option<HeaderValue> {
    if let Some(authority) = request.uri().authority() {
        let value = HeaderValue::from_str(authority.as_str()).ok()?;
        if request.version() == Version::HTTP_2 {
            request.headers_mut().remove(HOST);
        } else {
            request.headers_mut().insert(HOST, value.clone());
        }
        return Some(value);
    }
    let mut values = request.headers().get_all(HOST).iter();
    let first = values.next()?;
    values.next().is_none().then(|| first.clone())
}

/// The response to an ACME HTTP-01 challenge. It is derived from the token and the account, so every node can serve it.
fn challenge(snapshot: &Snapshot, host: &str, path: &str) -> Option<Response<ResponseBody>> {
    let (token, thumbprint) = (path.strip_prefix(CHALLENGE_PREFIX)?, snapshot.acme_thumbprint.as_deref()?);
    let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    (is_token && snapshot.table.uses_acme(host)).then(|| {
        let mut response = Response::new(ResponseBody::from(full_body(format!("{token}.{thumbprint}"))));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        response
    })
}

fn rewrite(rule: &Rule, request: &mut Request<Body>) -> Result<(), http::Error> {
    let (host, path) = (rule.action.rewrite.host.as_deref(), rule.rewritten_path(request.uri().path()));
    if host.is_none() && path.is_none() {
        return Ok(());
    }
    let mut parts = request.uri().clone().into_parts();
    if let Some(path) = path {
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        parts.path_and_query = Some(format!("{path}{query}").parse()?);
    }
    if let Some(host) = host {
        if parts.authority.is_some() {
            parts.authority = Some(Authority::try_from(host)?);
        }
        if let Some(header) = request.headers_mut().get_mut(HOST) {
            *header = HeaderValue::from_str(host)?;
        }
    }
    *request.uri_mut() = Uri::from_parts(parts)?;
    Ok(())
}

async fn forward(
    edge: &Edge,
    rule: &Rule,
    target: &Target,
    client: IpAddr,
    mut request: Request<Body>,
) -> Response<ResponseBody> {
    let action = &rule.action;
    let picked = action
        .pick(rand::random)
        .and_then(|picked| Some((picked, target.backend(picked.backend.as_ref()?)?)));
    let Some((picked, backend)) = picked else {
        return edge::text(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend".to_owned());
    };
    action.edits.apply_to_request(request.headers_mut());
    picked.edits.apply_to_request(request.headers_mut());
    let request = body::limit_stalls(request);
    let mut response = match action.timeout {
        None => edge.send(backend, client, request).await,
        Some(limit) => {
            let deadline = Instant::now() + limit;
            match Box::pin(timeout_at(deadline, edge.send(backend, client, request))).await {
                Ok(response) if response.body().is_end_stream() => response,
                Ok(response) => response.map(|inner| body::with_deadline(inner, deadline).into()),
                Err(_) => edge::text(
                    StatusCode::GATEWAY_TIMEOUT,
                    format!("no response within the route's timeout of {limit:?}"),
                ),
            }
        }
    };
    // The Gateway API prescribes this status for a backend that does not exist.
    if response.status() == StatusCode::SERVICE_UNAVAILABLE
        && rule.source.kind() == Kind::HttpRoute
        && !edge.exists(backend)
    {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    action.edits.apply_to_response(response.headers_mut());
    picked.edits.apply_to_response(response.headers_mut());
    response
}
