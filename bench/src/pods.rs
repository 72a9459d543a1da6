//! From sending the create of a pod to its readiness, as a watcher sees it, with the component cached.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval_at, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::bench::{Bench, Ticks};
use crate::connection::{Connection, delete, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process::{Cores, Server};
use crate::reference;
use crate::watch::{Event, Watch, version_of};
use crate::workload::{namespace, pod, pods, push};

/// Pods that are started one after the other.
const COUNT: usize = 200;
/// Connections that create pods at a rate, in turn, and as many that delete them.
const CREATORS: u32 = 8;
/// One pod at most, the first with its compilation.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pods that come at a rate.
struct Rate {
    per_second: u32,
    count: u32,
    /// What it should take at most, in milliseconds: half of them, and 99 of 100.
    goals: Option<(f64, f64)>,
}

/// Each lasts some seconds.
const RATES: [Rate; 3] = [
    Rate { per_second: 50, count: 200, goals: None },
    Rate { per_second: 200, count: 1_000, goals: Some((5.0, 25.0)) },
    Rate { per_second: 1_000, count: 5_000, goals: None },
];

/// More than two cores manage, which shows how many they do.
const SATURATION: Rate = Rate { per_second: 3_000, count: 20_000, goals: None };

/// From an empty node to a full one.
const FILLING: Rate = Rate { per_second: 1_000, count: 10_000, goals: None };

/// What becomes of a pod that is ready.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    Deleted,
    Stays,
}

/// Where the processors' time goes at one rate. The mean of a whole run would hide what the host of a virtual machine takes: most
/// while processors idle in between, for it wakes them late.
struct Costs<'a> {
    server: &'a Server,
    spent: Duration,
    ticks: Ticks,
}

impl<'a> Costs<'a> {
    fn from_now(server: &'a Server) -> anyhow::Result<Self> {
        Ok(Self { server, spent: server.cpu_time()?, ticks: Ticks::now() })
    }

    fn of(self, rate: &Rate) -> anyhow::Result<[Figure; 2]> {
        let each = self.server.cpu_time()?.saturating_sub(self.spent) / rate.count;
        let stolen = self.ticks.percent_stolen_since().unwrap_or_default();
        Ok([
            Figure::new(
                "  processor time of a pod's whole life",
                each.as_secs_f64() * 1000.0,
                Unit::Milliseconds,
            ),
            Figure::new("  taken by the machine's host meanwhile", stolen, Unit::Percent),
        ])
    }
}

/// Measures pods that come and go, and pods that stay.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let mut figures = churn(bench).await?;
    let (server, endpoint, mut readies) = warm_cluster(bench).await?;
    let (durations, kept_up) = paced(&endpoint, &mut readies, &FILLING, Then::Stays).await?;
    let how = format!("{} a second that stay", FILLING.per_second);
    figures.extend(latencies(&how, durations, FILLING.goals));
    figures.push(Figure::new(format!("pods ready, asked for {how}"), kept_up, Unit::PerSecond));
    server.stop().await?;
    Ok(figures)
}

/// A new cluster whose node has compiled the component.
pub(crate) async fn warm_cluster(bench: &Bench) -> anyhow::Result<(Server, Endpoint, Readies)> {
    let server = Server::dev(bench, Cores::All).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    push(bench, &server.banner.kubeconfig).await?;
    let mut connection = Connection::open(&endpoint).await?;
    namespace(&mut connection).await?;
    let mut readies = Readies::watch(&endpoint, &mut connection).await?;
    start(&mut connection, &mut readies, "first", pod("first")).await?;
    Ok((server, endpoint, readies))
}

/// Pods one after the other, then at rates. Each is deleted once it is ready.
async fn churn(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let (server, endpoint, mut readies) = warm_cluster(bench).await?;
    let mut connection = Connection::open(&endpoint).await?;
    let mut one_by_one = Vec::with_capacity(COUNT);
    for index in 0..COUNT {
        let name = format!("single-{index}");
        one_by_one.push(start(&mut connection, &mut readies, &name, pod(&name)).await?);
    }
    let mut figures = latencies("one after the other", one_by_one, None);
    for rate in &RATES {
        let costs = Costs::from_now(&server)?;
        let (durations, kept_up) = paced(&endpoint, &mut readies, rate, Then::Deleted).await?;
        let how = format!("{} a second", rate.per_second);
        figures.extend(latencies(&how, durations, rate.goals));
        figures.push(Figure::new(format!("pods ready, asked for {how}"), kept_up, Unit::PerSecond));
        figures.extend(costs.of(rate)?);
    }
    let costs = Costs::from_now(&server)?;
    let (_, most) = paced(&endpoint, &mut readies, &SATURATION, Then::Deleted).await?;
    figures
        .push(Figure::new("pods created, ready and deleted, at most", most, Unit::PerSecond).goal(1_000.0));
    figures.extend(costs.of(&SATURATION)?);
    server.stop().await?;
    Ok(figures)
}

fn latencies(how: &str, durations: Vec<Duration>, goals: Option<(f64, f64)>) -> Vec<Figure> {
    let latencies = Latencies::new(durations);
    let figure =
        |part: &str, ms| Figure::new(format!("pod, create to Ready, {how}, {part}"), ms, Unit::Milliseconds);
    let (p50, p99) = (figure("p50", latencies.p50_ms()), figure("p99", latencies.p99_ms()));
    let p99 = p99.beside("Kubernetes' objective", reference::POD_START_P99_MS);
    match goals {
        Some((half, most)) => vec![p50.goal(half), p99.goal(most)],
        None => vec![p50, p99],
    }
}

