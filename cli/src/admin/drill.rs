//! `isopod drill`: starts several members and nodes on this machine, injects faults under steady load, and reports
//! their effect on API writes and Service requests.

mod directory;
mod fault;
mod fleet;
mod load;
mod network;
mod pods;
mod report;
mod reporter;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::Api;
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

use self::directory::WorkDir;
use self::fault::FaultKind;
use self::fleet::Fleet;
use self::load::Results;
use self::network::Router;
use self::report::Total;
use self::reporter::Reporter;
use super::demo;
use super::local_cluster::{pod_range, split};
use crate::output::{self, Format};
use crate::{apply, duration, signals};

/// A Service on an unprivileged port, and a namespace for the writes.
const MANIFESTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: drill, namespace: hello}
spec: {type: TYPE, selector: {app: hello}, ports: [{port: 8080, targetPort: 80}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: drill}
";
const SERVICE: &str = "drill";
const WRITES: &str = "drill";
const PORT: u16 = 8080;

/// Fault-free time before and after each fault.
const STEADY: Duration = Duration::from_secs(2);
/// How long writes and requests may take to resume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Arguments of `drill`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Initial number of control-plane members
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    members: u8,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=5))]
    nodes: u8,
    /// Faults to inject, in order
    #[arg(long, value_name = "FAULT,…", value_enum, value_delimiter = ',', default_values_t = FaultKind::DEFAULT)]
    faults: Vec<FaultKind>,
    /// Duration of the long pauses and the partitions, e.g. 20s or 2m
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "20s")]
    outage: Duration,
    #[arg(long = network::FLAG, hide = true)]
    in_namespace: bool,
    /// Number of times to repeat the faults
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    rounds: u8,
    /// Keep starting rounds until this much time has passed, e.g. 90s or 10m
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "rounds")]
    duration: Option<Duration>,
    /// Shuffle the faults of each round with this seed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Pod address range, within 127.0.0.0/8
    #[arg(long, env = "ISOPOD_POD_CIDR", value_name = "CIDR", default_value = "127.42.0.0/16")]
    pod_cidr: String,
    /// Service address range, within 127.0.0.0/8
    #[arg(long, env = "ISOPOD_SERVICE_CIDR", value_name = "CIDR", default_value = "127.43.0.0/16")]
    service_cidr: String,
    /// Empty directory for the state and logs of all processes; kept afterwards [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Output format; with json, progress goes to standard error
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Fails if an acknowledged write is lost, the API returns a non-retryable error, or the cluster does not recover.
pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    fault::check(&args.faults, args.members)?;
    if !args.in_namespace && args.faults.iter().any(|fault| fault.is_partition()) {
        let Err(cause) = network::restart_in_namespace().await;
        let why = format!(
            "partitions need network namespaces ({cause:#}): install util-linux and iproute2, and run as root or allow \
             user namespaces"
        );
        ensure!(args.faults == FaultKind::DEFAULT, why);
        output::note(format_args!("note: skipping the partitions; {why}"));
        args.faults.retain(|fault| !fault.is_partition());
    }
    let directory = WorkDir::open(args.data_dir.as_deref())?;
    // Cancel-safe: dropping the drill kills its processes.
    let outcome = tokio::select! {
        outcome = Box::pin(drill(&args, &directory.path)) => outcome,
        () = signals::interrupted() => Err(anyhow::anyhow!("interrupted")),
    };
    outcome.with_context(|| directory.failure_context())
}

