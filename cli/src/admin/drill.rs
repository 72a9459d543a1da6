//! `isopod drill`: starts several members and nodes on this machine, injects faults under steady load, and reports
//! their effect on API writes, Service requests, a sleeping application and the key-value store.

mod application;
mod counter;
mod directory;
mod fault;
mod fleet;
mod load;
mod network;
mod page;
mod pods;
mod report;
mod reporter;
mod sleeper;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::ListParams;
use tokio_util::sync::CancellationToken;

use self::application::{Application, PORT, Target};
use self::counter::Counter;
use self::directory::WorkDir;
use self::fault::{FaultKind, Setup};
use self::fleet::Fleet;
use self::load::Results;
use self::network::Router;
use self::page::Page;
use self::report::{Effect, Total};
use self::reporter::Reporter;
use self::sleeper::Sleeper;
use super::local_cluster::{pod_range, split};
use crate::output::{self, Format};
use crate::{apply, duration, signals};

/// The namespace that the load generator writes to.
const WRITES: &str = "isopod-drill";
/// The default of `--max-failed` for the user's own application.
const FAILED_PERCENT_MAX: f64 = 1.0;
/// How long the application may take to serve its first request after its pods are ready.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Fault-free time before and after each fault.
const STEADY: Duration = Duration::from_secs(2);
/// How long writes and requests may take to resume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Arguments of `drill`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    application: application::Args,
    /// Fail if more than this percentage of the requests fails [default: 1 with -f, otherwise no limit]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    max_failed: Option<f64>,
    /// Write the timeline and the results to a self-contained HTML page
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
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
    #[arg(long, value_name = "DURATION", value_parser = duration::POSITIVE, default_value = "20s")]
    outage: Duration,
    #[arg(long = network::FLAG, hide = true)]
    in_namespace: bool,
    /// Number of times to repeat the faults
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    rounds: u8,
    /// Keep starting rounds until this much time has passed, e.g. 90s or 10m
    #[arg(long, value_name = "DURATION", value_parser = duration::POSITIVE, conflicts_with = "rounds")]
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

fn percent(text: &str) -> Result<f64, String> {
    let number =
        text.trim_end_matches('%').parse::<f64>().ok().filter(|number| (0.0..=100.0).contains(number));
    number.ok_or_else(|| format!("{text:?} is not a percentage from 0 to 100"))
}

/// Fails if an acknowledged write is lost, the API returns a non-retryable error, the key-value history is not
/// linearizable, the cluster does not recover, or too many requests fail.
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
    let application = Box::pin(Application::load(&args.application, args.nodes)).await?;
    if let Some(file) = &args.report {
        // Fails before the drill instead of after it, and leaves no earlier report that could be mistaken for this one.
        std::fs::write(file, "The drill did not finish.\n")
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    let directory = WorkDir::open(args.data_dir.as_deref())?;
    // Cancel-safe: dropping the drill kills its processes.
    let outcome = tokio::select! {
        outcome = Box::pin(drill(&args, &application, &directory.path)) => outcome,
        () = signals::interrupted() => Err(anyhow::anyhow!("interrupted")),
    };
    outcome.with_context(|| directory.failure_context())
}

