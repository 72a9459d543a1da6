//! Routes the TCP connections that pods open: to a Service, to another pod, or to a host that an egress rule allows.
//!
//! A connection to an in-process handler is served as HTTP; any other is relayed. The destination is connected first,
//! so that the pod sees a refusal immediately.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use isopod_node_net::local::{Caller, Connected, OutboundError, PodIdentity};
use isopod_node_net::tcp_relay;
use isopod_node_net::traffic::Stream;
use isopod_node_policy::Protocol;
use tokio_util::sync::CancellationToken;

use super::egress::EgressClient;
use super::{Destination, OutboundProxy};
use crate::connection::{Target, passes_bytes, serve};
use crate::data_path::endpoint::Endpoint;
use crate::data_path::remote::ConnectError;
use crate::data_path::routes::Route;
use crate::data_path::splice::{self, Backend};

impl OutboundProxy {
    /// Connects a pod to the destination of an address.
    pub(crate) fn carry(
        &self,
        from: &PodIdentity,
        to: SocketAddr,
    ) -> BoxFuture<'static, Result<Connected, OutboundError>> {
        let to = from.meant(to);
        let destination = self.to_address(to);
        if let Destination::Outside { host, port } = &destination
            && let Err(error) = self.check_outside(from, host, *port, Protocol::Tcp)
        {
            return Box::pin(std::future::ready(Err(error)));
        }
        let (out, peer) = (self.clone(), SocketAddr::new(from.addr, 0));
        Box::pin(async move {
            match destination {
                Destination::Service(route) => out.connect_route(route, to, peer).await,
                Destination::Pod(endpoint) => out.connect_pod(endpoint, peer).await,
                Destination::Outside { host, port } => {
                    let far = EgressClient::connect(&host, port).await?;
                    Ok(relayed(far.into(), ()))
                }
            }
        })
    }

    async fn connect_route(
        self,
        route: Route,
        to: SocketAddr,
        peer: SocketAddr,
    ) -> Result<Connected, OutboundError> {
        // A client that polls a Service by connecting must not succeed before a pod is ready.
        if !passes_bytes(&route) && !route.backends().endpoints.is_empty() {
            // The connection ends with the calling pod, which drops it.
            return Ok(self.served(Target::Service(to), peer, CancellationToken::new()));
        }
        match splice::connect(&self.path, &route, peer).await {
            Backend::Socket(far, in_flight) => Ok(relayed(far, in_flight)),
            Backend::Handler => Ok(self.served(Target::Service(to), peer, CancellationToken::new())),
            Backend::NotWoken(why) => Err(refused(to, why)),
            Backend::Denied(denied) => Err(refused(to, denied.to_string())),
            Backend::None => {
                Err(refused(to, format!("no pod of service {} accepted the connection", route.port.service)))
            }
        }
    }

    async fn connect_pod(
        self,
        endpoint: Arc<Endpoint>,
        peer: SocketAddr,
    ) -> Result<Connected, OutboundError> {
        let caller = Caller { addr: peer.ip() }.into();
        let permitted = self.path.permit(caller, (endpoint.addr, endpoint.place), None, Protocol::Tcp);
        permitted.map_err(|denied| refused(endpoint.addr, denied.to_string()))?;
        // The connection ends with the current container, because another pod may get the address later.
        let ended = endpoint.slot.registered().as_ref().map(|local| local.ended.clone());
        if let Some(ended) = ended {
            return Ok(self.served(Target::Pod(endpoint), peer, ended));
        }
        if endpoint.is_silent() {
            return Err(refused(endpoint.addr, "the pod is not listening on that port".to_owned()));
        }
        let in_flight = endpoint.enter();
        match self.path.open(&endpoint, caller).await {
            Err(ConnectError::HttpOnly) => {
                Ok(self.served(Target::Pod(endpoint), peer, CancellationToken::new()))
            }
            Ok(far) => Ok(relayed(far, in_flight)),
            Err(error) => {
                Err(OutboundError::Connect { host: endpoint.addr.to_string(), source: error.into() })
            }
        }
    }

    fn served(self, target: Target, peer: SocketAddr, stop: CancellationToken) -> Connected {
        Box::new(move |near| {
            Box::pin(async move {
                serve(self.path, &self.server, near, peer, target, stop).await;
            })
        })
    }
}

/// Relays the bytes, and keeps `held` alive until that ends.
fn relayed(far: Stream, held: impl Send + 'static) -> Connected {
    Box::new(move |near| {
        Box::pin(async move {
            if let Err(error) = tcp_relay::pass(near, far).await {
                tracing::debug!(%error, "outbound connection of a pod failed");
            }
            drop(held);
        })
    })
}

fn refused(to: SocketAddr, why: String) -> OutboundError {
    OutboundError::Connect { host: to.to_string(), source: why.into() }
}
