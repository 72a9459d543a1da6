//! `isopod server`: runs a control-plane member, and with `--with-node` a node in the same process.
//!
//! The node starts after the member and stops before it, so that it can report that its pods have terminated.

mod backups;
mod banner;
mod first_start;
mod options;
mod security;
mod with_node;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use isopod_control::backup::Schedule;
use isopod_control::membership::data_dir::DataDir;
use isopod_control::membership::join::Intent;
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::ranges::{Owner, PodRange};
use isopod_control::run::{Config, Limits, Member, Options, RunError, SetupError, StartMode, StartOutcome};
use tokio_util::sync::CancellationToken;

use self::banner::Banner;
use self::with_node::Running;
pub(crate) use self::with_node::check_node_flags;
use super::node::setup::Setup;
use super::{ranges, service, token};
use crate::duration;
use crate::output::{self, Format};

/// Arguments of `server`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for the member's state; an existing member resumes from it
    #[arg(long, env = "ISOPOD_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// Create a new cluster if the data directory is empty
    #[arg(long, conflicts_with = "join")]
    init: bool,
    /// Join the cluster at this API address if the data directory is empty
    #[arg(long, value_name = "HOST:6443", requires = "token")]
    join: Option<String>,
    /// Join token from `isopod token create --role server`
    #[arg(long, env = "ISOPOD_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Continue as a single-member cluster after quorum is permanently lost (docs/operations.md); acts once
    #[arg(long, conflicts_with_all = ["init", "join", "reseed"])]
    force_new_cluster: bool,
    /// Move this member's damaged store aside and fetch the state from the other members; acts once
    #[arg(long, conflicts_with_all = ["init", "join"])]
    reseed: bool,
    /// Listen address of the Kubernetes API; port 0 picks a free port
    #[arg(long, env = "ISOPOD_LISTEN", value_name = "ADDRESS", default_value = "127.0.0.1:6443")]
    listen: SocketAddr,
    /// Listen address for other members; port 0 picks a free port
    #[arg(long, env = "ISOPOD_PEER_LISTEN", value_name = "ADDRESS", default_value = "127.0.0.1:6444")]
    peer_listen: SocketAddr,
    /// Host at which other machines reach this member [default: the listen addresses]
    #[arg(long, env = "ISOPOD_ADVERTISE_ADDRESS", value_name = "HOST")]
    advertise_address: Option<String>,
    /// Name of the member [default: member-<number>]
    #[arg(long, env = "ISOPOD_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Service address range, loopback or private [default: the existing cluster's, or 127.43.0.0/16 for a new one]
    #[arg(long, env = "ISOPOD_SERVICE_CIDR", value_name = "CIDR")]
    service_cidr: Option<String>,
    /// Lifetime of node certificates, from 10s to 3650d; nodes renew after two thirds of it
    #[arg(long, env = "ISOPOD_NODE_CERTIFICATE_TTL", value_name = "DURATION", default_value = "365d", value_parser = duration::range("10s", "3650d").whole_seconds())]
    node_certificate_ttl: Duration,
    /// Maximum concurrent read requests, shared among priority levels (docs/overload.md)
    #[arg(long, env = "ISOPOD_MAX_REQUESTS_INFLIGHT", value_name = "N", default_value_t = Limits::default().reads, value_parser = inflight)]
    max_requests_inflight: usize,
    /// Maximum concurrent write requests
    #[arg(long, env = "ISOPOD_MAX_MUTATING_REQUESTS_INFLIGHT", value_name = "N", default_value_t = Limits::default().writes, value_parser = inflight)]
    max_mutating_requests_inflight: usize,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    service: service::ServiceFlags,
    #[command(flatten)]
    first_start: first_start::FirstStart,
    #[command(flatten)]
    backups: backups::BackupFlags,
    #[command(flatten)]
    cluster: options::ClusterFlags,
    #[command(flatten)]
    security: security::SecurityFlags,
    #[command(flatten)]
    node: with_node::WithNode,
}

