//! The flags of `server` that set the pod range, Raft's timing and eviction.

use std::time::Duration;

use anyhow::Context as _;
use ipnet::Ipv4Net;
use isopod_control::controllers::EvictionRates;
use isopod_control::membership::ranges::{self, PodRange};
use isopod_control::membership::version::ClusterVersion;
use isopod_control::run::{Options, Timing};

use crate::{duration, output};

/// The resolution of Raft's timers.
const TICK: Duration = Duration::from_millis(20);

/// Flags that should be the same on all members.
#[derive(clap::Args)]
#[command(next_help_heading = "Cluster (give every member the same values)")]
pub(super) struct ClusterFlags {
    /// Range from which nodes get their pod subnets, loopback or private [default: the existing cluster's, or
    /// 127.64.0.0/10 for a new one]
    #[arg(long, alias = "cluster-cidr", env = "ISOPOD_CLUSTER_CIDR", value_name = "CIDR", value_parser = ranges::parse)]
    pod_cidr: Option<Ipv4Net>,
    /// Prefix length of each node's pod subnet [default: 1/256 of --pod-cidr, from 18 to 24]
    #[arg(long, env = "ISOPOD_NODE_CIDR_MASK_SIZE", value_name = "N", requires = "pod_cidr")]
    node_cidr_mask_size: Option<u8>,
    /// Time between the leader's heartbeats, from 20ms to 1s in steps of 20ms
    #[arg(long, env = "ISOPOD_HEARTBEAT_INTERVAL", value_name = "DURATION", default_value = "40ms", value_parser = duration::POSITIVE)]
    heartbeat_interval: Duration,
    /// Time without a heartbeat before an election, from 200ms to 10s and at least five heartbeat intervals
    #[arg(long, env = "ISOPOD_ELECTION_TIMEOUT", value_name = "DURATION", default_value = "200ms", value_parser = duration::POSITIVE)]
    election_timeout: Duration,
    /// Time without a heartbeat after which a node is marked unreachable, from 15s to 1d; nodes report every 10s
    #[arg(long, env = "ISOPOD_NODE_MONITOR_GRACE_PERIOD", value_name = "DURATION", default_value = "50s", value_parser = duration::range("15s", "1d"))]
    node_monitor_grace_period: Duration,
    /// Time after which a node whose connection was closed is marked unreachable, from 1s to 1d
    #[arg(long, env = "ISOPOD_NODE_DISCONNECT_GRACE_PERIOD", value_name = "DURATION", default_value = "2s", value_parser = duration::range("1s", "1d"))]
    node_disconnect_grace_period: Duration,
    /// Unreachable nodes per second whose pods are evicted; 0 evicts none
    #[arg(long, env = "ISOPOD_NODE_EVICTION_RATE", value_name = "RATE", default_value_t = EvictionRates::default().primary, value_parser = rate)]
    node_eviction_rate: f64,
    /// Eviction rate while at least three nodes, and 55% of all, are unhealthy
    #[arg(long, env = "ISOPOD_SECONDARY_NODE_EVICTION_RATE", value_name = "RATE", default_value_t = EvictionRates::default().secondary, value_parser = rate)]
    secondary_node_eviction_rate: f64,
    /// Keep the cluster version from rising above this one, so that a rollback stays possible (docs/upgrades.md)
    #[arg(long, env = "ISOPOD_MAX_CLUSTER_VERSION", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_cluster_version: Option<u32>,
    #[command(flatten)]
    acme: crate::admin::public::Acme,
    #[command(flatten)]
    admission: crate::admin::pod_security::Args,
    #[command(flatten)]
    registry: crate::admin::registry::MemberArgs,
}

impl ClusterFlags {
    pub(super) fn options(&self) -> anyhow::Result<Options> {
        let (heartbeat, election) = (self.heartbeat_interval, self.election_timeout);
        let mut options = Options::default();
        options.commit = crate::version::COMMIT;
        options.registry = self.registry.settings();
        options.timing = Timing::new(heartbeat, election).with_context(|| {
            format!("cannot use --heartbeat-interval {heartbeat:?} with --election-timeout {election:?}")
        })?;
        for (flag, time) in [("--heartbeat-interval", heartbeat), ("--election-timeout", election)] {
            if !time.as_nanos().is_multiple_of(TICK.as_nanos()) {
                output::note(format_args!("note: {flag} {time:?} is rounded down to a multiple of {TICK:?}"));
            }
        }
        options.pod_range =
            self.pod_cidr.map(|cidr| PodRange::new(cidr, self.node_cidr_mask_size)).transpose()?;
        options.nodes.grace = self.node_monitor_grace_period;
        options.nodes.grace_disconnected = self.node_disconnect_grace_period;
        options.eviction.primary = self.node_eviction_rate;
        options.eviction.secondary = self.secondary_node_eviction_rate;
        options.acme = self.acme.config()?;
        options.pod_security = self.admission.pod_security;
        options.max_cluster_version = self.max_cluster_version.map(ClusterVersion);
        Ok(options)
    }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.0..=1000.0).contains(rate));
    rate.ok_or_else(|| "must be a number from 0 to 1000".to_owned())
}