/// Creates one pod, waits until it is ready, deletes it; says how long it took to be ready.
pub(crate) async fn start(
    connection: &mut Connection,
    readies: &mut Readies,
    name: &str,
    pod: String,
) -> anyhow::Result<Duration> {
    let sent = Instant::now();
    connection.expect(post(&pods(), pod)).await?;
    loop {
        let (seen, at) = readies.next().await?;
        connection.expect(delete(&format!("{}/{seen}", pods()))).await?;
        if seen == name {
            return Ok(at.duration_since(sent));
        }
    }
}

/// Creates pods at a rate, over a few connections in turn. Returns how long each took,
/// and how many became ready per second from the first to the last.
async fn paced(
    endpoint: &Endpoint,
    readies: &mut Readies,
    rate: &Rate,
    then: Then,
) -> anyhow::Result<(Vec<Duration>, f64)> {
    let mut creators = JoinSet::new();
    let began = tokio::time::Instant::now();
    for creator in 0..CREATORS {
        let connection = Connection::open(endpoint).await?;
        let first = began + Duration::from_secs(1) * creator / rate.per_second;
        let pace = interval_at(first, Duration::from_secs(1) * CREATORS / rate.per_second);
        let names = (creator..rate.count).step_by(CREATORS as usize);
        let names = names.map(|index| format!("paced-{}-{index}", rate.per_second)).collect();
        creators.spawn(create(connection, pace, names));
    }
    let (mut deleters, mut ended) = (JoinSet::new(), Vec::new());
    for _ in 0..CREATORS {
        let (sender, names) = mpsc::unbounded_channel();
        deleters.spawn(remove(Connection::open(endpoint).await?, names));
        ended.push(sender);
    }
    let mut ready = Vec::with_capacity(rate.count as usize);
    while ready.len() < rate.count as usize {
        let (name, at) = readies.next().await?;
        if then == Then::Deleted {
            ended[ready.len() % ended.len()].send(name.clone()).context("pods are no longer deleted")?;
        }
        ready.push((name, at));
    }
    drop(ended);
    while let Some(deleted) = deleters.join_next().await {
        deleted??;
    }
    let [(_, first), .., (_, last)] = &ready[..] else { anyhow::bail!("a rate needs two pods at least") };
    let per_second = (ready.len() - 1) as f64 / last.duration_since(*first).as_secs_f64();
    let mut sent = HashMap::with_capacity(ready.len());
    while let Some(created) = creators.join_next().await {
        sent.extend(created??);
    }
    let duration = |(name, at): (String, Instant)| sent.get(&name).map(|sent| at.duration_since(*sent));
    Ok((ready.into_iter().filter_map(duration).collect(), per_second))
}

/// Creates these pods, one at each tick, and says when each was asked for.
async fn create(
    mut connection: Connection,
    mut pace: Interval,
    names: Vec<String>,
) -> anyhow::Result<HashMap<String, Instant>> {
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut sent = HashMap::with_capacity(names.len());
    for name in names {
        pace.tick().await;
        let at = Instant::now();
        connection.expect(post(&pods(), pod(&name))).await?;
        sent.insert(name, at);
    }
    Ok(sent)
}

async fn remove(
    mut connection: Connection,
    mut names: mpsc::UnboundedReceiver<String>,
) -> anyhow::Result<()> {
    while let Some(name) = names.recv().await {
        connection.expect(delete(&format!("{}/{name}", pods()))).await?;
    }
    Ok(())
}

/// Pods that have become ready, and when that was seen.
pub(crate) struct Readies {
    seen: mpsc::Receiver<(String, Instant)>,
    watcher: AbortOnDropHandle<anyhow::Result<()>>,
}

impl Readies {
    /// Of those created from now on.
    pub(crate) async fn watch(endpoint: &Endpoint, connection: &mut Connection) -> anyhow::Result<Readies> {
        let version = version_of(connection, &pods()).await?;
        let mut watch =
            Watch::open(endpoint, &format!("{}?watch=true&resourceVersion={version}", pods())).await?;
        let (sender, seen) = mpsc::channel(COUNT);
        let watcher = tokio::spawn(async move {
            let mut known = HashSet::new();
            while let Some(line) = watch.next().await? {
                let at = Instant::now();
                let event: Event = serde_json::from_slice(&line)?;
                let name = event.object.metadata.name.clone();
                let ready = event.kind != "DELETED" && event.object.is_ready();
                if ready && known.insert(name.clone()) && sender.send((name, at)).await.is_err() {
                    break;
                }
            }
            Ok(())
        });
        Ok(Readies { seen, watcher: AbortOnDropHandle::new(watcher) })
    }

    /// The next pod that has become ready, and when.
    pub(crate) async fn next(&mut self) -> anyhow::Result<(String, Instant)> {
        let next = timeout(PATIENCE, self.seen.recv()).await;
        if let Some(next) =
            next.with_context(|| format!("no pod became ready in {} s", PATIENCE.as_secs()))?
        {
            return Ok(next);
        }
        (&mut self.watcher).await??;
        anyhow::bail!("the watch ended")
    }
}
