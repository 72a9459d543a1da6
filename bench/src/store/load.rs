//! Closed-loop load on a store: each client sends its next request when it has the response to the previous one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tokio::task::JoinSet;

use super::client::Client;
use crate::latency::Latencies;

/// Clients that share a connection, as in the benchmarks that etcd publishes.
const CLIENTS_PER_CONNECTION: usize = 10;
const CONNECTIONS_MAX: usize = 32;

const VALUE: &[u8] = &[b'v'; 256];
/// Size of the key space.
const KEYS: u64 = 10_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Put,
    /// A linearizable read.
    Get,
}

/// The time in which responses count. The load starts at once, so the time before `begin` is warm-up.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) begin: Instant,
    pub(super) end: Instant,
}

pub(super) struct Outcome {
    pub(super) per_second: f64,
    pub(super) latencies: Latencies,
    /// All completed requests, including those outside the window.
    pub(super) completed: u64,
}

/// Runs `clients` clients until the end of the window.
pub(super) async fn run(
    address: SocketAddr,
    clients: usize,
    operation: Operation,
    window: Window,
) -> anyhow::Result<Outcome> {
    let mut tasks = JoinSet::new();
    for client in connect(address, clients).await? {
        tasks.spawn(drive(client, operation, window));
    }
    let (mut durations, mut completed) = (Vec::new(), 0);
    while let Some(result) = tasks.join_next().await {
        let (measured, all) = result??;
        durations.extend(measured);
        completed += all;
    }
    let per_second = durations.len() as f64 / (window.end - window.begin).as_secs_f64();
    Ok(Outcome { per_second, latencies: Latencies::new(durations), completed })
}

async fn connect(address: SocketAddr, clients: usize) -> anyhow::Result<Vec<Client>> {
    let count = clients.div_ceil(CLIENTS_PER_CONNECTION).min(CONNECTIONS_MAX);
    let connections = try_join_all((0..count).map(|_| Client::connect(address))).await?;
    Ok(connections.into_iter().cycle().take(clients).collect())
}

/// Returns the latencies inside the window, and the number of all completed requests.
async fn drive(client: Client, operation: Operation, window: Window) -> anyhow::Result<(Vec<Duration>, u64)> {
    let (mut durations, mut completed) = (Vec::new(), 0);
    loop {
        let key = format!("/bench/{:08}", rand::random_range(0..KEYS));
        let sent = Instant::now();
        match operation {
            Operation::Put => client.put(key, VALUE).await?,
            Operation::Get => drop(client.get(key).await?),
        }
        completed += 1;
        let now = Instant::now();
        if now >= window.end {
            return Ok((durations, completed));
        }
        if now >= window.begin {
            durations.push(now - sent);
        }
    }
}

/// Writes `value` to `/objects/0`, `/objects/1` and so on.
pub(super) async fn fill(
    address: SocketAddr,
    clients: usize,
    objects: usize,
    value: &'static [u8],
) -> anyhow::Result<()> {
    let write = async |(first, client): (usize, Client)| {
        for number in (first..objects).step_by(clients) {
            client.put(format!("/objects/{number}"), value).await?;
        }
        anyhow::Ok(())
    };
    try_join_all(connect(address, clients).await?.into_iter().enumerate().map(write)).await.map(drop)
}
