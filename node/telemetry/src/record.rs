//! The record of one request at one hop. Dropping it ends the span and writes the log line.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use http::header::{HOST, USER_AGENT};
use http::{Request, Response};
use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, Status};
use opentelemetry_sdk::trace::Span;
use serde::Serialize;

use crate::access_log::AccessLog;

/// Text from a client is truncated to this length.
const TEXT_BYTES: usize = 1024;
/// The status of a request that ended before its response began, as nginx logs it.
const CANCELLED: u16 = 499;

/// Where a request is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    /// It arrives at a public listener or the ingress address. Logged.
    Ingress,
    /// It is sent to a Service by a pod, or to one of the Service's addresses. Logged.
    Service,
    /// It is sent to a Service after [`Hop::Ingress`].
    Backend,
    /// It arrives from another node.
    Link,
    /// A WebAssembly handler serves it.
    Guest,
}

/// One request at one hop.
pub struct Record {
    hop: Hop,
    started: Instant,
    line: Line,
    span: Option<Span>,
    log: Option<AccessLog>,
}

#[derive(Clone, Serialize)]
struct Line {
    time: String,
    node: Arc<str>,
    client: IpAddr,
    method: String,
    host: String,
    path: String,
    protocol: String,
    status: u16,
    bytes: u64,
    duration_ms: f64,
    user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    route: Option<String>,
    #[serde(flatten)]
    target: Target,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
}

/// The destination of a request. The response passes it from [`Hop::Backend`] to [`Hop::Ingress`].
#[derive(Clone, Default, Serialize)]
struct Target {
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pod: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<SocketAddr>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES)]).into_owned()
}

impl Record {
    pub(crate) fn new<B>(
        node: &Arc<str>,
        hop: Hop,
        client: IpAddr,
        request: &Request<B>,
        span: Option<Span>,
        log: Option<AccessLog>,
    ) -> Record {
        let header = |name| request.headers().get(name).map_or(&[][..], |value| value.as_bytes());
        let host = request.uri().host().map_or_else(|| header(HOST), str::as_bytes);
        let line = Line {
            time: format!("{:.3}", jiff::Timestamp::now()),
            node: Arc::clone(node),
            client,
            method: text(request.method().as_str().as_bytes()),
            host: text(host),
            // Queries often hold credentials.
            path: text(request.uri().path().as_bytes()),
            protocol: format!("{:?}", request.version()),
            status: CANCELLED,
            bytes: 0,
            duration_ms: 0.0,
            user_agent: text(header(USER_AGENT)),
            route: None,
            target: Target::default(),
            trace_id: span.as_ref().map(|span| span.span_context().trace_id().to_string()),
        };
        Record { hop, started: Instant::now(), line, span, log }
    }

    /// Sets the route that matched, as `Kind/namespace/name`.
    pub fn set_route(&mut self, route: String) {
        self.line.route = Some(route);
    }

    /// Sets the Service.
    pub fn set_service(&mut self, namespace: &str, name: &str) {
        self.line.target.namespace = Some(namespace.to_owned());
        self.line.target.service = Some(name.to_owned());
    }

    /// Sets the pod.
    pub fn set_pod(&mut self, namespace: &str, name: &str) {
        self.line.target.namespace = Some(namespace.to_owned());
        self.line.target.pod = Some(name.to_owned());
    }

    /// Sets the endpoint that was tried last.
    pub fn set_endpoint(&mut self, endpoint: SocketAddr) {
        self.line.target.endpoint = Some(endpoint);
    }

    /// Records the response's head.
    pub fn responded<B>(&mut self, response: &mut Response<B>) {
        self.line.status = response.status().as_u16();
        match self.hop {
            Hop::Backend => drop(response.extensions_mut().insert(self.line.target.clone())),
            Hop::Ingress => self.line.target = response.extensions_mut().remove().unwrap_or_default(),
            Hop::Service | Hop::Link | Hop::Guest => {}
        }
    }

    /// Counts bytes of the response's body.
    pub fn sent(&mut self, bytes: usize) {
        self.line.bytes += bytes as u64;
    }
}

impl Line {
    /// Names follow OpenTelemetry's semantic conventions where those have one.
    fn attributes(self) -> impl Iterator<Item = KeyValue> {
        let texts = [
            ("k8s.node.name", Some(self.node.to_string())),
            ("client.address", Some(self.client.to_string())),
            ("http.request.method", Some(self.method)),
            ("server.address", Some(self.host)),
            ("url.path", Some(self.path)),
            ("isopod.route", self.route),
            ("k8s.namespace.name", self.target.namespace),
            ("k8s.service.name", self.target.service),
            ("k8s.pod.name", self.target.pod),
            ("isopod.endpoint", self.target.endpoint.map(|endpoint| endpoint.to_string())),
        ];
        let status = KeyValue::new("http.response.status_code", i64::from(self.status));
        texts.into_iter().filter_map(|(key, text)| Some(KeyValue::new(key, text?))).chain([status])
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.line.duration_ms = self.started.elapsed().as_micros() as f64 / 1000.0;
        if let Some(log) = &self.log
            && let Ok(line) = serde_json::to_vec(&self.line)
        {
            log.write(line);
        }
        if let Some(span) = self.span.as_mut().filter(|span| span.is_recording()) {
            if self.line.status >= 500 {
                span.set_status(Status::error(""));
            }
            span.set_attributes(self.line.clone().attributes());
            span.end();
        }
    }
}
