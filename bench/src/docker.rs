//! Latency from the create of a Docker pod to its Ready event, alternating with `docker run` of the same image.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args as Arguments;
use serde_json::json;
use tokio::process::Command;

use crate::bench::Bench;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::pods::{ReadyEvents, start};
use crate::process::{Cores, Server};
use crate::workload::namespace;

/// Arguments of `docker`.
#[derive(Arguments)]
pub(crate) struct Args {
    /// An image with `sleep` that is present in the daemon at $DOCKER_HOST
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Number of pods, and of `docker run` containers
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=1000))]
    count: u32,
}

/// Alternates between the two, so that background load affects both equally.
pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let server = Server::dev(bench, Cores::All).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    let mut connection = Connection::open(&endpoint).await?;
    namespace(&mut connection).await?;
    let mut ready_events = ReadyEvents::watch(&endpoint, &mut connection).await?;
    start(&mut connection, &mut ready_events, "first", pod("first", &args.image)).await?;
    let (mut pods, mut runs) = (Vec::new(), Vec::new());
    for index in 0..crate::smoke::count(args.count as usize) {
        runs.push(by_docker(&args.image).await?);
        let name = format!("pod-{index}");
        pods.push(start(&mut connection, &mut ready_events, &name, pod(&name, &args.image)).await?);
    }
    server.stop().await?;
    let (pods, runs) = (Latencies::new(pods), Latencies::new(runs));
    let figure = Figure::new("Create to Ready, median", pods.p50_ms(), Unit::Milliseconds);
    Ok(vec![figure.baseline("docker run", runs.p50_ms())])
}

fn pod(name: &str, image: &str) -> String {
    let container =
        json!({"name": "c", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sleep", "600"]});
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

/// Time until `docker run` has started the container, which is then removed.
async fn by_docker(image: &str) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let id = docker(&["run", "--detach", image, "sleep", "600"]).await?;
    let took = began.elapsed();
    docker(&["rm", "--force", id.trim()]).await?;
    Ok(took)
}

async fn docker(args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("docker").args(args).kill_on_drop(true).output().await;
    let output = output.context("cannot start docker")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docker {} failed: {}", args.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
