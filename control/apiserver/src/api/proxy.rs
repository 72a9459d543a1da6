//! The `proxy` subresource of nodes, pods and Services.
//!
//! Pods are reached through their nodes, as for port forwarding. Bodies stream in both directions and are not buffered,
//! so they have no size limit. Upgrades are relayed. The caller's identity is not forwarded.

pub(crate) mod aggregated;
mod headers;
mod links;
mod target;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use isopod_auth::identity::ANONYMOUS;
use isopod_kubelet_client::body::{ResponseBody, read_response};
use isopod_spec::status::Status;

use self::target::ProxyTarget;
use super::call::Call;
use super::options::ReadAt;
use super::reply::{Content, Reply, TEXT};
use super::{Api, ObjectRef, log};

/// The number of slashes before the proxied path of a node: `/api/v1/nodes/<name>/proxy/`.
const SLASHES_OF_NODES: usize = 6;
/// The same for a pod or Service: `/api/v1/namespaces/<namespace>/pods/<name>/proxy/`.
const SLASHES_IN_NAMESPACES: usize = 8;

/// Marks a response that the node generated itself because the pod was unreachable.
const NOT_REACHED: HeaderName = HeaderName::from_static("isopod-not-reached");
/// A Content Security Policy that gives the page a unique origin.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-popups allow-modals allow-downloads";
/// Maximum bytes forwarded of a node's error message.
const REASON_BYTES_MAX: usize = 4 << 10;

/// Proxies a request to a node's server, and forwards the response whatever its status.
pub(crate) async fn node(api: &Api, on: &ObjectRef<'_>, call: &Call) -> Result<Reply, Status> {
    // A port may be given, as for a kubelet. It is ignored, since a node has only one server.
    let name = on.name.split(':').next().unwrap_or_default();
    let snapshot = api.state(ReadAt::Latest).await?;
    let node = log::node(&snapshot, name)?;
    let mut headers = HeaderMap::new();
    if let Some(accept) = call.headers.get(header::ACCEPT) {
        headers.insert(header::ACCEPT, accept.clone());
    }
    let path = split(&call.uri, SLASHES_OF_NODES).1.unwrap_or("/");
    let answer = api.nodes.get(&node, &with_query(path, &call.uri), headers).await;
    let answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Err(Status::bad_request("connection upgrades are not supported on this path"));
    }
    Ok(streamed_reply(answer))
}

/// Proxies the request to a pod, or to one of the pods of a Service.
pub(crate) async fn pod(api: &Api, on: &ObjectRef<'_>, call: &mut Call) -> Result<Reply, Status> {
    let uri = call.uri.clone();
    let (prefix, path) = split(&uri, SLASHES_IN_NAMESPACES);
    let client = call.headers.contains_key(header::UPGRADE).then(|| call.upgrade.take()).flatten();
    if path.is_none() && client.is_none() && matches!(call.method, Method::GET | Method::HEAD) {
        return Ok(to_directory(prefix, &uri));
    }
    let room = client.is_some().then(|| api.tunnels.room()).transpose()?;
    let snapshot = api.state(ReadAt::Latest).await?;
    let place = target::find(&snapshot, on, rand::random_range(0..usize::MAX))?;
    let request = request(call, &place, prefix, path.unwrap_or("/"), client.is_some())?;
    let host = request.headers().get(header::HOST).cloned();
    let answer = api.nodes.ask(&place.node, request).await;
    let mut answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
    if answer.headers().contains_key(&NOT_REACHED) {
        let why = read_response(answer.into_body(), REASON_BYTES_MAX).await.unwrap_or_default();
        let why = String::from_utf8_lossy(&why).trim().to_owned();
        return Err(Status::unavailable(format!("error trying to reach service: {why}")));
    }
    match (answer.status(), client, room) {
        (StatusCode::SWITCHING_PROTOCOLS, Some(client), Some(room)) => {
            api.tunnels.join(client, hyper::upgrade::on(&mut answer), room);
            Ok(switched(&answer))
        }
        (StatusCode::SWITCHING_PROTOCOLS, ..) => {
            Err(Status::internal("the pod switched protocols without an upgrade request"))
        }
        _ => {
            let hosts = [host.as_ref().and_then(|host| host.to_str().ok()), Some(place.authority.as_str())];
            if shares_the_dashboard_origin(call) {
                answer
                    .headers_mut()
                    .append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
            }
            Ok(streamed_reply(rewrite_response(answer, prefix, &hosts)))
        }
    }
}

/// Whether a browser may show the response at this member's own origin, where the dashboard stores its token. A page
/// behind `kubectl proxy`, which authenticates and adds `X-Forwarded-For`, has that proxy's origin instead.
fn shares_the_dashboard_origin(call: &Call) -> bool {
    call.identity.user == ANONYMOUS
        || (call.headers.contains_key("sec-fetch-site") && !call.headers.contains_key("x-forwarded-for"))
}

