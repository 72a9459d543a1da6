//! Latency from sending a create to its event at each of 100 watchers.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use memchr::memmem::Finder;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::minimal_pod;
use crate::connection::{Connection, delete, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::smoke;
use crate::watch::{Watch, version_of};
use crate::workload::pods;

/// Number of watchers, each on its own connection.
const WATCHERS: usize = 100;
/// Number of pods to create.
const COUNT: usize = 120;
/// Interval between creates.
const PACE: Duration = Duration::from_millis(20);
/// Timeout for all events to arrive after the last create.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Removes its pods afterwards.
pub(super) async fn run(endpoint: &Endpoint) -> anyhow::Result<Vec<Figure>> {
    let p99 = events(endpoint).await?.p99_ms();
    Ok(vec![Figure::new("Create to watch event, 100 watchers, p99", p99, Unit::Milliseconds)])
}

/// Returns the latency of each event at each watcher.
async fn events(endpoint: &Endpoint) -> anyhow::Result<Latencies> {
    let mut connection = Connection::open(endpoint).await?;
    let version = version_of(&mut connection, &pods()).await?;
    let path = format!("{}?watch=true&resourceVersion={version}", pods());
    let mut watching = JoinSet::new();
    for _ in 0..smoke::count(WATCHERS) {
        watching.spawn(seen(Watch::open(endpoint, &path).await?));
    }
    let mut sent = Vec::with_capacity(COUNT);
    let mut pace = interval(PACE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for index in 0..smoke::count(COUNT) {
        pace.tick().await;
        sent.push(Instant::now());
        connection.expect(post(&pods(), minimal_pod(&format!("w-{index}")))).await?;
    }
    let mut durations = Vec::with_capacity(COUNT * WATCHERS);
    let all = async {
        while let Some(seen) = watching.join_next().await {
            durations.extend(seen??.into_iter().map(|(index, at)| at.duration_since(sent[index])));
        }
        anyhow::Ok(())
    };
    timeout(TIMEOUT, all).await.context("timed out waiting for watch events")??;
    for index in 0..smoke::count(COUNT) {
        connection.expect(delete(&format!("{}/w-{index}", pods()))).await?;
    }
    Ok(Latencies::new(durations))
}

/// Returns the arrival time of each created pod's event. Events are not decoded: the watchers share the server's cores,
/// so decoding would delay later watchers.
async fn seen(mut watch: Watch) -> anyhow::Result<Vec<(usize, Instant)>> {
    let name = Finder::new(br#""name":"w-"#);
    let mut seen = Vec::with_capacity(COUNT);
    while seen.len() < smoke::count(COUNT) {
        let line = watch.next().await?.context("the watch ended")?;
        let at = Instant::now();
        seen.extend(added(&line, &name).map(|index| (index, at)));
    }
    Ok(seen)
}

/// The number that follows `name` in an `ADDED` event.
fn added(event: &[u8], name: &Finder<'_>) -> Option<usize> {
    let object = event.strip_prefix(br#"{"type":"ADDED""#)?;
    let rest = &object[name.find(object)? + name.needle().len()..];
    str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok()?.parse().ok()
}
