//! Startup time of `isopod demo` and `isopod dev`, and the cost of an idle cluster.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::bench::Bench;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process::{Cores, Server, command, directory};
use crate::smoke;

/// Measurements per kind of start.
const RUNS: usize = 5;
/// Timeout for one demo.
const DEMO_TIMEOUT: Duration = Duration::from_secs(120);
/// The text that `demo` prints with its first response.
const FIRST_RESPONSE: &str = "from start to the first response";
/// Pause for startup work to finish.
const SETTLE: Duration = Duration::from_secs(2);
/// How long an idle cluster is measured.
const IDLE: Duration = Duration::from_secs(5);

/// Measures startup, then idle cost.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let mut fresh = Vec::new();
    for _ in 0..smoke::count(RUNS) {
        let directory = directory(&bench.dir)?;
        fresh.push(demo(bench, directory.path()).await?);
    }
    let mut ready = Vec::new();
    for _ in 1..smoke::count(RUNS) {
        let server = Server::dev(bench, Cores::All).await?;
        ready.push(Duration::from_millis(server.banner.ready_ms));
        server.stop().await?;
    }
    let server = Server::dev(bench, Cores::All).await?;
    ready.push(Duration::from_millis(server.banner.ready_ms));
    let (memory, cpu) = idle(&server).await?;
    server.stop().await?;
    Ok(vec![
        Figure::new(
            "`isopod demo`, start to first response, new directory",
            Latencies::new(fresh).p50_ms(),
            Unit::Milliseconds,
        ),
        Figure::new("`isopod dev`, start to ready", Latencies::new(ready).p50_ms(), Unit::Milliseconds),
        Figure::new("`isopod dev`, idle, resident memory", memory, Unit::Mebibytes),
        Figure::new("`isopod dev`, idle CPU, of one core", cpu, Unit::Percent),
    ])
}

/// Time from exec to the line that reports the first response. The demo must exit with status 0.
async fn demo(bench: &Bench, directory: &Path) -> anyhow::Result<Duration> {
    let mut command = command(&bench.isopod, Cores::All);
    command.args(["demo", "--exit", "--listen", "127.0.0.1:0", "--ingress", "127.0.0.1:0"]);
    command
        .args(["--pod-cidr", "127.24.0.0/16", "--service-cidr", "127.25.0.0/16", "--data-dir"])
        .arg(directory.join("data"));
    command.stdin(Stdio::null()).stderr(Stdio::piped());
    let started = Instant::now();
    let mut child = command.spawn().context("cannot start isopod")?;
    let mut lines = BufReader::new(child.stdout.take().context("standard output is piped")?).lines();
    let mut stderr = child.stderr.take().context("standard error is piped")?;
    let to_the_end = async {
        let (mut responded, mut printed) = (None, String::new());
        while let Some(line) = lines.next_line().await? {
            if line.contains(FIRST_RESPONSE) {
                responded.get_or_insert(started.elapsed());
            }
            printed = printed + &line + "\n";
        }
        stderr.read_to_string(&mut printed).await?;
        let status = child.wait().await?;
        ensure!(status.success(), "demo exited with {status}:\n{printed}");
        responded.with_context(|| format!("demo did not print {FIRST_RESPONSE:?}:\n{printed}"))
    };
    tokio::time::timeout(DEMO_TIMEOUT, to_the_end).await.context("demo timed out")?
}

/// Resident memory in MiB, and CPU in percent of a core.
async fn idle(server: &Server) -> anyhow::Result<(f64, f64)> {
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let (before, started) = (server.cpu_time()?, Instant::now());
    tokio::time::sleep(smoke::time(IDLE)).await;
    let used = server.cpu_time()?.saturating_sub(before).as_secs_f64();
    Ok((server.resident_mib()?, 100.0 * used / started.elapsed().as_secs_f64()))
}
