//! Options that nodes have in common with the kubelet, under the same names.

use std::time::Duration;

use isopod_node::agent::leave::Leave;
use isopod_node::pressure::{self, Thresholds};

use crate::token;

/// What follows from the end of the node.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// How long pods have to end when the node is stopped, as 30s; others then take their place on other nodes. 0s
    /// ends the node at once, and its next run takes the pods up again
    #[arg(long, env = "ISOPOD_SHUTDOWN_GRACE_PERIOD", value_name = "TIME", default_value = "30s", value_parser = time)]
    pub(crate) shutdown_grace_period: Duration,
    /// The part of it for pods of the classes system-cluster-critical and system-node-critical, which end last
    #[arg(long, env = "ISOPOD_SHUTDOWN_GRACE_PERIOD_CRITICAL_PODS", value_name = "TIME", default_value = "10s", value_parser = time)]
    shutdown_grace_period_critical_pods: Duration,
}

fn time(text: &str) -> Result<Duration, String> {
    if text == "0s" { Ok(Duration::ZERO) } else { token::time(text) }
}

impl Args {
    /// What becomes of the pods when the node is stopped.
    pub(crate) fn leave(&self) -> Leave {
        match self.shutdown_grace_period {
            Duration::ZERO => Leave::AtOnce,
            period => Leave::EndPods { period, critical: self.shutdown_grace_period_critical_pods },
        }
    }
}

/// When a node is short of something.
#[derive(clap::Args, Clone)]
pub(crate) struct Eviction {
    /// The least that must be left; with less the node ends pods and takes no new ones. Signals: memory.available,
    /// nodefs.available, nodefs.inodesFree, pid.available [default: of each 100Mi; for `isopod node`
    /// memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%]
    #[arg(long, env = "ISOPOD_EVICTION_HARD", value_name = "LIST")]
    eviction_hard: Option<Thresholds>,
    /// How long all must be well before the node says so, as 5m
    #[arg(long, env = "ISOPOD_EVICTION_PRESSURE_TRANSITION_PERIOD", value_name = "TIME", default_value = "5m", value_parser = time)]
    eviction_pressure_transition_period: Duration,
}

impl Eviction {
    /// As given, or else by `default`.
    pub(crate) fn config(&self, default: impl FnOnce() -> Thresholds) -> pressure::Config {
        pressure::Config {
            thresholds: self.eviction_hard.clone().unwrap_or_else(default),
            transition: self.eviction_pressure_transition_period,
        }
    }
}
