//! Connects an opaque TCP stream to an endpoint of a Service, and bounds how long it outlives its listener.

use std::net::SocketAddr;
use std::time::Duration;

use isopod_node_net::traffic::Stream;
use isopod_node_policy::{Denied, Protocol};
use tokio_util::sync::CancellationToken;

use super::endpoint::InFlight;
use super::remote::ConnectError;
use super::routes::Route;
use super::wake::Wait;
use super::{DataPath, Source, client_of};
use crate::metrics::Active;

/// Endpoints tried before the client's connection is closed.
const MAX_ATTEMPTS: usize = 3;

/// How long a connection may continue after its listener is closed.
const GRACE: Duration = Duration::from_secs(30);

/// Runs a relay to its end, or until some time after `stop`.
pub(crate) async fn until_stopped<E: std::fmt::Display>(
    relay: impl Future<Output = Result<(), E>>,
    stop: CancellationToken,
) {
    // Dropping the relay closes both connections, which forces the end.
    tokio::select! {
        ended = relay => {
            if let Err(error) = ended {
                tracing::debug!(%error, "relayed connection failed");
            }
        }
        () = async { stop.cancelled().await; tokio::time::sleep(GRACE).await } => {}
    }
}

/// The result of connecting to a Service.
pub(crate) enum Backend {
    Socket(Stream, (InFlight, Active)),
    /// A `wasi:http` handler: the connection is to be served as HTTP.
    Handler,
    /// The Service is scaled to zero and got no pod, for this reason.
    NotWoken(String),
    Denied(Denied),
    None,
}

/// Connects to an endpoint of the route. If its pods have just gone or are yet to start, waits for them.
pub(crate) async fn connect(path: &DataPath, route: &Route, peer: SocketAddr) -> Backend {
    let (caller, mut route) = (Source { addr: peer.ip().to_canonical(), is_ingress: false }, route.clone());
    let (active, mut wait) = (route.port.stats.enter(), Wait::default());
    loop {
        let (mut tried, mut may_hold) = (Vec::new(), false);
        while tried.len() < MAX_ATTEMPTS
            && let Some(endpoint) = path.pick(&route, caller, &tried)
        {
            tried.push(endpoint.addr);
            if endpoint.has_local_handler() {
                return Backend::Handler;
            }
            if path.is_service_address(endpoint.addr) {
                continue;
            }
            let to = (endpoint.addr, endpoint.place);
            if let Err(denied) = path.permit(caller, to, Some(&route.port.service), Protocol::Tcp) {
                return Backend::Denied(denied);
            }
            let in_flight = endpoint.enter();
            match path.open(&endpoint, caller).await {
                Ok(stream) => {
                    endpoint.reached();
                    active.connected(client_of(path.local.traffic_of(caller.addr).as_deref()));
                    return Backend::Socket(stream, (in_flight, active));
                }
                Err(ConnectError::HttpOnly) => return Backend::Handler,
                Err(ConnectError::Denied(denied)) => return Backend::Denied(denied),
                Err(error) => {
                    if error.ejects() {
                        path.eject(&endpoint);
                    } else {
                        may_hold = true;
                    }
                    path.metrics.retries.inc();
                    tracing::debug!(service = %route.port.service, endpoint = %endpoint.addr, %error, "failed to connect to endpoint");
                }
            }
        }
        route = match Box::pin(wait.next(path, &route, may_hold)).await {
            Ok(Some(renewed)) => renewed,
            Ok(None) => {
                tracing::debug!(service = %route.port.service, "no endpoint accepted the connection");
                return Backend::None;
            }
            Err(error) => return Backend::NotWoken(format!("service {}: {error}", route.port.service)),
        };
    }
}
