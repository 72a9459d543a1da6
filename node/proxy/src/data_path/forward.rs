//! Forwards one request: picks an endpoint, calls it, and retries elsewhere if nothing was delivered.
//!
//! If every known endpoint is gone or refuses, as happens briefly during a rolling update, the request waits for
//! newer routes; see `wake`.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::{Request, Response, StatusCode};
use isopod_node_net::body::Body;
use isopod_node_net::local::{CallError, Caller};
use isopod_node_net::traffic::{TraceContext, Traffic};
use isopod_node_policy::{Denied, Protocol};
use isopod_telemetry::{Hop, Record};
use isopod_traffic::Client;

use super::endpoint::Endpoint;
use super::remote::{ConnectError, Failed, Wire};
use super::response::{ResponseBody, attach, text};
use super::routes::Route;
use super::upgrade::{Offer, Switched};
use super::wake::Wait;
use super::{DataPath, Source};
use crate::facts::Policy;
use crate::headers::{is_grpc, strip_response};

/// Endpoints tried for one request before it waits for new routes or fails.
const MAX_ATTEMPTS: usize = 3;

/// Why an attempt produced no response.
enum AttemptError {
    /// The endpoint is gone or refused the request; another endpoint, or a later retry, may accept it.
    Refused,
    /// No connection could be made.
    Connect(ConnectError),
}

enum Outcome {
    Responded(Response<ResponseBody>),
    /// The request is intact, and may be retried elsewhere.
    Unsent(Request<Body>, AttemptError),
}

impl DataPath {
    /// Forwards a request without hop-by-hop headers to an endpoint of the route, and counts the response for `client`.
    pub(crate) async fn forward(
        &self,
        mut route: Route,
        caller: Source,
        client: &Client,
        mut request: Request<Body>,
    ) -> Response<ResponseBody> {
        let active = route.port.stats.enter();
        let mut record = self.record_service(&route, caller, &mut request);
        let mut tried: Vec<SocketAddr> = Vec::new();
        let (mut wait, mut last_error) = (Wait::default(), AttemptError::Refused);
        let mut response = loop {
            let picked = if tried.len() < MAX_ATTEMPTS { self.pick(&route, caller, &tried) } else { None };
            let Some(endpoint) = picked else {
                route = match Box::pin(wait.next(self, &route, may_hold(&route, &last_error))).await {
                    Ok(Some(renewed)) => renewed,
                    Ok(None) => break no_endpoint(&route, &last_error),
                    Err(error) => {
                        break text(
                            StatusCode::SERVICE_UNAVAILABLE,
                            format!("service {}: {error}", route.port.service),
                        );
                    }
                };
                tried.clear();
                continue;
            };
            if let Some(record) = &mut record {
                record.set_endpoint(endpoint.addr);
            }
            match self.attempt(&endpoint, &route, caller, request).await {
                Outcome::Responded(response) => break response,
                Outcome::Unsent(unsent, why) => {
                    self.metrics.retries.inc();
                    tried.push(endpoint.addr);
                    (request, last_error) = (unsent, why);
                }
            }
        };
        strip_response(&mut response);
        active.responded(client, response.status());
        match response.extensions_mut().get_mut::<Switched>() {
            Some(switched) => switched._active = Some(Arc::new(active)),
            None => response.body_mut().set_active(active),
        }
        attach(record, &mut response);
        response
    }

    fn record_service(
        &self,
        route: &Route,
        caller: Source,
        request: &mut Request<Body>,
    ) -> Option<Box<Record>> {
        let hop = if caller.is_ingress { Hop::Backend } else { Hop::Service };
        let mut record = self.record(hop, caller.addr, request)?;
        record.set_service(&route.port.service.namespace, &route.port.service.name);
        Some(record)
    }

    async fn attempt(
        &self,
        endpoint: &Arc<Endpoint>,
        route: &Route,
        caller: Source,
        request: Request<Body>,
    ) -> Outcome {
        let about = ErrorSubject::Service(route, endpoint);
        let service = Some(&*route.port.service);
        if let Err(denied) = self.permit(caller, (endpoint.addr, endpoint.place), service, Protocol::Tcp) {
            return Outcome::Responded(forbidden(about, denied));
        }
        if endpoint.is_called_in_process() {
            return self.call_local(endpoint, about, caller, request).await;
        }
        if self.is_service_address(endpoint.addr) {
            let line = format!("{about} is the address of a service, not of a pod");
            return Outcome::Responded(text(StatusCode::LOOP_DETECTED, line));
        }
        Box::pin(self.call_remote(endpoint, route.port.wire(), about, caller, request)).await
    }

