//! `isopod-bench`: figures of Isopod beside those of its peers, printed as tables. Nothing is asserted: a figure is
//! for people to judge, on the machine it was taken on.
//!
//! Every measurement is bounded in count and time, works in a temporary folder of its own, and ends the processes
//! that it started, also on Ctrl-C.

mod api;
mod bench;
mod connection;
mod container;
mod crowd;
mod density;
mod disk;
mod docker;
mod endpoint;
mod figure;
mod hostile;
mod hosting;
mod http_load;
mod in_process;
mod latency;
mod load;
mod overload;
mod plain_host;
mod plain_server;
mod pods;
mod process;
mod reference;
mod scheduler;
mod serve;
mod soak;
mod start;
mod store;
mod watch;
mod workload;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Parser, Subcommand};

use crate::bench::{Bench, Ticks};
use crate::figure::{Figure, table};

/// As the binary under test has it, so that the plain host is no weaker for its allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Isopod: figures, what they are beside, and the goals.
#[derive(Parser)]
#[command(name = "isopod-bench")]
struct Cli {
    /// What to measure [default: all]
    #[command(subcommand)]
    what: Option<Measurement>,
    /// Folder on the disk to measure, for the clusters' data [default: the system's temporary folder]
    #[arg(long, global = true, value_name = "D")]
    dir: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Measurement {
    /// `isopod demo` from exec to its first answer; what an idle `isopod dev` takes
    Start,
    /// The API: creates, reads, patches, deletes, lists and watches on a member without nodes
    Api(api::Kubernetes),
    /// The API with 100,000 objects and with 10,000 watchers
    Crowd,
    /// From the create of a pod to its binding, on a member whose nodes are objects only
    Scheduler,
    /// From the create of a pod to its readiness, as a watcher sees it
    Pods,
    /// Ten thousand idle pods on one node: when they are ready, what each takes, how soon one answers
    Density,
    /// Thousands of Deployments, each with a Service: whether the last cost more than the first
    Hosting(hosting::Args),
    /// Two thousand pods that come and go again and again, and what is left of them
    Soak(soak::Args),
    /// From the create of a Docker pod to its readiness, beside `docker run` of the same image
    Docker(docker::Args),
    /// Requests per second through a Service, beside the same component in a plain wasmtime host
    Serve,
    /// What a request costs without sockets, beside a plain wasmtime host
    InProcess,
    /// Ten times as many requests as a member can answer: what is left of its throughput, and how long others wait
    Overload,
    /// How long a pod's callers wait beside a neighbour that means harm
    Hostile(hostile::Args),
    /// The replicated store alone, with one and three members, beside etcd
    Store(store::Args),
    /// All of these but the store, Docker, hosting, the overload, the soak and the hostile neighbour, one table
    All,
    /// Serve a component from wasmtime and nothing else, until standard input ends (the baseline of `serve`)
    PlainHost(plain_host::Args),
    /// Write what is posted to a log and pass it on to watchers, until standard input ends (the floor of `api`'s watches)
    PlainServer(plain_server::Args),
    /// One member of the store, asked through etcd's calls, until standard input ends (our side of `store`)
    StoreMember(store::member::Args),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime.context("cannot start the runtime").and_then(|runtime| {
        let outcome = runtime.block_on(async {
            // Cancel-safe: dropping a measurement ends its processes and removes its folders.
            tokio::select! {
                outcome = run(cli) => outcome,
                () = interrupted() => Err(anyhow::anyhow!("interrupted")),
            }
        });
        runtime.shutdown_background();
        outcome
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli) -> anyhow::Result<()> {
    let what = cli.what.unwrap_or(Measurement::All);
    match what {
        Measurement::PlainHost(args) => return plain_host::run(args).await,
        Measurement::PlainServer(args) => return plain_server::run(args).await,
        Measurement::StoreMember(args) => return store::member::run(args).await,
        _ => {}
    }
    let bench = Bench::new(cli.dir)?;
    say(&bench.machine().await?)?;
    let before = Ticks::now();
    let figures = match what {
        Measurement::Start => start::run(&bench).await?,
        Measurement::Api(kubernetes) => api::run(&bench, &kubernetes).await?,
        Measurement::Crowd => crowd::run(&bench).await?,
        Measurement::Scheduler => scheduler::run(&bench).await?,
        Measurement::Pods => pods::run(&bench).await?,
        Measurement::Density => density::run(&bench).await?,
        Measurement::Hosting(args) => hosting::run(&bench, &args).await?,
        Measurement::Soak(args) => soak::run(&bench, &args).await?,
        Measurement::Docker(args) => docker::run(&bench, &args).await?,
        Measurement::Serve => serve::run(&bench).await?,
        Measurement::InProcess => in_process::run(&bench).await?,
        Measurement::Overload => overload::run(&bench).await?,
        Measurement::Hostile(args) => hostile::run(&bench, &args).await?,
        Measurement::Store(args) => store::run(&bench, &args).await?,
        Measurement::All => return all(&bench).await,
        Measurement::PlainHost(_) | Measurement::PlainServer(_) | Measurement::StoreMember(_) => {
            unreachable!("handled above")
        }
    };
    say(&(table(&figures) + &before.stolen_since()))
}

/// Runs everything, also when a part fails, and prints one table of what could be measured.
async fn all(bench: &Bench) -> anyhow::Result<()> {
    let mut figures: Vec<Figure> = Vec::new();
    let (mut failed, before) = (Vec::new(), Ticks::now());
    for part in ["start", "api", "crowd", "scheduler", "pods", "density", "serve", "in-process"] {
        eprintln!("measuring {part} …");
        let outcome = match part {
            "start" => start::run(bench).await,
            "api" => api::run(bench, &api::Kubernetes::default()).await,
            "crowd" => crowd::run(bench).await,
            "scheduler" => scheduler::run(bench).await,
            "pods" => pods::run(bench).await,
            "density" => density::run(bench).await,
            "serve" => serve::run(bench).await,
            _ => in_process::run(bench).await,
        };
        match outcome {
            Ok(measured) => figures.extend(measured),
            Err(error) => {
                eprintln!("error: {part}: {error:#}");
                failed.push(part);
            }
        }
    }
    say(&(table(&figures) + &before.stolen_since()))?;
    anyhow::ensure!(failed.is_empty(), "could not measure {}", failed.join(", "));
    Ok(())
}

fn say(text: &str) -> anyhow::Result<()> {
    writeln!(std::io::stdout().lock(), "{text}").context("standard output is closed")
}

/// Resolves at Ctrl-C or SIGTERM.
async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled on every Unix");
    // Cancel-safe: whichever signal comes first ends the wait.
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}
