//! Records single requests: as lines of a JSON access log, and as OpenTelemetry spans.
//!
//! Both are off by default. Neither ever blocks a request: records are dropped when their bounded queue is full.

mod access_log;
mod record;
mod spans;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use http::Request;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use self::access_log::AccessLog;
pub use self::record::{Hop, Record};
use self::spans::Spans;

/// What to record.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Config {
    /// The file of the access log; `-` is standard output.
    pub access_log: Option<PathBuf>,
    /// The URL of an OTLP/HTTP collector. Without a path, `/v1/traces` is appended.
    pub otlp_endpoint: Option<String>,
    /// The share of new traces that is sampled, from 0 to 1. None: all.
    pub sample_ratio: Option<f64>,
}

/// Why recording cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The access log cannot be opened.
    #[error("failed to open the access log {path}")]
    AccessLog {
        /// Its file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The exporter's settings are invalid.
    #[error("failed to set up the export of spans: {0}")]
    Spans(String),
}

/// The access log and the span exporter of a process. A cheap clone; the default records nothing.
#[derive(Clone, Default)]
pub struct Telemetry {
    log: Option<AccessLog>,
    spans: Option<Arc<Spans>>,
    dropped_lines: Counter,
    failed_exports: Counter,
}

impl Telemetry {
    /// Opens the outputs that `config` enables. Needs a tokio runtime.
    pub fn open(config: &Config) -> Result<Telemetry, Error> {
        let mut telemetry = Telemetry::default();
        if let Some(path) = &config.access_log {
            let log = AccessLog::open(path, telemetry.dropped_lines.clone());
            telemetry.log = Some(log.map_err(|source| Error::AccessLog { path: path.clone(), source })?);
        }
        if let Some(endpoint) = &config.otlp_endpoint {
            let spans =
                Spans::new(endpoint, config.sample_ratio.unwrap_or(1.0), telemetry.failed_exports.clone());
            telemetry.spans = Some(Arc::new(spans.map_err(Error::Spans)?));
        }
        Ok(telemetry)
    }

    /// Registers the counters of dropped lines and failed exports.
    pub fn register(&self, registry: &mut Registry) {
        let (lines, exports) = (self.dropped_lines.clone(), self.failed_exports.clone());
        registry.register("access_log_dropped_lines", "Access log lines that could not be written", lines);
        registry.register("span_export_failures", "Failed requests to the OTLP collector", exports);
    }

    /// Starts the record of one hop, and makes its span the parent in the request's `traceparent`. None if nothing
    /// would be recorded.
    pub fn begin<B>(
        &self,
        node: &Arc<str>,
        hop: Hop,
        client: IpAddr,
        request: &mut Request<B>,
    ) -> Option<Box<Record>> {
        if self.spans.is_none() && (self.log.is_none() || matches!(hop, Hop::Link | Hop::Guest)) {
            return None;
        }
        let span = self.spans.as_ref().map(|spans| spans.start(hop, request.headers_mut()));
        let log = self.log.clone().filter(|_| matches!(hop, Hop::Ingress | Hop::Service));
        Some(Box::new(Record::new(node, hop, client, request, span, log)))
    }

    /// Writes and exports the queued records. Blocks for a few seconds at most.
    pub fn flush(&self) {
        if let Some(log) = &self.log {
            log.flush();
        }
        if let Some(spans) = &self.spans {
            spans.flush();
        }
    }
}

impl fmt::Debug for Telemetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Telemetry {{ access_log: {}, spans: {} }}", self.log.is_some(), self.spans.is_some())
    }
}
