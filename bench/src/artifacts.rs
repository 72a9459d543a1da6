//! Memory per application when each has an artifact of its own, so that they share no compiled code.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::try_join_all;
use serde_json::Value;

use crate::bench::Bench;
use crate::connection::{Connection, get, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::http_load;
use crate::pods::{ReadyEvents, warm_cluster};
use crate::process::Server;
use crate::smoke;
use crate::workload::{COMPONENT, HELLO, PORT, deployments, pods, push_as};

const APPLICATIONS: usize = 500;
/// Applications that are created before waiting for their pods.
const BATCH: usize = 50;
/// Concurrent pushes.
const CREATORS: usize = 2;
/// The pause before memory is read.
const SETTLE: Duration = Duration::from_secs(3);

pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let (server, endpoint, mut ready_events) = warm_cluster(bench).await?;
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let empty = server.memory()?;
    let count = smoke::count(APPLICATIONS);
    for first in (0..count).step_by(BATCH) {
        let batch = first..count.min(first + BATCH);
        tokio::try_join!(
            create(bench, &server, &endpoint, batch.clone()),
            request_each(&endpoint, &mut ready_events, batch.len())
        )?;
    }
    tokio::time::sleep(smoke::time(SETTLE)).await;
    let full = server.memory()?;
    server.stop().await?;
    let figure = |kind: &str, growth_mib: f64| {
        Figure::new(
            format!("{kind} memory per application"),
            growth_mib * 1024.0 / count as f64,
            Unit::Kibibytes,
        )
    };
    Ok(vec![
        figure("Resident", full.resident_mib - empty.resident_mib),
        figure("Anonymous", full.anonymous_mib - empty.anonymous_mib),
    ])
}

/// The hello sample with a custom section that holds `index`, which gives it a digest of its own.
fn artifact(index: usize) -> Vec<u8> {
    // Section ID 0, the section's length, and the name with its length.
    [COMPONENT, b"\0\x0e\x05bench", &(index as u64).to_le_bytes()].concat()
}

async fn create(
    bench: &Bench,
    server: &Server,
    endpoint: &Endpoint,
    batch: Range<usize>,
) -> anyhow::Result<()> {
    let creator = async |first| {
        let mut connection = Connection::open(endpoint).await?;
        for index in batch.clone().skip(first).step_by(CREATORS) {
            let name = format!("app-{index}");
            let image = format!("registry.local/{name}:bench");
            push_as(bench, &server.banner.kubeconfig, &artifact(index), &image).await?;
            let mut deployment: Value = serde_json::from_str(&HELLO.deployment(&name, 1))?;
            deployment["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
            connection.expect(post(&deployments(), deployment.to_string())).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CREATORS).map(creator)).await.map(drop)
}

/// Sends one request to each of the next `count` pods that become ready.
async fn request_each(
    endpoint: &Endpoint,
    ready_events: &mut ReadyEvents,
    count: usize,
) -> anyhow::Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    for _ in 0..count {
        let (name, _) = ready_events.next().await?;
        let pod: Value =
            serde_json::from_slice(&connection.expect(get(&format!("{}/{name}", pods()))).await?)?;
        let address = pod["status"]["podIP"].as_str().context("the pod has no address")?.parse()?;
        let response = http_load::once(SocketAddr::new(address, PORT)).await;
        response.with_context(|| format!("the request to pod {name} failed"))?;
    }
    Ok(())
}
