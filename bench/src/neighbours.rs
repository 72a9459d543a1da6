//! The latency of a quiet pod next to a misbehaving one, compared with its latency on a calm node.
//!
//! Every round measures a calm period and then a whole scenario, from the start of the neighbour's container. The median
//! round of each is reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use isopod_node::local::HttpHandler;
use isopod_node::runtime::{Config, Container, ContainerSpec, Runtime};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::bench::Bench;
use crate::container::{Neighbour, handler, request, start};
use crate::figure::{Figure, Unit, median};
use crate::latency::Latencies;
use crate::{process, smoke, workload};

const UNRULY: &[u8] = include_bytes!("../guests/unruly.wasm");
static SCENARIOS: [Scenario; 6] = [
    Scenario::new("Infinite loop", "/spin"),
    Scenario {
        concurrency: 400,
        ..Scenario::new("Loop that yields every 0.1 ms, 400 requests", "/stutter?100,1")
    },
    Scenario::new("Memory exhaustion", "/hog"),
    Scenario { cpu_limit_millis: Some(500), ..Scenario::new("Memory exhaustion, CPU limit 500m", "/hog") },
    Scenario::new("Log flood", "/flood?1000000"),
    Scenario::new("Request storm to a third pod", "/storm?5000"),
];
/// Pause between requests to the quiet pod.
const PAUSE: Duration = Duration::from_micros(500);

/// Arguments of `neighbours`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only the scenarios whose name contains one of these, such as `memory` or `storm` [default: all]
    words: Vec<String>,
    /// Rounds per scenario
    #[arg(long, alias = "turns", value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Milliseconds that a scenario runs per round; the calm period before it is half as long
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    millis: u16,
    /// Use a quiet pod that computes for milliseconds per request
    #[arg(long)]
    computing: bool,
}

/// The pod whose latency is measured.
#[derive(Clone)]
struct QuietPod {
    handler: Arc<dyn HttpHandler>,
    path: &'static str,
}

/// What the neighbour does.
struct Scenario {
    name: &'static str,
    /// The request that triggers the behaviour.
    path: &'static str,
    concurrency: usize,
    cpu_limit_millis: Option<u32>,
}

impl Scenario {
    const fn new(name: &'static str, path: &'static str) -> Self {
        Self { name, path, concurrency: 8, cpu_limit_millis: None }
    }

    /// Returns the quiet pod's latencies.
    async fn run(
        &self,
        neighbour: &Container,
        quiet: &QuietPod,
        time: Duration,
    ) -> anyhow::Result<Latencies> {
        let (mut clients, is_over) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        for _ in 0..smoke::count(self.concurrency) {
            let (handler, path, is_over) = (handler(neighbour)?, self.path, is_over.clone());
            clients.spawn(async move {
                // A stopping container rejects requests at once, so going on would starve it of CPU.
                while !is_over.load(Ordering::Relaxed) {
                    // Most of these requests are meant to fail.
                    let _ = request(&*handler, path).await;
                    tokio::task::yield_now().await;
                }
            });
        }
        let latencies = quiet.latencies(time).await?;
        is_over.store(true, Ordering::Relaxed);
        neighbour.stop(Duration::ZERO).await;
        clients.shutdown().await;
        Ok(latencies)
    }
}

/// Runs the pods in this process.
pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let scenarios = select(&args.words)?;
    let directory = process::directory(&bench.dir)?;
    let runtime = Runtime::new(Config::new(directory.path().join("code")))?;
    let plain = async |name, component: &'static [u8]| {
        start(&runtime, component, &directory.path().join(name), Neighbour::none(), |_| ()).await
    };
    let (component, path) =
        if args.computing { (UNRULY, "/canary") } else { (workload::COMPONENT, "/bench") };
    let containers = [plain("quiet", component).await?, plain("third", workload::COMPONENT).await?];
    let (quiet, third) = (QuietPod { handler: handler(&containers[0])?, path }, handler(&containers[1])?);
    let time = smoke::time(Duration::from_millis(args.millis.into()));
    let (mut figures, mut slowest_request) = (Vec::new(), 0.0_f64);
    for (index, scenario) in scenarios.into_iter().enumerate() {
        let configure = |spec: &mut ContainerSpec| spec.cpu_limit_millis = scenario.cpu_limit_millis;
        let (mut calm, mut loaded) = (Vec::new(), Vec::new());
        for round in 0..smoke::count(args.rounds.into()) {
            calm.push(quiet.latencies(time / 2).await?.p99_ms());
            let logs = directory.path().join(format!("neighbour-{index}-{round}"));
            let outbound = Arc::new(Neighbour(third.clone()));
            let neighbour = start(&runtime, UNRULY, &logs, outbound, configure).await?;
            let latencies = scenario.run(&neighbour, &quiet, time).await.context(scenario.name)?;
            loaded.push(latencies.p99_ms());
            slowest_request = slowest_request.max(latencies.max_ms());
        }
        let figure = Figure::new(scenario.name, median(loaded), Unit::Milliseconds);
        figures.push(figure.baseline("calm", median(calm)));
    }
    figures.push(Figure::new("Slowest request to the quiet pod", slowest_request, Unit::Milliseconds));
    Ok(figures)
}

fn select(words: &[String]) -> anyhow::Result<Vec<&'static Scenario>> {
    let is_selected = |scenario: &&Scenario| {
        let name = scenario.name.to_lowercase();
        words.is_empty() || words.iter().any(|word| name.contains(&word.to_lowercase()))
    };
    let selected: Vec<_> = SCENARIOS.iter().filter(is_selected).collect();
    let names = || SCENARIOS.each_ref().map(|scenario| scenario.name).join("; ");
    ensure!(!selected.is_empty(), "no scenario matches {words:?}; the scenarios are: {}", names());
    Ok(selected)
}

impl QuietPod {
    /// Sends sequential requests from outside the async runtime, as a socket would, so that queueing time counts.
    #[allow(clippy::disallowed_methods, reason = "it sleeps on a thread of its own")]
    async fn latencies(&self, time: Duration) -> anyhow::Result<Latencies> {
        let (pod, handle) = (self.clone(), Handle::current());
        let measured = tokio::task::spawn_blocking(move || {
            let (begin, mut durations) = (Instant::now(), Vec::new());
            while begin.elapsed() < time {
                let (QuietPod { handler, path }, sent) = (pod.clone(), Instant::now());
                let (sender, receiver) = std::sync::mpsc::sync_channel(1);
                handle.spawn(async move { sender.send(request(&*handler, path).await) });
                receiver.recv()??;
                durations.push(sent.elapsed());
                std::thread::sleep(PAUSE);
            }
            anyhow::Ok(Latencies::new(durations))
        });
        measured.await?
    }
}
