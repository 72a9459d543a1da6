//! How long writes are unavailable when the leader of three members is killed, hands over, or shuts down.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use super::client::Client;
use super::cluster::{Cluster, Kind, Timers};
use crate::bench::Bench;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::smoke;

/// After a kill, a new write is attempted this often on each remaining member.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);
/// A member that has not noticed the loss of its leader may hold a write for seconds, so attempts have a deadline.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const MEMBERS: usize = 3;

/// Arguments of `failover`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The etcd binary to compare with [default: measure Isopod only]
    #[arg(long, value_name = "FILE", env = "ISOPOD_BENCH_ETCD")]
    pub(super) etcd: Option<PathBuf>,
    /// Leader kills per store and timer setting; half as many transfers and shutdowns
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) kills: u16,
}

/// The outages of one store.
struct Outages {
    /// Kills with Isopod's default timers.
    short_timers: Latencies,
    /// Kills with etcd's default timers.
    long_timers: Latencies,
    transfers: Latencies,
    shutdowns: Latencies,
}

pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let kills = smoke::count(usize::from(args.kills));
    let ours = measure(bench, &Kind::Isopod, kills).await?;
    let theirs = match &args.etcd {
        Some(binary) => Some(measure(bench, &Kind::Etcd(binary.clone()), kills).await.context("etcd")?),
        None => None,
    };
    type Value = fn(&Outages) -> f64;
    let row = |name: &str, of_ours: Value, of_theirs: Value| {
        Figure::new(name, of_ours(&ours), Unit::Milliseconds).baseline("etcd", theirs.as_ref().map(of_theirs))
    };
    let alike = |name: &str, value: Value| row(name, value, value);
    let (short, long): (Value, Value) = (|all| all.short_timers.p50_ms(), |all| all.long_timers.p50_ms());
    Ok(vec![
        alike("Leader killed, both with a 200 ms election timeout, median", short),
        alike("Leader killed, both with a 200 ms election timeout, longest", |all| all.short_timers.max_ms()),
        alike("Leader killed, both with a 1,000 ms election timeout, median", long),
        row("Leader killed, each with its defaults (200 and 1,000 ms), median", short, long),
        alike("Leadership transfer, median", |all| all.transfers.p50_ms()),
        alike("Graceful shutdown of the leader, median", |all| all.shutdowns.p50_ms()),
    ])
}

async fn measure(bench: &Bench, kind: &Kind, kills: usize) -> anyhow::Result<Outages> {
    eprintln!("  {}: killing leaders", kind.name());
    let mut cluster = Cluster::start(kind, &bench.dir, MEMBERS, Timers::ISOPOD).await?;
    let short_timers = kill_leaders(&mut cluster, kills).await?;
    let (mut transfers, mut shutdowns) = (Vec::new(), Vec::new());
    for _ in 0..kills.div_ceil(2) {
        transfers.push(transfer(&cluster).await.context("leadership transfer")?);
        shutdowns.push(shut_down(&mut cluster).await.context("graceful shutdown")?);
    }
    drop(cluster);
    let mut cluster = Cluster::start(kind, &bench.dir, MEMBERS, Timers::ETCD).await?;
    let long_timers = kill_leaders(&mut cluster, kills).await?;
    let [transfers, shutdowns] = [transfers, shutdowns].map(Latencies::new);
    Ok(Outages { short_timers, long_timers, transfers, shutdowns })
}

/// The times from SIGKILL to the next acknowledged write.
async fn kill_leaders(cluster: &mut Cluster, kills: usize) -> anyhow::Result<Latencies> {
    let mut outages = Vec::new();
    for _ in 0..kills {
        let leader = cluster.leader().await?;
        let followers = (1..MEMBERS).map(|offset| cluster.client((leader + offset) % MEMBERS));
        let followers = try_join_all(followers).await?;
        next_write(&followers).await?;
        let killed = Instant::now();
        cluster.kill(leader).await?;
        next_write(&followers).await?;
        outages.push(killed.elapsed());
        rejoin(cluster, leader).await?;
    }
    Ok(Latencies::new(outages))
}

/// Restarts a member and waits until it has caught up, so that the next round starts with a healthy cluster.
async fn rejoin(cluster: &mut Cluster, member: usize) -> anyhow::Result<()> {
    cluster.restart(member).await?;
    next_write(&[cluster.client(member).await?]).await
}

async fn attempt_write(client: Client) -> bool {
    matches!(timeout(ATTEMPT_TIMEOUT, client.put("/bench/failover", b"value")).await, Ok(Ok(())))
}

/// Attempts writes on all `members` until one is acknowledged.
async fn next_write(members: &[Client]) -> anyhow::Result<()> {
    let (mut attempts, mut ticks) = (JoinSet::new(), interval(ATTEMPT_INTERVAL));
    let acknowledged = async {
        loop {
            // Cancel-safe: neither a tick nor a finished attempt is lost.
            tokio::select! {
                _ = ticks.tick() => {
                    for member in members {
                        attempts.spawn(attempt_write(member.clone()));
                    }
                }
                Some(result) = attempts.join_next() => {
                    if result? {
                        return anyhow::Ok(());
                    }
                }
            }
        }
    };
    timeout(FAILOVER_TIMEOUT, acknowledged).await.context("no write was acknowledged")?
}

async fn transfer(cluster: &Cluster) -> anyhow::Result<Duration> {
    let leader = cluster.leader().await?;
    let next = (leader + 1) % MEMBERS;
    let (old, new) = (cluster.client(leader).await?, cluster.client(next).await?);
    let target = new.status().await?.member_id();
    let change = async {
        old.move_leader(target).await?;
        while cluster.leader().await? != next {}
        Ok(())
    };
    longest_gap(new, change).await
}

async fn shut_down(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let leader = cluster.leader().await?;
    let writer = cluster.client((leader + 1) % MEMBERS).await?;
    let gap = longest_gap(writer, cluster.stop(leader)).await?;
    rejoin(cluster, leader).await?;
    Ok(gap)
}

/// The longest time between two acknowledged writes of a sequential writer during `change`.
async fn longest_gap(
    writer: Client,
    change: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Duration> {
    next_write(std::slice::from_ref(&writer)).await?;
    let is_done = Cell::new(false);
    let write = async {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        loop {
            let is_last = is_done.get();
            if attempt_write(writer.clone()).await {
                (last, longest) = (Instant::now(), longest.max(last.elapsed()));
                if is_last {
                    return anyhow::Ok(longest);
                }
            } else {
                tokio::task::yield_now().await;
            }
        }
    };
    let both = async { tokio::try_join!(write, async { change.await.map(|()| is_done.set(true)) }) };
    let (longest, ()) =
        timeout(FAILOVER_TIMEOUT, both).await.context("the leader change did not finish")??;
    Ok(longest)
}
