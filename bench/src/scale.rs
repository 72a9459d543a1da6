//! The API at scale: restart with many objects, label selection among 100,000, and 10,000 watchers.

mod watchers;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::json;

use crate::bench::Bench;
use crate::connection::{Connection, get, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::load::drive;
use crate::process::Server;
use crate::smoke;
use crate::workload::{NAMESPACE, namespace};

/// Number of objects in the restart measurement.
const SOME: usize = 10_000;
/// Number of objects in the label selector measurement.
const ALL: usize = 100_000;
/// Number of objects that share a label value.
const ALIKE: usize = 100;
/// Requests per list.
const RUNS: usize = 20;
/// Timeout for a member to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Measures everything on one member with a new directory.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let server = Server::member(bench).await?;
    let mut endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    ready(&server, &endpoint).await?;
    namespace(&mut Connection::open(&endpoint).await?).await?;
    let mut figures = watchers::run(&endpoint).await.context("watchers")?;

    fill(&endpoint, 0..smoke::count(SOME)).await?;
    let server = server.restart_member(bench).await?;
    endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    let started = ready(&server, &endpoint).await?;
    figures.push(Figure::new("Restart to /readyz, 10,000 objects", started, Unit::Milliseconds));

    fill(&endpoint, smoke::count(SOME)..smoke::count(ALL)).await?;
    let mut connection = Connection::open(&endpoint).await?;
    let took = selected(&mut connection).await?;
    figures.push(Figure::new("Label selector that matches 100 of 100,000 objects", took, Unit::Milliseconds));
    figures.push(Figure::new("Resident memory, 100,000 objects", server.resident_mib()?, Unit::Mebibytes));
    server.stop().await?;
    Ok(figures)
}

/// Waits until the member is ready; returns the milliseconds since its process was started.
async fn ready(server: &Server, endpoint: &Endpoint) -> anyhow::Result<f64> {
    let mut connection = Connection::open(endpoint).await?;
    while let Err(error) = connection.expect(get("/readyz")).await {
        ensure!(server.started.elapsed() < READY_TIMEOUT, "the member did not become ready: {error}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(server.started.elapsed().as_secs_f64() * 1000.0)
}

fn maps() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps")
}

/// Creates the objects with these indices.
async fn fill(endpoint: &Endpoint, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    let first = numbers.start;
    let make = move |index: usize| {
        let number = first + index;
        let labels = json!({ "app": format!("v-{}", number / ALIKE), "tier": "web" });
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": format!("m-{number}"), "labels": labels }, "data": { "k": "v" },
        });
        post(&maps(), object.to_string())
    };
    drive(endpoint, 64, numbers.len(), make).await.context("creates")?;
    Ok(())
}

/// The median time of a list of the objects that share one label value, in milliseconds.
async fn selected(connection: &mut Connection) -> anyhow::Result<f64> {
    let mut durations = Vec::with_capacity(RUNS);
    for _ in 0..RUNS {
        let started = Instant::now();
        let list = connection.expect(get(&format!("{}?labelSelector=app%3Dv-7", maps()))).await?;
        durations.push(started.elapsed());
        let list: serde_json::Value = serde_json::from_slice(&list)?;
        let found = list["items"].as_array().map_or(0, Vec::len);
        ensure!(found == ALIKE, "the selector matched {found} objects, expected {ALIKE}");
    }
    Ok(Latencies::new(durations).p50_ms())
}
