//! The flags of `dev`, `node` and `server --with-node` for the access log and for tracing.

use std::path::PathBuf;

use isopod_telemetry::{Config, Telemetry};

/// Flags for per-request logging and tracing.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// Write one JSON line per HTTP request to this file, or to standard output with "-" [default: none]
    #[arg(long, env = "ISOPOD_ACCESS_LOG", value_name = "FILE")]
    access_log: Option<PathBuf>,
    /// Export spans of HTTP requests to this OTLP/HTTP collector, e.g. http://collector.example:4318 [default: none]
    #[arg(long, env = "ISOPOD_OTLP_ENDPOINT", value_name = "URL")]
    otlp_endpoint: Option<String>,
    /// Share of requests without a traceparent header that is traced, from 0 to 1 [default: 1]
    #[arg(long, env = "ISOPOD_TRACE_SAMPLE_RATIO", value_name = "RATIO", requires = "otlp_endpoint")]
    trace_sample_ratio: Option<f64>,
}

impl Args {
    pub(crate) fn open(&self) -> anyhow::Result<Telemetry> {
        let mut config = Config::default();
        config.access_log.clone_from(&self.access_log);
        config.otlp_endpoint.clone_from(&self.otlp_endpoint);
        config.sample_ratio = self.trace_sample_ratio;
        Ok(Telemetry::open(&config)?)
    }
}