async fn drill(args: &Args, application: &Application, dir: &Path) -> anyhow::Result<()> {
    let started = Instant::now();
    let reporter = Reporter { started, quiet: args.output == Format::Json };
    let mut fleet = start(args, dir, reporter).await?;
    let addresses = Box::pin(deploy(&fleet, application, reporter)).await?;
    let sleeper =
        reporter.step("deploy a sleeping application", Box::pin(deploy_sleeper(&fleet, reporter))).await?;
    let target = application.target.clone();
    let urls: Vec<String> =
        addresses.iter().map(|address| format!("http://{address}{}", target.path)).collect();
    let (results, stop) = (Results::default(), CancellationToken::new());
    let load =
        tokio::spawn(load::run(addresses, target, fleet.clients(), WRITES, results.clone(), stop.clone()));
    let mut counter = Counter::start(fleet.clients());
    reporter.line(&format!("steady load on {}, the API and the key-value store", urls.join(", ")))?;
    let loaded = Instant::now();
    let (mut page, mut effects) = (Page::new(loaded), Vec::<Effect>::new());
    tokio::time::sleep(STEADY).await;
    let setup = Setup { outage: args.outage, application, sleeper: &sleeper, results: &results, reporter };
    let rounds = async {
        counter.advances().await?;
        for round in 0.. {
            if args.duration.map_or(round >= u64::from(args.rounds), |time| loaded.elapsed() >= time) {
                break;
            }
            for fault in fault::order(&args.faults, fleet.nodes.len(), args.seed.map(|seed| seed + round)) {
                let effect = Box::pin(fault::inject(fault, &mut fleet, setup)).await;
                if args.report.is_some() {
                    page.collect(&fleet).await;
                }
                effects.push(effect?);
                counter.advances().await?;
            }
        }
        counter.settle().await
    };
    let recovered = Box::pin(rounds).await;
    let history = counter.into_history();
    stop.cancel();
    load.await.context("the load generator panicked")?;
    let lost = if recovered.is_ok() { lost(&fleet, &results).await? } else { Vec::new() };
    let total = Total::of(&results, loaded, &lost);
    let mut result = total.to_json(&effects, args.seed);
    result["keyValue"] = history.to_json();
    let limit = args.max_failed.or((!application.is_sample).then_some(FAILED_PERCENT_MAX));
    let verdict = recovered.and_then(|()| {
        match args.output {
            Format::Json => output::line(&result)?,
            Format::Text => {
                let (table, total) = (report::table(&effects), total.line(effects.len()));
                output::line(format!("\n{table}\n{total}\n{}", history.line()))?;
            }
        }
        history.verify().and_then(|()| verify(&total, &lost, limit))
    });
    if let Some(file) = &args.report {
        result["url"] = format!("http://{}{}", application.target.host, application.target.path).into();
        result["error"] = verdict.as_ref().err().map(|error| format!("{error:#}")).into();
        page.write(file, started, &results.requests_since(loaded), result)?;
        output::note(format_args!("wrote the report to {}", file.display()));
    }
    verdict
}

fn verify(total: &Total, lost: &[String], failed_percent_max: Option<f64>) -> anyhow::Result<()> {
    ensure!(lost.is_empty(), "acknowledged writes were lost: {}", lost.join(", "));
    ensure!(total.refused.is_empty(), "the API returned non-retryable errors: {}", total.refused.join("; "));
    if let Some(limit) = failed_percent_max {
        let failed = total.failed_percent();
        ensure!(failed <= limit, "{failed:.2}% of the requests failed, and --max-failed allows {limit}%");
    }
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

/// Deploys the application and returns its addresses: the cluster IP, or the node ports if the nodes have their own
/// namespaces.
async fn deploy(
    fleet: &Fleet,
    application: &Application,
    reporter: Reporter,
) -> anyhow::Result<Vec<SocketAddr>> {
    let client = &fleet.members[0].client;
    let hosts: Vec<_> = fleet.nodes.iter().filter_map(|node| node.host.as_ref()).collect();
    let push =
        if application.is_sample { "push the hello sample" } else { "push the application's artifacts" };
    reporter.step(push, Box::pin(application.push(client))).await?;
    let apply = async {
        apply::manifests(
            client,
            &format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {WRITES}}}}}"),
        )
        .await?;
        application.apply(client, if hosts.is_empty() { "ClusterIP" } else { "NodePort" }).await
    };
    let spec = reporter.step("apply its manifests", Box::pin(apply)).await?;
    reporter.step("wait for its pods to be ready", Box::pin(pods::rolled_out(client, application))).await?;
    let addresses = if let Some(port) = spec["ports"][0]["nodePort"].as_u64() {
        let port = u16::try_from(port)?;
        hosts.iter().map(|host| SocketAddr::from((host.address, port))).collect()
    } else {
        let address = spec["clusterIP"].as_str().and_then(|address| address.parse().ok());
        vec![SocketAddr::new(address.context("the Service has no address")?, PORT)]
    };
    for &address in &addresses {
        let first = Box::pin(first_response(address, &application.target));
        reporter.step(&format!("get a response from {address}"), first).await?;
    }
    Ok(addresses)
}

async fn deploy_sleeper(fleet: &Fleet, reporter: Reporter) -> anyhow::Result<Sleeper> {
    let application = Application::sleeper()?;
    let addresses = Box::pin(deploy(fleet, &application, Reporter { quiet: true, ..reporter })).await?;
    Ok(Sleeper { application, addresses })
}

async fn first_response(address: SocketAddr, target: &Target) -> anyhow::Result<()> {
    let deadline = Instant::now() + FIRST_RESPONSE_TIMEOUT;
    while let Err(cause) = load::probe(address, target).await {
        ensure!(
            Instant::now() < deadline,
            "GET {} fails before any fault ({cause}): check --url",
            target.path
        );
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
