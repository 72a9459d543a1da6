//! What it took to make artifacts ready: how often their code was found on the disk, and how long compiling the others took.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::Runtime;

/// Bounds in seconds, from a small component to the time after which a compiler is ended.
const COMPILING: [f64; 11] = [0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0];

/// An artifact that is still in memory is counted nowhere.
pub(super) struct Preparations {
    pub(super) hits: Counter,
    pub(super) misses: Counter,
    /// Seconds, also of those that failed, without the wait for a compiler.
    pub(super) compiling: Histogram,
}

impl Default for Preparations {
    fn default() -> Self {
        Self { hits: Counter::default(), misses: Counter::default(), compiling: Histogram::new(COMPILING) }
    }
}

impl Runtime {
    /// Has the registry tell of them.
    pub fn register_preparations(&self, registry: &mut Registry) {
        let Preparations { hits, misses, compiling } = self.artifacts.preparations();
        let help = "Artifacts whose compiled code was found on the disk";
        registry.register("isopod_runtime_code_cache_hits", help, hits.clone());
        registry.register("isopod_runtime_code_cache_misses", "Those whose code was not", misses.clone());
        let help = "Time that compiling an artifact took";
        registry.register("isopod_runtime_compile_duration_seconds", help, compiling.clone());
    }
}
