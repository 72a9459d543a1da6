//! The scheduler, on a member whose nodes are only API objects. Times run from the create until a watcher sees the
//! binding.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::{Value, json};

use crate::bench::Bench;
use crate::connection::{ApiRequest, Connection, merge, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::load::drive;
use crate::process::Server;
use crate::smoke;
use crate::watch::{Watch, version_of};
use crate::workload::{namespace, pods};

/// Connections over which pods are created.
const CONNECTIONS: usize = 64;
/// Number of pods created sequentially.
const SINGLES: usize = 100;
/// Timeout for each measurement.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The scheduling constraints of the pods.
#[derive(Debug, Clone, Copy)]
enum Rules {
    /// CPU and memory requests only.
    Plain,
    /// Also at most one pod per node.
    AntiAffinity,
}

pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let small = Cluster::start(bench, 20).await?;
    let mut figures = vec![small.single().await.context("single pods")?];
    small.server.stop().await?;

    let large = Cluster::start(bench, 1_000).await?;
    let rate = large.bind(1_000, Rules::AntiAffinity).await.context("pods with anti-affinity")?;
    figures.push(Figure::new("1,000 pods with required anti-affinity on 1,000 nodes", rate, Unit::PerSecond));
    let rate = large.bind(10_000, Rules::Plain).await.context("10,000 pods")?;
    figures.push(Figure::new("10,000 pods on 1,000 nodes, created and bound", rate, Unit::PerSecond));
    large.server.stop().await?;
    Ok(figures)
}

/// A member with Node objects but no running nodes. They stay Ready for longer than a measurement takes.
struct Cluster {
    server: Server,
    endpoint: Endpoint,
}

impl Cluster {
    async fn start(bench: &Bench, nodes: usize) -> anyhow::Result<Cluster> {
        let server = Server::member(bench).await?;
        let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
        let mut connection = Connection::open(&endpoint).await?;
        namespace(&mut connection).await?;
        let create = |index| post("/api/v1/nodes", node(index).to_string());
        drive(&endpoint, 16, smoke::count(nodes), create).await.context("nodes")?;
        let report = |index: usize| {
            let path = format!("/api/v1/nodes/node-{index}/status");
            let status = json!({ "status": node_status() }).to_string();
            merge(&path, status)
        };
        drive(&endpoint, 16, smoke::count(nodes), report).await.context("the status of nodes")?;
        Ok(Cluster { server, endpoint })
    }

    /// Time from creating one pod to observing its binding, on an otherwise idle cluster.
    async fn single(&self) -> anyhow::Result<Figure> {
        let mut connection = Connection::open(&self.endpoint).await?;
        let mut bound = Seen::watch(&self.endpoint, &mut connection).await?;
        let mut took = Vec::with_capacity(SINGLES);
        for index in 0..smoke::count(SINGLES) {
            let sent = Instant::now();
            connection.expect(pod("single", index, Rules::Plain)).await?;
            bound.until(1).await?;
            took.push(sent.elapsed());
        }
        let p50 = Latencies::new(took).p50_ms();
        Ok(Figure::new("One pod, create to bound, p50", p50, Unit::Milliseconds))
    }

    /// Creates `count` pods as fast as possible. Returns bindings per second, counted from the first create.
    async fn bind(&self, count: usize, rules: Rules) -> anyhow::Result<f64> {
        let mut connection = Connection::open(&self.endpoint).await?;
        let mut bound = Seen::watch(&self.endpoint, &mut connection).await?;
        let (prefix, count) = (format!("pod-{count}"), smoke::count(count));
        let make = move |index| pod(&prefix, index, rules);
        let started = Instant::now();
        let creates = drive(&self.endpoint, CONNECTIONS, count, make);
        let (created, all_bound) = tokio::join!(creates, bound.until(count));
        created.context("creates")?;
        all_bound?;
        Ok(count as f64 / started.elapsed().as_secs_f64())
    }
}

/// A watch of the namespace's pods, starting at the current revision.
struct Seen(Watch);

impl Seen {
    async fn watch(endpoint: &Endpoint, connection: &mut Connection) -> anyhow::Result<Seen> {
        let version = version_of(connection, &pods()).await?;
        let path = format!("{}?watch=true&resourceVersion={version}", pods());
        Ok(Seen(Watch::open(endpoint, &path).await?))
    }

    /// Waits until `count` pods are bound. Bound pods are never updated here, so each counts once.
    async fn until(&mut self, count: usize) -> anyhow::Result<()> {
        let seen = async {
            let mut seen = 0;
            while seen < count {
                let line = self.0.next().await?.context("the watch ended")?;
                seen += usize::from(std::str::from_utf8(&line)?.contains(r#""nodeName":""#));
            }
            anyhow::Ok(())
        };
        let waited = tokio::time::timeout(TIMEOUT, seen).await;
        waited.with_context(|| {
            format!("the events of {count} pods did not arrive within {} s", TIMEOUT.as_secs())
        })?
    }
}

fn node(index: usize) -> Value {
    let name = format!("node-{index}");
    let zone = format!("zone-{}", index % 3);
    let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels } })
}

fn node_status() -> Value {
    let amounts = json!({ "cpu": "64", "memory": "256Gi", "pods": "500" });
    json!({
        "capacity": amounts, "allocatable": amounts,
        "conditions": [{ "type": "Ready", "status": "True", "reason": "KubeletReady" }],
    })
}

fn pod(prefix: &str, index: usize, rules: Rules) -> ApiRequest {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": format!("{prefix}-{index}"), "labels": { "colour": prefix } },
        "spec": pod_spec(rules, prefix),
    });
    post(&pods(), pod.to_string())
}

fn pod_spec(rules: Rules, colour: &str) -> Value {
    let requests = json!({ "cpu": "100m", "memory": "500Mi" });
    let containers = json!([{ "name": "c", "image": "x", "resources": { "requests": requests } }]);
    match rules {
        Rules::Plain => json!({ "containers": containers }),
        Rules::AntiAffinity => json!({
            "containers": containers,
            "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
                "topologyKey": "kubernetes.io/hostname",
                "labelSelector": { "matchLabels": { "colour": colour } },
            }]}},
        }),
    }
}