/// The request that the node forwards to the pod.
fn request(
    call: &mut Call,
    place: &ProxyTarget,
    prefix: &str,
    path: &str,
    upgrades: bool,
) -> Result<Request<isopod_kubelet_client::body::RequestBody>, Status> {
    let mut headers = headers::for_pod(&call.headers, upgrades);
    let authority = call.uri.authority().filter(|_| !headers.contains_key(header::HOST));
    let asked = [
        (header::HOST, authority.map(|authority| authority.as_str().to_owned())),
        (headers::X_FORWARDED_URI, Some(format!("{prefix}{path}"))),
    ];
    for (name, value) in asked {
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            headers.insert(name, value);
        }
    }
    let mut request = Request::new(call.take_body());
    *request.method_mut() = call.method.clone();
    *request.headers_mut() = headers;
    let target = format!("{}{}", place.path, with_query(path, &call.uri));
    *request.uri_mut() = target.parse().map_err(|_| Status::bad_request("the path cannot be forwarded"))?;
    Ok(request)
}

/// Splits the path after the `proxy` segment; the remainder keeps its leading slash.
fn split(uri: &Uri, slashes: usize) -> (&str, Option<&str>) {
    let path = uri.path();
    match path.match_indices('/').nth(slashes - 1) {
        Some((at, _)) => (&path[..at], Some(&path[at..])),
        None => (path, None),
    }
}

fn with_query(path: &str, uri: &Uri) -> String {
    uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

/// Redirects to the path with a trailing slash, which a page's relative links need.
fn to_directory(prefix: &str, uri: &Uri) -> Reply {
    let nothing = Content::Whole(Vec::new().into());
    let reply = Reply::of(StatusCode::MOVED_PERMANENTLY, TEXT, nothing);
    match HeaderValue::try_from(with_query(&format!("{prefix}/"), uri)) {
        Ok(location) => reply.with(header::LOCATION, location),
        Err(_) => reply,
    }
}

/// Rewrites the response's redirects and HTML links to point below `prefix`.
fn rewrite_response(
    answer: Response<ResponseBody>,
    prefix: &str,
    hosts: &[Option<&str>],
) -> Response<ResponseBody> {
    let (mut parts, body) = answer.into_parts();
    let location = parts.headers.get(header::LOCATION).and_then(|location| location.to_str().ok());
    let elsewhere = location.and_then(|location| headers::relocated(location, prefix, hosts));
    if let Some(Ok(elsewhere)) = elsewhere.map(HeaderValue::try_from) {
        parts.headers.insert(header::LOCATION, elsewhere);
    }
    let kind = parts.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let is_page = kind.is_some_and(|kind| kind.starts_with("text/html"));
    if !is_page || parts.headers.contains_key(header::CONTENT_ENCODING) {
        return Response::from_parts(parts, body);
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    let mut page = links::Page::new(prefix, hosts);
    let pieces = body.into_data_stream().map_ok(Some).chain(stream::once(async { Ok(None) }));
    let pieces = pieces.map_ok(move |piece| match piece {
        Some(piece) => Frame::data(Bytes::from(page.push(&piece))),
        None => Frame::data(page.end().into()),
    });
    Response::from_parts(parts, StreamBody::new(pieces).boxed_unsync())
}

/// Streams the response through unchanged.
fn streamed_reply(answer: Response<ResponseBody>) -> Reply {
    let (mut parts, body) = answer.into_parts();
    headers::remove_hop_by_hop(&mut parts.headers);
    let kind = parts.headers.remove(header::CONTENT_TYPE).unwrap_or(TEXT);
    let mut reply = Reply::of(parts.status, kind, Content::Live(body.into_data_stream().boxed()));
    reply.headers = headers::listed(parts.headers);
    reply
}

/// The 101 response that hands the connection over to the pod.
fn switched(answer: &Response<ResponseBody>) -> Reply {
    let nothing = Content::Whole(Vec::new().into());
    let mut reply = Reply::of(StatusCode::SWITCHING_PROTOCOLS, TEXT, nothing);
    reply.headers = headers::listed(answer.headers().clone());
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_follows_the_word_proxy_is_handed_on_as_it_is() {
        for (path, slashes, want) in [
            ("/api/v1/nodes/n/proxy", SLASHES_OF_NODES, ("/api/v1/nodes/n/proxy", None)),
            ("/api/v1/nodes/n/proxy/", SLASHES_OF_NODES, ("/api/v1/nodes/n/proxy", Some("/"))),
            (
                "/api/v1/nodes/proxy/proxy/metrics/cadvisor",
                SLASHES_OF_NODES,
                ("/api/v1/nodes/proxy/proxy", Some("/metrics/cadvisor")),
            ),
            (
                "/api/v1/namespaces/a/pods/https:p:8443/proxy/x%2Fy//z/?q=1",
                SLASHES_IN_NAMESPACES,
                ("/api/v1/namespaces/a/pods/https:p:8443/proxy", Some("/x%2Fy//z/")),
            ),
        ] {
            assert_eq!(split(&path.parse().expect(path), slashes), want, "{path}");
        }
    }

    #[test]
    fn a_page_without_its_slash_is_sent_there() {
        let uri = "/api/v1/namespaces/a/services/s/proxy?q=1".parse().expect("a path");
        let reply = to_directory("/api/v1/namespaces/a/services/s/proxy", &uri);
        assert_eq!(reply.headers[0].1, "/api/v1/namespaces/a/services/s/proxy/?q=1");
    }
}
