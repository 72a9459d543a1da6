//! Closed-loop load on the API: each connection sends its next request when it has the response to the previous one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use tokio::task::JoinSet;

use crate::connection::{ApiRequest, Connection, get};
use crate::endpoint::Endpoint;
use crate::latency::Latencies;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The result of a load.
pub(crate) struct Outcome {
    pub(crate) per_second: f64,
    pub(crate) latencies: Latencies,
}

/// Open connections, so that handshakes are not measured.
pub(crate) struct Load(Vec<Connection>);

impl Load {
    pub(crate) async fn connect(endpoint: &Endpoint, connections: usize) -> anyhow::Result<Load> {
        let mut open = Vec::with_capacity(connections);
        for _ in 0..connections {
            let mut connection = Connection::open(endpoint).await?;
            connection.expect(get("/version")).await?;
            open.push(connection);
        }
        Ok(Load(open))
    }

    /// Sends `request(0)` to `request(count - 1)`. A failed request fails the load.
    pub(crate) async fn run(
        self,
        count: usize,
        request: impl Fn(usize) -> ApiRequest + Send + Sync + 'static,
    ) -> anyhow::Result<Outcome> {
        let (request, next) = (Arc::new(request), Arc::new(AtomicUsize::new(0)));
        let (started, mut workers) = (Instant::now(), JoinSet::new());
        for connection in self.0 {
            workers.spawn(work(connection, count, next.clone(), request.clone()));
        }
        let mut durations = Vec::new();
        let all = async {
            while let Some(worker) = workers.join_next().await {
                durations.extend(worker??);
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(TIMEOUT, all).await.context("the load timed out")??;
        let per_second = durations.len() as f64 / started.elapsed().as_secs_f64();
        Ok(Outcome { per_second, latencies: Latencies::new(durations) })
    }
}

/// Connects and runs a load.
pub(crate) async fn drive(
    endpoint: &Endpoint,
    connections: usize,
    count: usize,
    request: impl Fn(usize) -> ApiRequest + Send + Sync + 'static,
) -> anyhow::Result<Outcome> {
    Load::connect(endpoint, connections.min(count)).await?.run(count, request).await
}

async fn work(
    mut connection: Connection,
    count: usize,
    next: Arc<AtomicUsize>,
    request: Arc<impl Fn(usize) -> ApiRequest>,
) -> anyhow::Result<Vec<Duration>> {
    let mut durations = Vec::new();
    loop {
        let index = next.fetch_add(1, Ordering::Relaxed);
        if index >= count {
            return Ok(durations);
        }
        let sent = Instant::now();
        let response = connection.send(request(index)).await?;
        let status = response.status();
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        durations.push(sent.elapsed());
        ensure!(status.is_success(), "request {index} failed: {status}");
    }
}
