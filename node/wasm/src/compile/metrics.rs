//! Metrics of the code cache and of compile times.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Bucket bounds in seconds, from a small component up to the compiler's time limit.
const COMPILING: [f64; 11] = [0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0];

/// An artifact that is still in memory counts as neither a hit nor a miss.
pub(crate) struct CompileMetrics {
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
    /// Compile time in seconds, including failures and excluding time in the queue.
    pub(crate) compiling: Histogram,
}

impl Default for CompileMetrics {
    fn default() -> Self {
        Self { hits: Counter::default(), misses: Counter::default(), compiling: Histogram::new(COMPILING) }
    }
}

impl CompileMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let Self { hits, misses, compiling } = self;
        let help = "Artifacts whose compiled code was found in the disk cache";
        registry.register("isopod_runtime_code_cache_hits", help, hits.clone());
        registry.register(
            "isopod_runtime_code_cache_misses",
            "Artifacts that had to be compiled",
            misses.clone(),
        );
        let help = "Time taken to compile an artifact";
        registry.register("isopod_runtime_compile_duration_seconds", help, compiling.clone());
    }
}