/// The minimum leaves each priority level at least one request.
fn inflight(text: &str) -> Result<usize, String> {
    let bounds = 20..=100_000;
    let number = text.parse().map_err(|_| "must be a number".to_owned())?;
    if bounds.contains(&number) { Ok(number) } else { Err("must be from 20 to 100000".to_owned()) }
}

impl Args {
    fn beginning(&self) -> anyhow::Result<StartMode> {
        match (&self.join, &self.token) {
            (Some(server), Some(token)) => {
                Ok(StartMode::Join { server: server.clone(), token: token::parse(token)? })
            }
            _ if self.init => Ok(StartMode::Found),
            _ if self.force_new_cluster => Ok(StartMode::ForceNewCluster),
            _ if self.reseed => Ok(StartMode::Reseed),
            _ => Ok(StartMode::Continue),
        }
    }
}

/// A member with corrupt state recovers automatically. A second corruption within this time suggests faulty hardware.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(600);

/// Runs until Ctrl-C, SIGTERM or a restart, or until the member is removed from its cluster.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let started = Instant::now();
    let requested = args.beginning()?;
    args.service.start_logging();
    let mut options = args.cluster.options()?;
    options.security = Some(args.security.settings());
    let schedule = args.backups.schedule()?;
    let mut config = Config {
        beginning: args.first_start.check(&args.data_dir, &requested)?,
        data_dir: std::path::absolute(&args.data_dir)?,
        listen: args.listen,
        listen_peers: Some(args.peer_listen),
        advertise: args.advertise_address,
        name: args.name,
        service_cidr: args.service_cidr,
        node_certificate_life: args.node_certificate_ttl,
        limits: Limits { reads: args.max_requests_inflight, writes: args.max_mutating_requests_inflight },
    };
    let pods = options.pod_range.map(PodRange::cidr);
    ranges::check(&config, pods).await?;
    let setup = args.node.setup(&config.data_dir, config.name.clone())?;
    if args.service.check_config {
        options.security.map(|security| security.check()).transpose()?;
        setup.as_ref().map(Setup::check_files).transpose()?;
        args.service.finish_check();
        return Ok(());
    }
    options.intent = Some(Box::leak(Box::new(intent(&config, pods, setup.as_ref()).await?)));
    let member = Member::start_with(config.clone(), options).await;
    if matches!(member, Err(SetupError::Conflict(_))) {
        args.first_start.refused(&config.data_dir, &requested)?;
    }
    let member = member?;
    args.first_start.done(&config.data_dir, &requested)?;
    report(&member, &requested);
    (config.listen, config.listen_peers) = (member.api_address(), member.peer_address());
    check_addresses(&member.local_nodes(), &config, pods).await?;
    let [stopping, stop_member] = [(); 2].map(|()| CancellationToken::new());
    let (banner, running) = (Banner::of(&member, args.output, started), Running::default());
    let node = setup.map(|setup| (setup, own_api(&config), *member.began() != StartOutcome::Continued));
    // When the member or a running node stops for any reason, so does the other.
    let member = async {
        let _guard = stopping.drop_guard_ref();
        Box::pin(supervise(member, (config, options), schedule.as_ref(), &running, &stop_member)).await
    };
    let foreground = async {
        let _guard = stop_member.drop_guard_ref();
        if let Some(node) = node {
            return Box::pin(with_node::run(node, banner, &running, &stopping)).await;
        }
        if stopping.run_until_cancelled(running.has_state.cancelled()).await.is_some() {
            banner.print().context("cannot write to standard output")?;
        }
        stopping.cancelled().await;
        Ok(())
    };
    let signal = async {
        stopping.run_until_cancelled(Box::pin(service::stop_requested())).await;
        stopping.cancel();
    };
    let ((), member, foreground) = tokio::join!(signal, Box::pin(member), foreground);
    member.and(foreground)
}

