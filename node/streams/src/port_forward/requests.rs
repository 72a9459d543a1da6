//! Proxies single HTTP requests to pods, for `pods/proxy` and `services/proxy`.
//!
//! `/podProxy/<http or https>/<address>/<port>/<path>` forwards method, headers and body to `/<path>` at that port,
//! on a new connection. The response is returned unchanged, and upgrades are relayed.

use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use isopod_node_net::body::BoxError;
use isopod_node_net::hop_headers::strip_connection;
use isopod_node_net::insecure_tls;
use tokio::io::{AsyncRead, AsyncWrite};

use super::PortForwarder;
use crate::response::{Body, text};

const PREFIX: &str = "/podProxy/";

/// Marks an error response from the node when the pod was unreachable, so that it is not mistaken for the pod's
/// response.
const NOT_REACHED: HeaderName = HeaderName::from_static("isopod-not-reached");

/// A body that can be forwarded to a pod.
pub trait RequestBody: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static {}

impl<B: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> RequestBody for B {}

/// The destination of a request.
#[derive(Debug, PartialEq, Eq)]
struct ProxyTarget {
    is_tls: bool,
    at: SocketAddr,
    path: Uri,
}

impl PortForwarder {
    /// Forwards a request to the pod, and returns its response.
    pub async fn hand_on(&self, request: Request<impl RequestBody>) -> Response<Body> {
        self.exchange(request).await.unwrap_or_else(|error| {
            let mut response = text(StatusCode::BAD_GATEWAY, error.to_string());
            response.headers_mut().insert(NOT_REACHED, HeaderValue::from_static("true"));
            response
        })
    }

    async fn exchange(&self, request: Request<impl RequestBody>) -> io::Result<Response<Body>> {
        let target = self.target_of(request.uri()).ok_or_else(|| {
            io::Error::other(format!("{} does not name a port of a pod on this node", request.uri().path()))
        })?;
        let with_address =
            |error: io::Error| io::Error::new(error.kind(), format!("connect to {}: {error}", target.at));
        let stream = self.pods.connect(target.at).await.map_err(with_address)?;
        if !target.is_tls {
            return self.over(stream, target.path, request).await;
        }
        let secured =
            insecure_tls::connect(&target.at.ip().to_string(), stream).await.map_err(with_address)?;
        self.over(secured, target.path, request).await
    }

    fn target_of(&self, uri: &Uri) -> Option<ProxyTarget> {
        let mut parts = uri.path_and_query()?.as_str().strip_prefix(PREFIX)?.splitn(4, '/');
        let is_tls = match parts.next()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let address = self.pods.find(parts.next()?)?;
        let port = parts.next()?.parse().ok().filter(|port| *port > 0)?;
        let path = format!("/{}", parts.next()?).parse().ok()?;
        Some(ProxyTarget { is_tls, at: SocketAddr::new(address, port), path })
    }

    async fn over<T>(
        &self,
        stream: T,
        path: Uri,
        request: Request<impl RequestBody>,
    ) -> io::Result<Response<Body>>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (mut sender, connection) =
            isopod_http::handshake(Box::new(stream)).await.map_err(io::Error::other)?;
        if !self.requests.drive(connection) {
            return Err(io::Error::other("too many proxy connections to pods on this node"));
        }
        let (mut shell, request) = for_pod(request, path);
        let mut response =
            sender.send_request(request.map(isopod_http::boxed)).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            strip_connection(response.headers_mut());
            return Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()));
        }
        let pod = hyper::upgrade::on(&mut response);
        let response = response.map(|_| Body::default());
        Ok(self.sessions.take(&mut shell, response, move |mut client| async move {
            match pod.await {
                // An error on either side also just ends the relay.
                Ok(pod) => drop(tokio::io::copy_bidirectional(&mut client, &mut TokioIo::new(pod)).await),
                Err(error) => tracing::debug!(%error, "pod connection upgrade failed"),
            }
        }))
    }
}

/// Splits the member's request into a shell that holds its connection, in case the pod upgrades, and the request for
/// the pod.
fn for_pod<B>(request: Request<B>, path: Uri) -> (Request<()>, Request<B>) {
    let upgrade = request.headers().get(header::UPGRADE).cloned();
    let (mut parts, body) = request.into_parts();
    let mut shell = Request::new(());
    *shell.extensions_mut() = std::mem::take(&mut parts.extensions);
    strip_connection(&mut parts.headers);
    if let Some(upgrade) = upgrade {
        parts.headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        parts.headers.insert(header::UPGRADE, upgrade);
    }
    parts.uri = path;
    parts.version = Version::HTTP_11;
    (shell, Request::from_parts(parts, body))
}

#[cfg(test)]
mod tests {
    use isopod_node_net::local::LocalPods;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::port_forward::PodDialer;

    #[test]
    fn only_ports_of_pods_are_asked() {
        let pods = PodDialer {
            range: "127.42.0.0/16".parse().unwrap(),
            local: LocalPods::default(),
            outbound: None,
        };
        let forwarding = PortForwarder::new(pods, CancellationToken::new());
        let target = |path: &str| forwarding.target_of(&path.parse().unwrap());
        let found = |is_tls, at: &str, path: &str| {
            Some(ProxyTarget { is_tls, at: at.parse().unwrap(), path: path.parse().unwrap() })
        };
        for (path, expected) in [
            ("/podProxy/http/127.42.0.5/80/", found(false, "127.42.0.5:80", "/")),
            ("/podProxy/https/127.42.0.5/443/a%2Fb//c?d=/e", found(true, "127.42.0.5:443", "/a%2Fb//c?d=/e")),
            ("/podProxy/http/127.0.0.1/80/", None),
            ("/podProxy/http/127.42.0.5/0/", None),
            ("/podProxy/http/127.42.0.5/80", None),
            ("/podProxy/ftp/127.42.0.5/80/", None),
        ] {
            assert_eq!(target(path), expected, "{path}");
        }
    }
}
