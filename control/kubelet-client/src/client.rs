//! Connects to a node's server through the node's tunnel, or else at its reported address.
//!
//! Both ways use mutual TLS and verify the node by name. Nodes that predate named certificates are verified by their
//! InternalIP. Redirects are not followed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use hyper::client::conn::http1::SendRequest;
use hyper::rt::Executor as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_spec::node::{LINK_PORT_ANNOTATION, server_name};
use k8s_openapi::api::core::v1::Node;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::body::{BoxError, RequestBody, ResponseBody};
use crate::node_api::{NodeApi, NodeUnreachable};
use crate::tunnels::Tunnels;

/// The connect timeout, including TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Nodes redial every second, so a member that has just started has their tunnels within this time.
const TUNNEL_WAIT: Duration = Duration::from_secs(2);

type Connected = Result<SendRequest<isopod_http::Body>, BoxError>;

/// A client of all nodes' servers. Each request has its own connection or tunnel stream.
pub struct NodeClient {
    tls: TlsConnector,
    tunnels: Tunnels,
}

impl NodeClient {
    /// A client that presents the member's certificate and trusts only the cluster's authority.
    pub fn new(tls: rustls::ClientConfig, tunnels: Tunnels) -> NodeClient {
        NodeClient { tls: Arc::new(tls).into(), tunnels }
    }

    async fn send(
        &self,
        node: &Node,
        mut request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let address = SocketAddr::from(address(node).ok_or("it has not reported an address and port")?);
        request.headers_mut().entry(header::HOST).or_insert(HeaderValue::try_from(address.to_string())?);
        let mut sender = self.connect(node, address).await?;
        let response = sender.send_request(request.map(isopod_http::boxed)).await?;
        Ok(response.map(isopod_http::boxed))
    }

    async fn connect(&self, node: &Node, address: SocketAddr) -> Connected {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let identity = ServerName::try_from(server_name(name))?;
        if !self.tunnels.has(name) {
            if !node.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(LINK_PORT_ANNOTATION)) {
                // A node of an earlier release has no tunnel, and no name in its certificate until it renews.
                let attempts =
                    [identity, address.ip().into()].map(|identity| self.dial(address, identity).boxed());
                return futures::future::select_ok(attempts).await.map(|(sender, _)| sender);
            }
            let error = match self.dial(address, identity.clone()).await {
                Ok(sender) => return Ok(sender),
                Err(error) => error,
            };
            if timeout(TUNNEL_WAIT, self.tunnels.opened(name)).await.is_err() {
                return Err(format!(
                    "it has no tunnel to this member, and {error}; check that the node runs and can reach this member's API port"
                )
                .into());
            }
        }
        let connecting = async {
            let stream = self.tunnels.connect(name).await?;
            self.handshake(Box::new(TokioIo::new(stream)), identity).await
        };
        timeout(CONNECT_TIMEOUT, Box::pin(connecting))
            .await
            .map_err(|_| "connecting through its tunnel timed out")?
    }

    async fn dial(&self, address: SocketAddr, identity: ServerName<'static>) -> Connected {
        let connecting = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            self.handshake(Box::new(stream), identity).await
        };
        match timeout(CONNECT_TIMEOUT, Box::pin(connecting)).await {
            Ok(connected) => {
                connected.map_err(|error| format!("connecting to {address} failed: {error}").into())
            }
            Err(_) => Err(format!("connecting to {address} timed out").into()),
        }
    }

    async fn handshake(&self, stream: Box<dyn isopod_http::Io>, identity: ServerName<'static>) -> Connected {
        let stream = self.tls.connect(identity, stream).await?;
        let (sender, connection) = isopod_http::handshake(Box::new(stream)).await?;
        // Ends when the response is finished, dropped or upgraded.
        TokioExecutor::new().execute(connection);
        Ok(sender)
    }
}

impl NodeApi for NodeClient {
    fn ask<'a>(
        &'a self,
        node: &'a Node,
        request: Request<RequestBody>,
    ) -> BoxFuture<'a, Result<Response<ResponseBody>, NodeUnreachable>> {
        self.send(node, request).map(|sent| sent.map_err(|error| NodeUnreachable::new(node, error))).boxed()
    }
}

/// The node's InternalIP and the port of its server.
fn address(node: &Node) -> Option<(IpAddr, u16)> {
    let status = node.status.as_ref()?;
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    let internal = status.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    Some((internal.address.parse().ok()?, u16::try_from(port).ok()?))
}