/// Runs the local checks before a join, and returns the settings that the cluster must check.
async fn intent(
    config: &Config,
    pods: Option<ipnet::Ipv4Net>,
    node: Option<&Setup>,
) -> anyhow::Result<Intent> {
    let intent = match (&config.beginning, node) {
        (StartMode::Join { server, .. }, Some(node)) if DataDir::read(&config.data_dir)?.is_none() => node
            .prepare_join(server)
            .await
            .context("cannot join the cluster, because the node would not start")?,
        _ => Intent::default(),
    };
    Ok(Intent { pod_range: pods.map(|range| range.to_string()), ..intent })
}

/// Checks the member's addresses and `--pod-cidr` against what the cluster uses.
async fn check_addresses(
    nodes: &LocalNodes,
    config: &Config,
    pods: Option<ipnet::Ipv4Net>,
) -> anyhow::Result<()> {
    let plan = nodes.address_plan();
    for address in ranges::member_addresses(config).await {
        // Earlier releases accepted ranges that contain localhost.
        if address != Ipv4Addr::LOCALHOST {
            plan.check_address(address)?;
        }
    }
    Ok(pods.map_or(Ok(()), |pods| plan.check_range(&Owner::Pods, pods))?)
}

/// `host:port` at which the node in this process reaches the API. A new node uses the local address that routes there.
fn own_api(config: &Config) -> String {
    if !config.listen.ip().is_unspecified() {
        return config.listen.to_string();
    }
    let (host, port) = (config.advertise.as_deref().unwrap_or("127.0.0.1"), config.listen.port());
    host.parse().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

/// Runs a member until `stop`, and restarts it if it finds its state damaged.
async fn supervise(
    member: Member,
    (mut config, options): (Config, Options),
    schedule: Option<&Schedule>,
    running: &Running,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let mut outcome = run_member(member, schedule, stop, running, || ()).await;
    let mut restarted: Option<Instant> = None;
    while let Err(error) = &outcome {
        let remedy = error.downcast_ref::<RunError>().and_then(RunError::remedy);
        let Some(remedy) = remedy.filter(|_| restarted.is_none_or(|at| at.elapsed() > RECOVERY_INTERVAL))
        else {
            break;
        };
        tracing::error!(
            error = &**error as &dyn std::error::Error,
            ?remedy,
            "restarting member to recover its state"
        );
        restarted = Some(Instant::now());
        config.beginning = remedy;
        let member = Member::start_with(config.clone(), options).await?;
        outcome =
            run_member(member, schedule, stop, running, || tracing::info!("member state recovered")).await;
    }
    outcome
}

/// Runs a member until `stop` or until it exits. Calls `on_ready` once it has its state.
async fn run_member(
    member: Member,
    schedule: Option<&Schedule>,
    stop: &CancellationToken,
    running: &Running,
    on_ready: impl FnOnce(),
) -> anyhow::Result<()> {
    let (has_state, nodes, stop) = (member.has_state(), member.local_nodes(), stop.child_token());
    let backups = schedule.map(|schedule| schedule.run(member.backups()));
    let prepare = stop.run_until_cancelled(async {
        has_state.await;
        on_ready();
        running.has_state.cancel();
        let stored = nodes.store_pod_range().await.inspect_err(|_| stop.cancel());
        match backups {
            Some(backups) if stored.is_ok() => match backups.await {},
            _ => stored,
        }
    });
    running.member.send_replace(Some(nodes.clone()));
    let run = async {
        let _guard = stop.drop_guard_ref();
        member.run(stop.clone()).await
    };
    let (ran, prepared) = tokio::join!(run, prepare);
    running.member.send_replace(None);
    ran?;
    prepared.unwrap_or(Ok(())).context("cannot set the cluster's pod range")
}

/// Reports flags that had no effect, and any warning from joining.
fn report(member: &Member, requested: &StartMode) {
    match (member.began(), requested) {
        (StartOutcome::Continued, StartMode::Found) => {
            output::note("note: --init has no effect: the data directory already belongs to a cluster");
        }
        (StartOutcome::Continued, StartMode::Join { .. }) => {
            output::note("note: --join has no effect: the data directory already belongs to a cluster");
        }
        (StartOutcome::Joined { warning: Some(warning) }, _) => {
            output::note(format_args!("warning: {warning}"))
        }
        _ => {}
    }
}