    /// Sends one request directly to a pod, bypassing Services.
    pub(crate) async fn call_pod(
        &self,
        endpoint: &Arc<Endpoint>,
        caller: Source,
        request: Request<Body>,
    ) -> Response<ResponseBody> {
        let about = ErrorSubject::Pod(endpoint);
        if let Err(denied) = self.permit(caller, (endpoint.addr, endpoint.place), None, Protocol::Tcp) {
            return forbidden(about, denied);
        }
        // As in balancing: a pod of this node is called in process or not at all.
        let outcome = if endpoint.is_called_in_process() {
            self.call_local(endpoint, about, caller, request).await
        } else {
            Box::pin(self.call_remote(endpoint, Wire::Http1, about, caller, request)).await
        };
        let mut response = match outcome {
            Outcome::Responded(response) => response,
            Outcome::Unsent(_, AttemptError::Refused) => {
                text(StatusCode::SERVICE_UNAVAILABLE, format!("{about} is not accepting requests"))
            }
            Outcome::Unsent(_, AttemptError::Connect(error)) => no_connection(&format!("{about}"), &error),
        };
        strip_response(&mut response);
        response
    }

    /// Passes a request from another node to a local handler. None if the handler did not accept it.
    pub(crate) async fn call_handler(
        &self,
        endpoint: &Arc<Endpoint>,
        caller: Source,
        mut request: Request<Body>,
    ) -> Option<Response<ResponseBody>> {
        let record = self.record(Hop::Link, caller.addr, &mut request);
        let outcome = self.call_local(endpoint, ErrorSubject::Pod(endpoint), caller, request).await;
        let Outcome::Responded(mut response) = outcome else { return None };
        strip_response(&mut response);
        attach(record, &mut response);
        Some(response)
    }

    async fn call_local(
        &self,
        endpoint: &Arc<Endpoint>,
        about: ErrorSubject<'_>,
        caller: Source,
        mut request: Request<Body>,
    ) -> Outcome {
        let in_flight = endpoint.enter();
        let registered = endpoint.slot.registered();
        let (call, traffic, record) = match registered.as_ref() {
            Some(_) if request.extensions().get::<Offer>().is_some() => {
                return Outcome::Responded(no_upgrade(about));
            }
            Some(local) => {
                let mut record = self.record(Hop::Guest, caller.addr, &mut request);
                if let Some(record) = &mut record {
                    record.set_pod(&local.pod.namespace, &local.pod.name);
                    let context = TraceContext::of(request.headers());
                    request.extensions_mut().insert(context);
                }
                let traffic = Arc::clone(&local.pod.traffic);
                let request = request.map(|body| traffic.count(body, Traffic::received));
                (local.handler.call(Caller { addr: caller.addr }, request), traffic, record)
            }
            None => return Outcome::Unsent(request, AttemptError::Refused),
        };
        drop(registered);
        let mut response = match call.await {
            Ok(response) => {
                endpoint.reached();
                response.map(|body| ResponseBody::local(traffic.count(body, Traffic::sent), in_flight))
            }
            Err(CallError::Refused(request)) => return Outcome::Unsent(*request, AttemptError::Refused),
            Err(error) => failed_call(about, &error),
        };
        attach(record, &mut response);
        Outcome::Responded(response)
    }

    async fn call_remote(
        &self,
        endpoint: &Arc<Endpoint>,
        wire: Wire,
        about: ErrorSubject<'_>,
        caller: Source,
        request: Request<Body>,
    ) -> Outcome {
        match self.send(endpoint, wire, about, caller, request).await {
            Ok(response) => {
                endpoint.reached();
                Outcome::Responded(response)
            }
            Err(Failed::Connect(request, ConnectError::Unavailable)) => {
                // The next owner of the port may not be a handler.
                endpoint.set_remote_handler(false);
                Outcome::Unsent(*request, AttemptError::Refused)
            }
            Err(Failed::Connect(_, ConnectError::Denied(denied))) => {
                Outcome::Responded(forbidden(about, denied))
            }
            Err(Failed::Connect(request, error)) => {
                if error.ejects() {
                    self.eject(endpoint);
                }
                Outcome::Unsent(*request, AttemptError::Connect(error))
            }
            Err(Failed::Lost(error)) => {
                tracing::debug!(endpoint = %endpoint.addr, error, "connection lost before a response");
                let line = format!("{about} closed the connection before responding");
                Outcome::Responded(text(StatusCode::BAD_GATEWAY, line))
            }
        }
    }

