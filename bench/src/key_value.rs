//! Key-value calls of a guest: the built-in store compared with Redis with `appendfsync always`, and concurrent API
//! writes.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::process::Child;

use crate::bench::Bench;
use crate::connection::{Connection, get, merge, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::http_load;
use crate::latency::Latencies;
use crate::process::{Cores, Server, command, directory, free_ports};
use crate::smoke;
use crate::workload::{App, NAMESPACE, PORT, deployments, namespace, pods, push_as};

/// A guest built with Spin's SDK, which makes one key-value call for each request.
const GUEST: &[u8] = include_bytes!("../guests/spin2.wasm");
const APP: App = App { name: "kv", image: "registry.local/kv:bench", reused: true, env: &[] };
const CALLERS: usize = 64;
/// Rounds per store, alternating; the median is reported.
const TURNS: usize = 3;
const TURN: Duration = Duration::from_millis(600);
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
const REDIS: &str = "Redis, appendfsync always";

/// Needs `redis-server` on the path.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let redis_dir = directory(&bench.dir)?;
    let (_redis, redis) = start_redis(redis_dir.path()).await?;
    let server = Server::dev(bench, Cores::All).await?;
    push_as(bench, &server.banner.kubeconfig, GUEST, APP.image).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    let pod = deploy(&mut Connection::open(&endpoint).await?, redis).await?;
    let load = async |path: &str| {
        let outcome = http_load::run_at(pod, APP.name, path, CALLERS, smoke::time(TURN)).await;
        outcome.with_context(|| format!("load on {path}"))
    };

    let mut figures = Vec::new();
    for (what, path) in [("Set", "/kv/STORE/set/key/0123456789abcdef"), ("Get", "/kv/STORE/get/key")] {
        let (paths, mut rates) =
            (["default", "redis"].map(|store| path.replace("STORE", store)), [vec![], vec![]]);
        for _ in 0..TURNS {
            for (path, rates) in paths.iter().zip(&mut rates) {
                rates.push(load(path).await?.per_second);
            }
        }
        let [built_in, redis] = rates.map(median);
        let figure = Figure::new(format!("{what}, {CALLERS} callers"), built_in, Unit::PerSecond);
        figures.push(figure.baseline(REDIS, redis));
    }

    let (mut idle, mut loaded) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        idle.push(api_writes(&endpoint).await?.p99_ms());
        let increments = load("/draft2/default/increment/counter/1");
        loaded.push(tokio::try_join!(api_writes(&endpoint), increments)?.0.p99_ms());
    }
    let name = format!("API write while {CALLERS} callers increment a key, p99");
    figures.push(Figure::new(name, median(loaded), Unit::Milliseconds).baseline("idle", median(idle)));
    server.stop().await?;
    Ok(figures)
}

async fn start_redis(directory: &Path) -> anyhow::Result<(Child, SocketAddr)> {
    let address = free_ports(1)?[0];
    let mut redis = command(Path::new("redis-server"), Cores::All);
    redis.args([
        "--bind",
        "127.0.0.1",
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--save",
        "",
        "--port",
    ]);
    redis.arg(address.port().to_string()).arg("--dir").arg(directory).stdout(Stdio::null());
    let child = redis.spawn().context("cannot start redis-server: install it, or add it to the path")?;
    let listening = async {
        while TcpStream::connect(address).await.is_err() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(START_TIMEOUT, listening).await.context("redis-server does not listen")?;
    Ok((child, address))
}

/// Runs one pod that has both stores, and returns its address.
async fn deploy(connection: &mut Connection, redis: SocketAddr) -> anyhow::Result<SocketAddr> {
    namespace(connection).await?;
    let host = format!("host.isopod.internal:{}", redis.port());
    let secret =
        json!({ "metadata": { "name": "redis" }, "stringData": { "url": format!("redis://{host}") } });
    connection.expect(post(&format!("/api/v1/namespaces/{NAMESPACE}/secrets"), secret.to_string())).await?;
    let mut deployment: Value = serde_json::from_str(&APP.deployment(APP.name, 1))?;
    let annotations = &mut deployment["spec"]["template"]["metadata"]["annotations"];
    annotations["isopod.dev/key-value-stores"] = "redis=secret:redis".into();
    annotations["isopod.dev/egress"] = host.into();
    connection.expect(post(&deployments(), deployment.to_string())).await?;
    let ready = async {
        loop {
            let list: Value = serde_json::from_slice(&connection.expect(get(&pods())).await?)?;
            let status = &list["items"][0]["status"];
            if let (Some(address), Some(true)) =
                (status["podIP"].as_str(), status["containerStatuses"][0]["ready"].as_bool())
            {
                return anyhow::Ok(SocketAddr::new(address.parse()?, PORT));
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(START_TIMEOUT, ready).await.context("the pod did not become ready")?
}

/// The latencies of one client that repeatedly updates an object for one round.
async fn api_writes(endpoint: &Endpoint) -> anyhow::Result<Latencies> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default");
    let mut connection = Connection::open(endpoint).await?;
    let (end, mut durations) = (Instant::now() + smoke::time(TURN), Vec::new());
    while Instant::now() < end {
        let patch = json!({ "metadata": { "annotations": { "n": durations.len().to_string() } } });
        let sent = Instant::now();
        connection.expect(merge(&path, patch.to_string())).await?;
        durations.push(sent.elapsed());
    }
    Ok(Latencies::new(durations))
}
