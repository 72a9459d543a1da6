//! The API at ten times its saturating load: the throughput that remains, and the latency for a well-behaved client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use http::{HeaderValue, StatusCode};
use serde_json::json;
use tokio::task::JoinSet;

use crate::bench::Bench;
use crate::connection::{ApiRequest, Connection, get, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process::Server;
use crate::smoke;
use crate::workload::{NAMESPACE, namespace};

/// Number of connections that roughly saturates a member.
const PEAK: usize = 64;
const BASELINE: &str = "64 connections";
/// Ten times that.
const FLOOD: usize = 10 * PEAK;
/// Number of identities that send the flood.
const CALLERS: usize = 10;
/// How long each load lasts.
const TIME: Duration = Duration::from_millis(1500);
/// The order of the loads, symmetric so that store growth and machine slowdown favour neither.
const ROUNDS: [usize; 4] = [PEAK, FLOOD, FLOOD, PEAK];

/// Gives these callers as many seats as the peak has requests, so that half of the flood finds the queues full.
const LOW_LIMITS: [&str; 2] = ["--max-requests-inflight=256", "--max-mutating-requests-inflight=256"];

/// The requests that the flood sends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Creates,
    Lists,
}

/// Accumulated results for one load size.
#[derive(Default)]
struct Outcome {
    time: Duration,
    done: usize,
    rejected: usize,
    other: Vec<Duration>,
}

/// Measures a member whose queues can hold the flood, then one that rejects much of it.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (case, what, flags) in [
        ("Lists of 100", Workload::Lists, &[][..]),
        ("Creates, short queues", Workload::Creates, &LOW_LIMITS),
    ] {
        let server = Server::member_with(bench, flags).await?;
        figures.extend(measure(server, case, what).await?);
    }
    Ok(figures)
}

async fn measure(server: Server, case: &str, what: Workload) -> anyhow::Result<Vec<Figure>> {
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    let mut connection = Connection::open(&endpoint).await?;
    prepare(&mut connection).await?;
    let (mut peak, mut flood) = (Outcome::default(), Outcome::default());
    for connections in ROUNDS {
        let outcome = if connections == PEAK { &mut peak } else { &mut flood };
        load(&endpoint, what, smoke::count(connections), outcome)
            .await
            .with_context(|| format!("{case}, {connections} connections"))?;
    }
    server.stop().await?;
    let rate = |count: usize, time: Duration| count as f64 / time.as_secs_f64();
    let mut figures = vec![
        Figure::new(format!("{case}: succeeded"), rate(flood.done, flood.time), Unit::PerSecond)
            .baseline(BASELINE, rate(peak.done, peak.time)),
    ];
    if flood.rejected > 0 {
        figures.push(Figure::new(
            format!("{case}: rejected"),
            rate(flood.rejected, flood.time),
            Unit::PerSecond,
        ));
    }
    let [flooded, calm] = [flood.other, peak.other].map(|other| Latencies::new(other).p99_ms());
    let other = Figure::new(format!("{case}: another client's get, p99"), flooded, Unit::Milliseconds);
    figures.push(other.baseline(BASELINE, calm));
    Ok(figures)
}

/// Creates the namespace and the objects to read, and grants its service accounts all permissions.
async fn prepare(connection: &mut Connection) -> anyhow::Result<()> {
    namespace(connection).await?;
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": { "name": "flood" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{
            "apiGroup": "rbac.authorization.k8s.io", "kind": "Group",
            "name": format!("system:serviceaccounts:{NAMESPACE}"),
        }],
    });
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    connection.ensure(post(path, binding.to_string())).await?;
    for index in 0..100 {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "name": format!("read-{index}") },
            "stringData": { "k": "v".repeat(512) },
        });
        connection
            .ensure(post(&format!("/api/v1/namespaces/{NAMESPACE}/secrets"), secret.to_string()))
            .await?;
    }
    Ok(())
}

/// Runs `connections` closed-loop clients as [`CALLERS`] identities, plus one well-behaved client.
async fn load(
    endpoint: &Endpoint,
    what: Workload,
    connections: usize,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut open = Vec::with_capacity(connections);
    for _ in 0..connections {
        open.push(Connection::open(endpoint).await?);
    }
    let other = Connection::open(endpoint).await?;
    let mut flood = JoinSet::new();
    for (index, connection) in open.into_iter().enumerate() {
        let caller = format!("caller-{}", index % CALLERS);
        let run = rand::random::<u32>();
        let make = move |round: usize| match what {
            Workload::Creates => {
                let object = json!({
                    "apiVersion": "v1", "kind": "ConfigMap",
                    "metadata": { "name": format!("c-{run:x}-{index}-{round}") }, "data": { "k": "v" },
                });
                post(&format!("/api/v1/namespaces/{NAMESPACE}/configmaps"), object.to_string())
            }
            Workload::Lists => get(&format!("/api/v1/namespaces/{NAMESPACE}/secrets")),
        };
        flood.spawn(send_until_stopped(connection, caller, Arc::clone(&stop), make));
    }
    let path = format!("/api/v1/namespaces/{NAMESPACE}/secrets/read-1");
    let other =
        tokio::spawn(send_until_stopped(other, "other".to_owned(), Arc::clone(&stop), move |_| get(&path)));
    tokio::time::sleep(smoke::time(TIME)).await;
    stop.store(true, Ordering::Relaxed);
    outcome.time += smoke::time(TIME);
    while let Some(worker) = flood.join_next().await {
        let (done, rejected) = worker??;
        outcome.done += done.len();
        outcome.rejected += rejected;
    }
    let (other, refused) = other.await??;
    ensure!(refused == 0, "the well-behaved client was rejected {refused} times");
    outcome.other.extend(other);
    Ok(())
}

/// Sends requests until `stop` is set, ignoring `Retry-After`. Returns the latencies of successful requests and the
/// number of rejections.
async fn send_until_stopped(
    mut connection: Connection,
    caller: String,
    stop: Arc<AtomicBool>,
    make: impl Fn(usize) -> ApiRequest,
) -> anyhow::Result<(Vec<Duration>, usize)> {
    let user = HeaderValue::from_str(&format!("system:serviceaccount:{NAMESPACE}:{caller}"))?;
    let (mut done, mut rejected) = (Vec::new(), 0);
    for round in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let mut request = make(round);
        request.headers_mut().insert("impersonate-user", user.clone());
        let sent = Instant::now();
        let (status, body) = connection.fetch(request).await?;
        match status {
            StatusCode::TOO_MANY_REQUESTS => rejected += 1,
            status if status.is_success() => done.push(sent.elapsed()),
            status => anyhow::bail!("{status}: {}", String::from_utf8_lossy(&body).trim()),
        }
    }
    Ok((done, rejected))
}
