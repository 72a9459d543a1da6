//! `isopod dev`: runs a complete cluster in this process until it is interrupted.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::local_cluster::LocalCluster;
use super::{compile, egress, kubelet};
use crate::output::{Format, Stdout};
use crate::signals;

/// Arguments of `dev`, shared with `demo`.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// Directory for all cluster state [default: $XDG_DATA_HOME/isopod or ~/.local/share/isopod]
    #[arg(long, env = "ISOPOD_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Listen address of the Kubernetes API; port 0 picks a free port
    #[arg(long, env = "ISOPOD_LISTEN", value_name = "ADDRESS", default_value = "127.0.0.1:6443")]
    pub(crate) listen: SocketAddr,
    /// Listen address that exposes every Service as http://<service>.<namespace>.localhost
    #[arg(long, env = "ISOPOD_INGRESS", value_name = "ADDRESS", default_value = "127.0.0.1:8080")]
    pub(crate) ingress: SocketAddr,
    /// Number of nodes to run in this process; node i has the address 127.0.0.i
    #[arg(long, env = "ISOPOD_NODES", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) nodes: u8,
    /// Docker socket for container images, or "none" [default: /var/run/docker.sock if it exists]
    #[arg(long, env = "DOCKER_HOST", value_name = "SOCKET")]
    pub(crate) docker: Option<String>,
    /// Pod address range, loopback or private [default: the existing cluster's, or 127.42.0.0/16]
    #[arg(long, env = "ISOPOD_POD_CIDR", value_name = "CIDR")]
    pub(crate) pod_cidr: Option<String>,
    /// Service address range, loopback or private [default: the existing cluster's, or 127.43.0.0/16]
    #[arg(long, env = "ISOPOD_SERVICE_CIDR", value_name = "CIDR")]
    pub(crate) service_cidr: Option<String>,
    #[command(flatten)]
    pub(crate) admission: super::pod_security::Args,
    #[command(flatten)]
    pub(crate) public: super::public::Listeners,
    #[command(flatten)]
    pub(crate) acme: super::public::Acme,
    #[command(flatten)]
    pub(crate) network: egress::Args,
    #[command(flatten)]
    pub(crate) telemetry: super::telemetry::Args,
    #[command(flatten)]
    pub(crate) eviction: kubelet::Eviction,
    #[command(flatten)]
    pub(crate) wasm: compile::RuntimeArgs,
    #[command(flatten)]
    pub(crate) registry: super::registry::MemberArgs,
    #[command(flatten)]
    pub(crate) registries: super::registry::NodeArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    pub(crate) output: Format,
}

/// Runs until Ctrl-C, SIGTERM, or the failure of a component.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let output = args.output;
    let cluster = Box::pin(LocalCluster::start(args)).await?;
    let banner = cluster.banner();

    match output {
        Format::Text => banner.text(&mut Stdout)?,
        Format::Json => banner.json(&mut Stdout)?,
    }

    cluster.run_until(signals::interrupted()).await
}