async fn drill(args: &Args, dir: &Path) -> anyhow::Result<()> {
    let started = Instant::now();
    let reporter = Reporter { started, quiet: args.output == Format::Json };
    let mut fleet = start(args, dir, reporter).await?;
    let addresses = deploy(&fleet, reporter).await?;
    let urls: Vec<String> = addresses.iter().map(|address| format!("http://{address}/")).collect();
    let (results, stop) = (Results::default(), CancellationToken::new());
    let load = tokio::spawn(load::run(addresses, fleet.clients(), WRITES, results.clone(), stop.clone()));
    reporter.line(&format!("steady load on {} and on the API", urls.join(", ")))?;
    let loaded = Instant::now();
    tokio::time::sleep(STEADY).await;
    let mut effects = Vec::new();
    for round in 0.. {
        let over = args.duration.map_or(round >= u64::from(args.rounds), |time| loaded.elapsed() >= time);
        if over {
            break;
        }
        for fault in fault::order(&args.faults, fleet.nodes.len(), args.seed.map(|seed| seed + round)) {
            effects.push(Box::pin(fault::inject(fault, args.outage, &mut fleet, &results, reporter)).await?);
        }
    }
    stop.cancel();
    load.await.context("the load generator panicked")?;
    let lost = lost(&fleet, &results).await?;
    let total = Total::of(&results, loaded, &lost);
    match args.output {
        Format::Json => output::line(total.to_json(&effects, args.seed).to_string())?,
        Format::Text => {
            output::line(format!("\n{}\n{}", report::table(&effects), total.line(effects.len())))?
        }
    }
    ensure!(lost.is_empty(), "acknowledged writes were lost: {}", lost.join(", "));
    ensure!(total.refused.is_empty(), "the API returned non-retryable errors: {}", total.refused.join("; "));
    Ok(())
}

async fn start(args: &Args, dir: &Path, reporter: Reporter) -> anyhow::Result<Fleet> {
    let router = if args.in_namespace { Some(Router::new().await?) } else { None };
    let mut fleet =
        reporter.step("start the first member", Fleet::create(dir, &args.service_cidr, router)).await?;
    for number in 2..=args.members {
        reporter.step(&format!("add member {number}"), fleet.grow()).await?;
    }
    for (range, number) in split(pod_range(&args.pod_cidr)?, args.nodes)?.iter().zip(1..) {
        reporter.step(&format!("add node {number}"), fleet.add_node(&range.to_string())).await?;
    }
    Ok(fleet)
}

/// Deploys the sample, with two pods for each node; returns its addresses: the cluster IP, or the node
/// ports if the nodes have their own namespaces.
async fn deploy(fleet: &Fleet, reporter: Reporter) -> anyhow::Result<Vec<SocketAddr>> {
    let client = fleet.members[0].client.clone();

    reporter.step("push the hello sample", demo::push(&client)).await?;
    let replicas = 2 * fleet.nodes.len();
    let sample = demo::MANIFESTS.replace("replicas: 3", &format!("replicas: {replicas}"));
    let hosts: Vec<_> = fleet.nodes.iter().filter_map(|node| node.host.as_ref()).collect();
    let manifests = MANIFESTS.replace("TYPE", if hosts.is_empty() { "ClusterIP" } else { "NodePort" });
    let apply = async {
        apply::manifests(&client, &sample).await?;
        apply::manifests(&client, &manifests).await
    };
    reporter.step("apply its manifests", apply).await?;
    let ready = Box::pin(demo::ready(&client));
    reporter.step(&format!("wait for its {replicas} pods to be ready"), ready).await?;
    let services: Api<Service> = Api::namespaced(client, demo::NAMESPACE);
    let spec = services.get(SERVICE).await?.spec.unwrap_or_default();
    let addresses = if let Some(port) = spec.ports.iter().flatten().find_map(|port| port.node_port) {
        let port = u16::try_from(port)?;
        hosts.iter().map(|host| SocketAddr::from((host.address, port))).collect()
    } else {
        let address = spec.cluster_ip.and_then(|address| address.parse().ok());
        vec![SocketAddr::new(address.context("the Service has no address")?, PORT)]
    };
    for &address in &addresses {
        reporter.step(&format!("connect to {address}"), wait_for_listener(address)).await?;
    }
    Ok(addresses)
}

async fn wait_for_listener(address: SocketAddr) -> anyhow::Result<()> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while tokio::net::TcpStream::connect(address).await.is_err() {
        ensure!(Instant::now() < deadline, "nothing is listening on {address}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Acknowledged writes that a member does not have.
async fn lost(fleet: &Fleet, results: &Results) -> anyhow::Result<Vec<String>> {
    let mut lost = Vec::new();
    for member in &fleet.members {
        let objects: Api<ConfigMap> = Api::namespaced(member.client.clone(), WRITES);
        let listed = objects.list_metadata(&ListParams::default()).await?;
        let there: BTreeSet<String> =
            listed.items.into_iter().filter_map(|object| object.metadata.name).collect();
        let names = results.writes().into_iter().map(|write| load::name_of(write.number));
        let gone = names.filter(|name| !there.contains(name));
        lost.extend(gone.map(|write| format!("{write} on {}", member.process.name)));
    }
    Ok(lost)
}
