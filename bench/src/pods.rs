//! Latency from the create of a Wasm pod to its Ready event, with the component cached.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval_at, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::bench::Bench;
use crate::connection::{Connection, delete, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process::{Cores, Server};
use crate::smoke;
use crate::watch::{Event, Watch, version_of};
use crate::workload::{namespace, pod, pods, push};

/// Capacity of the channel of Ready events.
const EVENTS: usize = 200;
/// Number of connections that create pods at a fixed rate, round-robin; as many delete them.
const CREATORS: u32 = 8;
/// Timeout for one pod, including compilation for the first.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A load of pods created at a fixed rate.
struct Rate {
    per_second: u32,
    count: usize,
}

const STEADY: Rate = Rate { per_second: 200, count: 800 };
/// More than two cores can sustain.
const SATURATION: Rate = Rate { per_second: 3_000, count: 8_000 };

impl Rate {
    fn count(&self) -> usize {
        smoke::count(self.count)
    }
}

/// A new cluster whose node has compiled the component.
pub(crate) async fn warm_cluster(bench: &Bench) -> anyhow::Result<(Server, Endpoint, ReadyEvents)> {
    let server = Server::dev(bench, Cores::All).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    push(bench, &server.banner.kubeconfig).await?;
    let mut connection = Connection::open(&endpoint).await?;
    namespace(&mut connection).await?;
    let mut ready_events = ReadyEvents::watch(&endpoint, &mut connection).await?;
    start(&mut connection, &mut ready_events, "first", pod("first")).await?;
    Ok((server, endpoint, ready_events))
}

/// Starts pods at a steady rate, then at saturation. Each is deleted once it is ready.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let (server, endpoint, mut ready_events) = warm_cluster(bench).await?;
    let steady = Latencies::new(paced(&endpoint, &mut ready_events, &STEADY).await?.0);
    let (_, most) = paced(&endpoint, &mut ready_events, &SATURATION).await?;
    server.stop().await?;
    Ok(vec![
        Figure::new("Create to Ready, 200 pods/s, p50", steady.p50_ms(), Unit::Milliseconds),
        Figure::new("Create to Ready, 200 pods/s, p99", steady.p99_ms(), Unit::Milliseconds),
        Figure::new("Pods created, ready and deleted, at saturation", most, Unit::PerSecond),
    ])
}

/// Creates one pod, waits until it is ready, and deletes it. Returns the time to readiness.
pub(crate) async fn start(
    connection: &mut Connection,
    ready_events: &mut ReadyEvents,
    name: &str,
    pod: String,
) -> anyhow::Result<Duration> {
    let sent = Instant::now();
    connection.expect(post(&pods(), pod)).await?;
    loop {
        let (seen, at) = ready_events.next().await?;
        connection.expect(delete(&format!("{}/{seen}", pods()))).await?;
        if seen == name {
            return Ok(at.duration_since(sent));
        }
    }
}

/// Creates pods at a fixed rate, round-robin over a few connections. Returns each pod's latency, and the overall number
/// that became ready per second.
async fn paced(
    endpoint: &Endpoint,
    ready_events: &mut ReadyEvents,
    rate: &Rate,
) -> anyhow::Result<(Vec<Duration>, f64)> {
    let mut creators = JoinSet::new();
    let began = tokio::time::Instant::now();
    for creator in 0..CREATORS {
        let connection = Connection::open(endpoint).await?;
        let first = began + Duration::from_secs(1) * creator / rate.per_second;
        let pace = interval_at(first, Duration::from_secs(1) * CREATORS / rate.per_second);
        let names = (creator as usize..rate.count()).step_by(CREATORS as usize);
        let names = names.map(|index| format!("paced-{}-{index}", rate.per_second)).collect();
        creators.spawn(create(connection, pace, names));
    }
    let (mut deleters, mut ended) = (JoinSet::new(), Vec::new());
    for _ in 0..CREATORS {
        let (sender, names) = mpsc::unbounded_channel();
        deleters.spawn(remove(Connection::open(endpoint).await?, names));
        ended.push(sender);
    }
    let mut ready = Vec::with_capacity(rate.count());
    while ready.len() < rate.count() {
        let (name, at) = ready_events.next().await?;
        ended[ready.len() % ended.len()].send(name.clone()).context("a task that deletes pods failed")?;
        ready.push((name, at));
    }
    drop(ended);
    while let Some(deleted) = deleters.join_next().await {
        deleted??;
    }
    let [(_, first), .., (_, last)] = &ready[..] else { anyhow::bail!("a rate needs at least two pods") };
    let per_second = (ready.len() - 1) as f64 / last.duration_since(*first).as_secs_f64();
    let mut sent = HashMap::with_capacity(ready.len());
    while let Some(created) = creators.join_next().await {
        sent.extend(created??);
    }
    let duration = |(name, at): (String, Instant)| sent.get(&name).map(|sent| at.duration_since(*sent));
    Ok((ready.into_iter().filter_map(duration).collect(), per_second))
}

/// Creates these pods, one per tick, and returns when each request was sent.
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

/// A stream of pods that became ready, with the time each event arrived.
pub(crate) struct ReadyEvents {
    seen: mpsc::Receiver<(String, Instant)>,
    watcher: AbortOnDropHandle<anyhow::Result<()>>,
}

impl ReadyEvents {
    /// Watches pods created from now on.
    pub(crate) async fn watch(
        endpoint: &Endpoint,
        connection: &mut Connection,
    ) -> anyhow::Result<ReadyEvents> {
        let version = version_of(connection, &pods()).await?;
        let mut watch =
            Watch::open(endpoint, &format!("{}?watch=true&resourceVersion={version}", pods())).await?;
        let (sender, seen) = mpsc::channel(EVENTS);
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
        Ok(ReadyEvents { seen, watcher: AbortOnDropHandle::new(watcher) })
    }

    /// The next pod that has become ready, and when.
    pub(crate) async fn next(&mut self) -> anyhow::Result<(String, Instant)> {
        let next = timeout(TIMEOUT, self.seen.recv()).await;
        if let Some(next) =
            next.with_context(|| format!("no pod became ready within {} s", TIMEOUT.as_secs()))?
        {
            return Ok(next);
        }
        (&mut self.watcher).await??;
        anyhow::bail!("the watch ended")
    }
}
