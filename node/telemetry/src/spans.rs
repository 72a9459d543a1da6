//! Starts spans from W3C trace context, and exports them with OTLP over HTTP.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use opentelemetry::Context;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{Span as _, SpanKind, TraceContextExt as _, Tracer as _, TracerProvider as _};
use opentelemetry_http::{HeaderExtractor, HeaderInjector, HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use prometheus_client::metrics::counter::Counter;
use tokio::runtime::Handle;

use crate::record::Hop;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
const TRACESTATE: &str = "tracestate";
/// A longer `tracestate` is dropped; W3C Trace Context §3.3.1.5 recommends propagating at least this much.
const TRACESTATE_BYTES: usize = 512;

pub(crate) struct Spans {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Spans {
    pub(crate) fn new(endpoint: &str, ratio: f64, failures: Counter) -> Result<Spans, String> {
        if !(0.0..=1.0).contains(&ratio) {
            return Err(format!("the sample ratio {ratio} is not between 0 and 1"));
        }
        let url = traces_url(endpoint).ok_or_else(|| {
            format!("{endpoint:?} is not an http or https URL such as http://collector.example:4318")
        })?;
        let http = isopod_http::external(isopod_tls::Trust::system().config())
            .timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|error| error.to_string())?;
        let client =
            Collector { http, runtime: Handle::current(), failures, is_failing: AtomicBool::new(false) };
        let exporter =
            SpanExporter::builder().with_http().with_http_client(client).with_endpoint(url).build();
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter.map_err(|error| error.to_string())?)
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio))))
            .with_resource(Resource::builder().with_service_name("isopod").build())
            .build();
        Ok(Spans { tracer: provider.tracer("isopod-proxy"), provider })
    }

    /// Starts a child of the span in `headers`, or a new trace, and writes it to `headers`.
    pub(crate) fn start(&self, hop: Hop, headers: &mut HeaderMap) -> Span {
        if headers.get(TRACESTATE).is_some_and(|state| state.len() > TRACESTATE_BYTES) {
            headers.remove(TRACESTATE);
        }
        let (name, kind) = match hop {
            Hop::Ingress => ("ingress", SpanKind::Server),
            Hop::Service | Hop::Backend => ("service", SpanKind::Client),
            Hop::Link => ("link", SpanKind::Server),
            Hop::Guest => ("guest", SpanKind::Server),
        };
        let propagator = TraceContextPropagator::new();
        let parent = propagator.extract_with_context(&Context::new(), &HeaderExtractor(headers));
        let span = self.tracer.span_builder(name).with_kind(kind).start_with_context(&self.tracer, &parent);
        let own = Context::new().with_remote_span_context(span.span_context().clone());
        propagator.inject_context(&own, &mut HeaderInjector(headers));
        if headers.get(TRACESTATE).is_some_and(|state| state.is_empty()) {
            headers.remove(TRACESTATE);
        }
        span
    }

    pub(crate) fn flush(&self) {
        if let Err(error) = self.provider.force_flush() {
            tracing::warn!(%error, "failed to export the last spans");
        }
    }
}

fn traces_url(endpoint: &str) -> Option<String> {
    let mut url =
        reqwest::Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    if url.path() == "/" {
        url.set_path("/v1/traces");
    }
    Some(url.into())
}

/// Sends on the tokio runtime, which the exporter's own thread lacks.
#[derive(Debug)]
struct Collector {
    http: reqwest::Client,
    runtime: Handle,
    failures: Counter,
    is_failing: AtomicBool,
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (http, request) = (self.http.clone(), reqwest::Request::try_from(request)?);
        let sent =
            self.runtime.spawn(async move { Ok::<_, reqwest::Error>(http.execute(request).await?.status()) });
        let status = sent.await?.map_err(reqwest::Error::without_url);
        let is_failure = !status.as_ref().is_ok_and(|status| status.is_success());
        let was_failing = self.is_failing.swap(is_failure, Ordering::Relaxed);
        if is_failure {
            self.failures.inc();
            if !was_failing {
                tracing::warn!(result = ?status, "failed to export spans; check --otlp-endpoint");
            }
        }
        Ok(Response::builder().status(status?).body(Bytes::new())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_path_gets_the_standard_one() {
        for (endpoint, expected) in [
            ("http://127.0.0.1:4318", Some("http://127.0.0.1:4318/v1/traces")),
            ("https://collector.example/otlp/v1/traces", Some("https://collector.example/otlp/v1/traces")),
            ("collector.example:4318", None),
            ("", None),
        ] {
            assert_eq!(traces_url(endpoint).as_deref(), expected);
        }
    }
}