    /// Sends over a connection to the pod, or as a request on the link once its node has reported that it is a handler.
    async fn send(
        &self,
        endpoint: &Arc<Endpoint>,
        wire: Wire,
        about: ErrorSubject<'_>,
        caller: Source,
        mut request: Request<Body>,
    ) -> Result<Response<ResponseBody>, Failed> {
        if request.extensions().get::<Offer>().is_some() {
            let in_flight = endpoint.enter();
            return match Box::pin(self.upgrade(endpoint, caller, request)).await {
                Err(Failed::Connect(_, ConnectError::HttpOnly)) => Ok(no_upgrade(about)),
                sent => Ok(sent?.map(|body| ResponseBody::local(body, in_flight))),
            };
        }
        if !endpoint.is_remote_handler() {
            let wire = if is_grpc(&request) { Wire::Http2 } else { wire };
            match self.exchange(endpoint, wire, caller, request).await {
                Err(Failed::Connect(unsent, ConnectError::HttpOnly)) => request = *unsent,
                sent => return sent,
            }
        }
        let Ok(Some(peer)) = self.peer_for(endpoint.addr, endpoint.place) else {
            return Err(Failed::Connect(Box::new(request), ConnectError::Unavailable));
        };
        let in_flight = endpoint.enter();
        let response =
            Box::pin(peer.request(self.envelope(endpoint.addr, endpoint.place, caller), request)).await?;
        Ok(response.map(|body| ResponseBody::local(body, in_flight)))
    }
}

/// Whether waiting may help: there are endpoints, and not only ones that fail to connect.
fn may_hold(route: &Route, last_error: &AttemptError) -> bool {
    let endpoints = &route.backends().endpoints;
    match last_error {
        AttemptError::Refused | AttemptError::Connect(ConnectError::Link(_)) => !endpoints.is_empty(),
        AttemptError::Connect(_) => endpoints.iter().any(|endpoint| !endpoint.is_connected_to()),
    }
}

/// The subject named in an error message.
#[derive(Clone, Copy)]
enum ErrorSubject<'a> {
    Service(&'a Route, &'a Endpoint),
    Pod(&'a Endpoint),
}

impl fmt::Display for ErrorSubject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ErrorSubject::Service(route, endpoint) => {
                write!(f, "service {}: the pod at {}", route.port.service, endpoint.addr)
            }
            ErrorSubject::Pod(endpoint) => write!(f, "the pod at {}", endpoint.addr),
        }
    }
}

/// The response for a failed call. The details of a trap go to the guest's log, not to its clients.
fn failed_call(about: ErrorSubject<'_>, error: &CallError) -> Response<ResponseBody> {
    let (status, what) = match error {
        CallError::Refused(_) | CallError::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "is unavailable"),
        CallError::Trap(_) => (StatusCode::INTERNAL_SERVER_ERROR, "trapped; see its log for the stack trace"),
        CallError::NoResponse => (StatusCode::BAD_GATEWAY, "ended without a response"),
        CallError::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "rejected the request body as too large"),
        CallError::Timeout => (StatusCode::GATEWAY_TIMEOUT, "took too long to respond"),
    };
    text(status, format!("{about} {what}"))
}

fn forbidden(about: ErrorSubject<'_>, denied: Denied) -> Response<ResponseBody> {
    text(StatusCode::FORBIDDEN, format!("{about}: {denied}"))
}

fn no_upgrade(about: ErrorSubject<'_>) -> Response<ResponseBody> {
    let line = format!(
        "{about} is a wasi:http handler, which does not support CONNECT or upgrades; serve them from \
         a pod that listens on a socket"
    );
    text(StatusCode::NOT_IMPLEMENTED, line)
}

fn no_connection(about: &str, error: &ConnectError) -> Response<ResponseBody> {
    match error {
        ConnectError::Timeout => text(StatusCode::GATEWAY_TIMEOUT, format!("{about}: timed out connecting")),
        _ => {
            let cause =
                std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
            text(StatusCode::BAD_GATEWAY, format!("{about}: {error}{cause}"))
        }
    }
}

/// The response when no endpoint accepted the request.
fn no_endpoint(route: &Route, last_error: &AttemptError) -> Response<ResponseBody> {
    let service = &route.port.service;
    let backends = route.backends();
    if let (AttemptError::Connect(error), false) = (last_error, backends.endpoints.is_empty()) {
        return no_connection(&format!("service {service}"), error);
    }
    let why = match (backends.endpoints.len(), backends.of, backends.policy) {
        (0, 0, _) => "it has no endpoints".to_owned(),
        (0, of, Policy::Cluster) => format!("none of its {of} endpoints is ready"),
        (0, of, Policy::Local) => format!("none of its {of} endpoints is ready on this node"),
        (count, ..) => format!(
            "none of its {count} endpoints is accepting requests; its pods are busy, or do not listen on the Service's targetPort"
        ),
    };
    text(StatusCode::SERVICE_UNAVAILABLE, format!("service {service}: {why}"))
}
