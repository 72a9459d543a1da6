//! The replicated store alone, compared with etcd through the same client: writes, reads, memory and restart.

mod client;
mod cluster;
mod endurance;
pub(crate) mod failover;
mod grpc;
mod load;
pub(crate) mod member;
mod messages;
mod service;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use self::cluster::{Cluster, Kind};
use self::load::{Operation, Window};
use crate::bench::Bench;
use crate::figure::{Figure, Unit, compare};
use crate::{disk, smoke};

const LOAD: Duration = Duration::from_millis(1500);
const WARM_UP: Duration = Duration::from_millis(300);
const CLIENTS: usize = 64;
/// The data with which memory and restart are measured.
const OBJECTS: usize = 100_000;
const OBJECT: &[u8] = &[b'o'; 1024];

/// Arguments of `store`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The etcd binary to compare with [default: measure Isopod only]
    #[arg(long, value_name = "FILE", env = "ISOPOD_BENCH_ETCD")]
    etcd: Option<PathBuf>,
    /// Also run the failover benchmark, with this many kills
    #[arg(long, value_name = "N")]
    kills: Option<u16>,
    /// Measure only clusters of this size [default: 1, then 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    members: Option<u8>,
    /// Instead, write to one member for this many minutes and print its memory and disk use every minute
    #[arg(long, value_name = "N", conflicts_with_all = ["kills", "members"])]
    minutes: Option<u32>,
}

pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    if let Some(minutes) = args.minutes {
        endurance::run(bench, minutes).await?;
        return Ok(Vec::new());
    }
    let dir = bench.dir.clone();
    let syncs = tokio::task::spawn_blocking(move || disk::syncs_per_second(&dir)).await??;
    let mut figures = Vec::new();
    for size in args.members.map_or(vec![1, 3], |size| vec![usize::from(size)]) {
        let ours = measure(bench, &Kind::Isopod, size).await?;
        let theirs = match &args.etcd {
            Some(binary) => measure(bench, &Kind::Etcd(binary.clone()), size).await.context("etcd")?,
            None => Vec::new(),
        };
        figures.extend(compare(ours, "etcd", &theirs));
    }
    if let Some(kills @ 1..) = args.kills {
        figures.extend(failover::run(bench, &failover::Args { etcd: args.etcd.clone(), kills }).await?);
    }
    figures.push(Figure::new("The disk alone: 256-byte writes with fdatasync", syncs, Unit::PerSecond));
    Ok(figures)
}

async fn measure(bench: &Bench, kind: &Kind, size: usize) -> anyhow::Result<Vec<Figure>> {
    let members = if size == 1 { "1 member".to_owned() } else { format!("{size} members") };
    eprintln!("  {}: {members}", kind.name());
    let cluster = Cluster::start(kind, &bench.dir, size, kind.default_timers()).await?;
    let mut figures = Vec::new();
    if size > 1 {
        let [rate, ..] = drive(&cluster, &format!("{members}, puts, 1 client"), 1, Operation::Put).await?;
        figures.push(rate);
    }
    let name = format!("{members}, puts, {CLIENTS} clients");
    let [rate, p99, cpu] = drive(&cluster, &name, CLIENTS, Operation::Put).await?;
    figures.push(rate);
    if size > 1 {
        let name = format!("{members}, linearizable gets, {CLIENTS} clients");
        let [gets, ..] = drive(&cluster, &name, CLIENTS, Operation::Get).await?;
        figures.extend([p99, cpu, gets]);
    }
    drop(cluster);
    if size == 1 {
        figures.extend(large_state(bench, kind).await?);
    }
    Ok(figures)
}

/// Loads the leader. Returns the rate, the p99, and the CPU time of all members per request.
async fn drive(
    cluster: &Cluster,
    name: &str,
    clients: usize,
    operation: Operation,
) -> anyhow::Result<[Figure; 3]> {
    let leader = cluster.leader().await?;
    let (before, begin) = (cluster.cpu_time()?, Instant::now() + smoke::time(WARM_UP));
    let window = Window { begin, end: begin + smoke::time(LOAD) };
    let outcome = load::run(cluster.address(leader), smoke::count(clients), operation, window).await;
    let outcome = outcome.with_context(|| name.to_owned())?;
    let cpu = cluster.cpu_time()?.saturating_sub(before).as_secs_f64() * 1e6 / outcome.completed as f64;
    Ok([
        Figure::new(name, outcome.per_second, Unit::PerSecond),
        Figure::new(format!("{name}, p99"), outcome.latencies.p99_ms(), Unit::Milliseconds),
        Figure::new(format!("{name}, CPU time each"), cpu, Unit::Microseconds),
    ])
}

/// The memory of one member with many keys, and its recovery time after SIGKILL.
async fn large_state(bench: &Bench, kind: &Kind) -> anyhow::Result<[Figure; 2]> {
    let mut cluster = Cluster::start(kind, &bench.dir, 1, kind.default_timers()).await?;
    load::fill(cluster.address(0), 4 * CLIENTS, smoke::count(OBJECTS), OBJECT).await?;
    let memory = cluster.resident_mib()?;
    cluster.kill(0).await?;
    let started = Instant::now();
    cluster.restart(0).await?;
    let value = cluster.client(0).await?.get("/objects/0").await?;
    let restart = started.elapsed().as_secs_f64() * 1000.0;
    ensure!(value.as_deref() == Some(OBJECT), "a key was lost in the restart");
    Ok([
        Figure::new("1 member, 100,000 keys of 1 KiB, resident memory", memory, Unit::Mebibytes),
        Figure::new("1 member, 100,000 keys of 1 KiB, restart to first read", restart, Unit::Milliseconds),
    ])
}

#[cfg(test)]
mod tests;
