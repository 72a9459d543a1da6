//! The JavaScript and Python templates: compile time, memory, and throughput compared with plain wasmtime.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::baseline_host;
use crate::bench::Bench;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::http_load;
use crate::process::{Cores, Server};
use crate::smoke;
use crate::workload::{App, HELLO, PORT, namespace, pod_address, push_as, replicate};

const APP: App = App { name: "template", image: "registry.local/template:bench", ..HELLO };
const CONNECTIONS: usize = 8;
/// Rounds per server, after one warm-up round; the median is reported.
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(500);
/// The pause before the memory of an idle node is read.
const SETTLE: Duration = Duration::from_secs(1);
const COMPILE_TIMEOUT: Duration = Duration::from_secs(120);
const BASELINE: &str = "wasmtime";

#[derive(clap::Args)]
#[group(required = true)]
pub(crate) struct Args {
    /// The component of `isopod new --template js`
    #[arg(long, value_name = "FILE")]
    javascript: Option<PathBuf>,
    /// A Python component for WASI 0.2, such as the `script` sample
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
}

/// Measures each language on a new node.
pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (language, file) in [("JavaScript", &args.javascript), ("Python", &args.python)] {
        if let Some(file) = file {
            figures.extend(measure(bench, language, file).await.context(language)?);
        }
    }
    Ok(figures)
}

async fn measure(bench: &Bench, language: &str, file: &Path) -> anyhow::Result<Vec<Figure>> {
    let component = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    // The hosts compile one after the other, so that each has all cores.
    let started = Instant::now();
    let (mut host, plain) = baseline_host::start([file], Cores::All).await?;
    let plain_compile = started.elapsed().as_secs_f64();

    let server = Server::dev(bench, Cores::All).await?;
    let empty = server.resident_mib()?;
    push_as(bench, &server.banner.kubeconfig, &component, APP.image).await?;
    let mut connection = Connection::open(&Endpoint::read(&server.banner.kubeconfig)?).await?;
    namespace(&mut connection).await?;
    let started = Instant::now();
    replicate(&mut connection, &APP, 1, COMPILE_TIMEOUT).await?;
    let compile = started.elapsed().as_secs_f64();
    let pod = SocketAddr::new(pod_address(&mut connection, &APP).await?, PORT);
    http_load::once(pod).await.context("the first request to the pod failed")?;
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let idle = server.resident_mib()?;

    load(plain).await.context("load on the baseline host")?;
    load(pod).await.context("load on the pod")?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..smoke::count(ROUNDS) {
        theirs.push(load(plain).await.context("load on the baseline host")?);
        ours.push(load(pod).await.context("load on the pod")?);
    }
    host.kill().await.context("cannot kill the baseline host")?;
    server.stop().await?;

    let figure = |what: &str, value, unit| Figure::new(format!("{language}: {what}"), value, unit);
    Ok(vec![
        figure("compile and start", compile, Unit::Seconds).baseline(BASELINE, plain_compile),
        figure("requests", median(ours), Unit::PerSecond).baseline(BASELINE, median(theirs)),
        figure("resident memory, idle", idle, Unit::Mebibytes).baseline("no pod", empty),
    ])
}

/// Requests per second in one round.
async fn load(address: SocketAddr) -> anyhow::Result<f64> {
    Ok(http_load::run(address, &address.to_string(), CONNECTIONS, smoke::time(ROUND)).await?.per_second)
}
