//! The interface through which the control plane sends requests to a node's server.

use std::future::ready;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use k8s_openapi::api::core::v1::Node;

use crate::body::{BoxError, RequestBody, ResponseBody};

/// Sends requests to a node's server. The implementation has the cluster's certificates.
pub trait NodeApi: Send + Sync {
    /// Sends a request, whose URI is a path, to the node's server; bodies stream. If the request asks for an upgrade
    /// and the response grants it, the connection is in the response's [`hyper::upgrade::OnUpgrade`].
    fn ask<'a>(
        &'a self,
        node: &'a Node,
        request: Request<RequestBody>,
    ) -> BoxFuture<'a, Result<Response<ResponseBody>, NodeUnreachable>>;

    /// GET of `path_and_query`.
    fn get<'a>(
        &'a self,
        node: &'a Node,
        path_and_query: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<Response<ResponseBody>, NodeUnreachable>> {
        match bare(Method::GET, node, path_and_query) {
            Ok(mut request) => {
                *request.headers_mut() = headers;
                self.ask(node, request)
            }
            Err(error) => ready(Err(error)).boxed(),
        }
    }

    /// DELETE of `path`; only the response's status code matters.
    fn delete<'a>(
        &'a self,
        node: &'a Node,
        path: &'a str,
    ) -> BoxFuture<'a, Result<StatusCode, NodeUnreachable>> {
        match bare(Method::DELETE, node, path) {
            Ok(request) => self.ask(node, request).map(|answer| answer.map(|answer| answer.status())).boxed(),
            Err(error) => ready(Err(error)).boxed(),
        }
    }
}

/// A request without a body.
fn bare(method: Method, node: &Node, path_and_query: &str) -> Result<Request<RequestBody>, NodeUnreachable> {
    let body = Empty::new().map_err(|never| match never {}).boxed();
    let request = Request::builder().method(method).uri(path_and_query).body(body);
    request.map_err(|error| NodeUnreachable::new(node, error))
}

/// A node's server could not be reached.
#[derive(Debug, thiserror::Error)]
#[error("node {node} cannot be reached: {source}")]
pub struct NodeUnreachable {
    /// The node.
    pub node: String,
    /// The cause.
    pub source: BoxError,
}

impl NodeUnreachable {
    /// An error for `node`, caused by `source`.
    pub fn new(node: &Node, source: impl Into<BoxError>) -> NodeUnreachable {
        NodeUnreachable { node: node.metadata.name.clone().unwrap_or_default(), source: source.into() }
    }
}

/// A [`NodeApi`] that responds to every request with an empty 200, for tests.
pub struct NoNodes;

impl NodeApi for NoNodes {
    fn ask<'a>(
        &'a self,
        _: &'a Node,
        _: Request<RequestBody>,
    ) -> BoxFuture<'a, Result<Response<ResponseBody>, NodeUnreachable>> {
        Box::pin(async { Ok(Response::new(ResponseBody::default())) })
    }
}
