//! 10,000 idle pods on one node: startup time, memory, CPU, and recovery after SIGKILL.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::bench::Bench;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::process::Server;
use crate::smoke;
use crate::watch::{Event, Watch};
use crate::workload::{HELLO, namespace, pods, push, remove, replicate};

/// Pods on the node.
const PODS: usize = 10_000;
/// The cluster's open file limit, a value that many systems allow.
const FILES: u32 = 20_000;
/// Timeout for the pods to start or be removed.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Pause for background work to finish before measuring.
const SETTLE: Duration = Duration::from_secs(4);
/// How long the idle cluster is measured.
const IDLE: Duration = Duration::from_secs(6);

/// Measures one cluster from empty to full.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let server = Server::dev_with_file_limit(bench, FILES).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    push(bench, &server.banner.kubeconfig).await?;
    let mut connection = Connection::open(&endpoint).await?;
    namespace(&mut connection).await?;
    // A warm-up pod compiles the component and allocates shared state, so that neither counts towards the per-pod cost.
    replicate(&mut connection, &HELLO, 1, TIMEOUT).await?;
    remove(&mut connection, &HELLO, TIMEOUT).await?;
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let empty = server.resident_mib()?;

    let applied = Instant::now();
    replicate(&mut connection, &HELLO, smoke::count(PODS), TIMEOUT).await?;
    let ready = applied.elapsed().as_secs_f64();
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let (before, looked) = (server.cpu_time()?, Instant::now());
    tokio::time::sleep(smoke::time(IDLE)).await;
    let cpu = server.cpu_time()?.saturating_sub(before).as_secs_f64() / looked.elapsed().as_secs_f64();
    let full = server.resident_mib()?;

    let killed = Instant::now();
    let server = server.restart_dev(bench, FILES).await?;
    let back = tokio::time::timeout(TIMEOUT, back(&Endpoint::read(&server.banner.kubeconfig)?)).await;
    back.with_context(|| format!("the pods did not recover within {} s", TIMEOUT.as_secs()))??;
    let (back, peak) = (killed.elapsed().as_secs_f64(), server.peak_mib()?);
    server.stop().await?;

    let each = (full - empty) * 1024.0 / smoke::count(PODS) as f64;
    Ok(vec![
        Figure::new("Deployment created to all pods ready", ready, Unit::Seconds),
        Figure::new("Resident memory per pod", each, Unit::Kibibytes),
        Figure::new("Idle CPU, of one core", 100.0 * cpu, Unit::Percent),
        Figure::new("SIGKILL to all pods ready again", back, Unit::Seconds),
        Figure::new("Peak resident memory during recovery", peak, Unit::Mebibytes),
    ])
}

/// Waits until all pods run again.
async fn back(endpoint: &Endpoint) -> anyhow::Result<()> {
    let all = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = Watch::open(endpoint, &format!("{}?{all}", pods())).await?;
    let mut back = HashSet::new();
    while back.len() < smoke::count(PODS) {
        let event: Event = serde_json::from_slice(&watch.next().await?.context("the watch ended")?)?;
        if event.object.is_ready_again() {
            back.insert(event.object.metadata.name);
        }
    }
    Ok(())
}
