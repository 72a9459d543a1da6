//! Node flags that have the same names and meanings as the kubelet's.

use std::time::Duration;

use isopod_agent::agent::shutdown::ShutdownMode;
use isopod_agent::pressure::{self, Thresholds};

use crate::duration;

/// Graceful shutdown flags.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// Time that pods get to terminate when the node stops. With 0 the node exits at once and resumes its pods at the next start
    #[arg(long, env = "ISOPOD_SHUTDOWN_GRACE_PERIOD", value_name = "DURATION", default_value = "30s", value_parser = duration::ANY.whole_seconds())]
    pub(crate) shutdown_grace_period: Duration,
    /// Part of --shutdown-grace-period that is reserved for system-cluster-critical and system-node-critical pods, which terminate last
    #[arg(long, env = "ISOPOD_SHUTDOWN_GRACE_PERIOD_CRITICAL_PODS", value_name = "DURATION", default_value = "10s", value_parser = duration::ANY.whole_seconds())]
    shutdown_grace_period_critical_pods: Duration,
}

impl Args {
    /// What happens to pods when the node stops.
    pub(crate) fn shutdown_mode(&self) -> ShutdownMode {
        match self.shutdown_grace_period {
            Duration::ZERO => ShutdownMode::AtOnce,
            period => ShutdownMode::EndPods { period, critical: self.shutdown_grace_period_critical_pods },
        }
    }
}

/// Node-pressure eviction flags.
#[derive(clap::Args, Clone)]
pub(crate) struct Eviction {
    /// Thresholds below which the node evicts pods and admits no new ones. Signals: memory.available, nodefs.available,
    /// nodefs.inodesFree, pid.available [default: 100Mi of memory and disk; for `isopod node`
    /// memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%]
    #[arg(long, env = "ISOPOD_EVICTION_HARD", value_name = "LIST")]
    eviction_hard: Option<Thresholds>,
    /// Time to wait before clearing a pressure condition
    #[arg(long, env = "ISOPOD_EVICTION_PRESSURE_TRANSITION_PERIOD", value_name = "DURATION", default_value = "5m", value_parser = duration::ANY)]
    eviction_pressure_transition_period: Duration,
}

impl Eviction {
    /// The configured thresholds, or `default`.
    pub(crate) fn config(&self, default: impl FnOnce() -> Thresholds) -> pressure::Config {
        pressure::Config {
            thresholds: self.eviction_hard.clone().unwrap_or_else(default),
            transition: self.eviction_pressure_transition_period,
        }
    }
}
