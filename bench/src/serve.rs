//! Requests through a Service, beside the same component in a host that does nothing else, in turns of one run; what
//! a call from one component to another adds to a request; and what a pod under full load and a quiet one cost each other.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::Value;
use tokio::process::Child;

use crate::bench::Bench;
use crate::connection::{Connection, get};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::http_load;
use crate::latency::Latencies;
use crate::load::Outcome;
use crate::process::{Cores, Server, can_pin, command, first_line};
use crate::workload::{App, GREETER, HELLO, NAMESPACE, PORT, deploy, namespace, pods, push, push_as};

/// Pods behind the Service.
const REPLICAS: u32 = 3;
/// Connections of the load.
const CONNECTIONS: usize = 32;
/// Turns of each server; the median is taken.
const TURNS: usize = 45;
/// One turn: short, as a shared machine changes its speed from second to second, and all are to meet the same.
const TURN: Duration = Duration::from_millis(200);
/// What comes before the first.
const WARM_UP: Duration = Duration::from_millis(500);
/// What must be reached of the plain host: through a Service, by a pod itself, and by one with reused instances.
const GOALS: [f64; 3] = [0.8, 0.95, 0.9];
/// What a call from component to component may add to a request, in microseconds.
const CALL_GOAL: f64 = 40.0;
/// Connections of a load that fills the node, and how often and for how long it comes.
const FLOOD: (usize, usize, Duration) = (256, 5, Duration::from_secs(1));
/// Between two requests to a quiet pod.
const PAUSE: Duration = Duration::from_millis(2);
const PLAIN: &str = "plain wasmtime host";

/// The hello sample with instances that are kept.
const KEPT: App = App { name: "kept", reused: true, ..HELLO };
/// Answers by itself.
const BACK: App = App { name: "back", image: "registry.local/greeter:bench", ..HELLO };
/// The same component: it asks the other one first.
const FRONT: App = App { name: "front", env: &[("BACKEND", "back:8080")], ..BACK };
/// Both with instances that are kept.
const KEPT_BACK: App = App { name: "kept-back", reused: true, ..BACK };
const KEPT_FRONT: App = App { name: "kept-front", env: &[("BACKEND", "kept-back:8080")], ..KEPT_BACK };

/// One server, under the name that it is asked by.
struct Contender {
    address: SocketAddr,
    host: String,
    turns: Vec<Outcome>,
}

/// Measures the plain host, the ingress address, the Service's own address and that of a pod; then components that call each
/// other.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    if !can_pin() {
        eprintln!("servers and load share all cores: pinning needs two cores and util-linux");
    }
    let server = Server::dev(bench, Cores::First).await?;
    let kubeconfig = &server.banner.kubeconfig;
    push(bench, kubeconfig).await?;
    push_as(bench, kubeconfig, GREETER, BACK.image).await?;
    let mut connection = Connection::open(&Endpoint::read(kubeconfig)?).await?;
    namespace(&mut connection).await?;
    let ingress = server.banner.ingress.as_deref().and_then(|url| url.strip_prefix("http://"));
    let ingress: SocketAddr = ingress.context("dev has no ingress address")?.parse()?;
    let service = Contender::service(&mut connection, &HELLO).await?;
    let by_name = Contender::new(ingress, format!("hello.{NAMESPACE}.localhost:{}", ingress.port()));
    let pod = Contender::pod(&mut connection, &HELLO).await?;
    deploy(&mut connection, &KEPT, 1).await?;
    let kept = Contender::pod(&mut connection, &KEPT).await?;
    let mut callers = Vec::new();
    for (what, back, front) in [("", BACK, FRONT), (", instances reused", KEPT_BACK, KEPT_FRONT)] {
        let back = Contender::service(&mut connection, &back).await?;
        callers.push((what, back, Contender::service(&mut connection, &front).await?));
    }
    let [(mut fresh_host, fresh), (mut kept_host, kept_plain)] =
        [plain_host(&[]).await?, plain_host(&["--reuse"]).await?];

    let mut figures = Vec::new();
    let turns = take_turns([Contender::plain(fresh), by_name, service, pod], CONNECTIONS);
    let [plain, by_name, service, pod] = turns.await?;
    figures.extend(beside("hello, requests through the ingress address", &by_name, &plain, GOALS[0]));
    figures.extend(beside("hello, requests through the Service's address", &service, &plain, GOALS[0]));
    figures.extend(beside("hello, requests to a pod's address", &pod, &plain, GOALS[1]));
    let [plain, kept] = take_turns([Contender::plain(kept_plain), kept], CONNECTIONS).await?;
    figures.extend(beside("the same, instances reused by both", &kept, &plain, GOALS[2]));
    for host in [&mut fresh_host, &mut kept_host] {
        host.kill().await.context("cannot end the plain host")?;
    }
    for (how, busy) in [("", &pod), (", instances reused", &kept)] {
        figures.extend(flood(how, busy, &callers[0].1).await?);
    }
    for (how, back, front) in callers {
        let [back, front] = take_turns([back, front], 1).await?;
        let call = (front.p50_ms() - back.p50_ms()) * 1000.0;
        let what = format!("a component that asks another one first, more than that one{how}");
        figures.push(Figure::new(what, call, Unit::Microseconds).goal(CALL_GOAL));
    }
    server.stop().await?;
    Ok(figures)
}

/// Loads `busy` fully, in turns with and without a few requests to `quiet`.
async fn flood(how: &str, busy: &Contender, quiet: &Contender) -> anyhow::Result<[Figure; 2]> {
    let (connections, turns, time) = FLOOD;
    let [mut alone, mut together, mut calm, mut flooded] = [const { Vec::new() }; 4];
    for _ in 0..turns {
        calm.push(quiet.now_and_then(time).await?.p99_ms());
        // Until the node no longer expects the quiet one.
        busy.load(connections, time).await?;
        alone.push(busy.load(connections, time).await?.per_second);
        let (load, waits) = tokio::try_join!(busy.load(connections, time), quiet.now_and_then(time))?;
        together.push(load.per_second);
        flooded.push(waits.p99_ms());
    }
    let what = format!("a quiet pod beside one with {connections} connections{how}, p99");
    Ok([
        Figure::new(what, median(flooded), Unit::Milliseconds).beside("calm", median(calm)),
        Figure::new("  requests to that one", median(together), Unit::PerSecond)
            .beside("alone", median(alone)),
    ])
}

/// Loads them one after the other, again and again.
async fn take_turns<const N: usize>(
    mut contenders: [Contender; N],
    connections: usize,
) -> anyhow::Result<[Contender; N]> {
    for contender in &contenders {
        contender.load(connections, WARM_UP).await?;
    }
    for _ in 0..TURNS {
        for contender in &mut contenders {
            let turn = contender.load(connections, TURN).await?;
            contender.turns.push(turn);
        }
    }
    Ok(contenders)
}

fn beside(what: &str, ours: &Contender, plain: &Contender, goal: f64) -> [Figure; 2] {
    let rate = Figure::new(what, ours.per_second(), Unit::PerSecond);
    let p99 = Figure::new(format!("{what}, p99"), ours.p99_ms(), Unit::Milliseconds);
    [
        rate.beside(PLAIN, plain.per_second()).goal(goal * plain.per_second()),
        p99.beside(PLAIN, plain.p99_ms()),
    ]
}

impl Contender {
    fn new(address: SocketAddr, host: String) -> Contender {
        Contender { address, host, turns: Vec::new() }
    }

    fn plain(address: SocketAddr) -> Contender {
        Contender::new(address, address.to_string())
    }

    /// Pods behind a Service, at its address.
    async fn service(connection: &mut Connection, app: &App) -> anyhow::Result<Contender> {
        let address = deploy(connection, app, REPLICAS).await?;
        Ok(Contender::new(format!("{address}:{PORT}").parse()?, format!("{}.{NAMESPACE}", app.name)))
    }

    /// One of these pods, at its own address.
    async fn pod(connection: &mut Connection, app: &App) -> anyhow::Result<Contender> {
        let found = get(&format!("{}?labelSelector=app%3D{}&limit=1", pods(), app.name));
        let found: Value = serde_json::from_slice(&connection.expect(found).await?)?;
        let address = found["items"][0]["status"]["podIP"].as_str().context("the pod has no address")?;
        Ok(Contender::new(format!("{address}:{PORT}").parse()?, address.to_owned()))
    }

    async fn load(&self, connections: usize, time: Duration) -> anyhow::Result<Outcome> {
        let outcome = http_load::run(self.address, &self.host, connections, time).await;
        outcome.with_context(|| format!("load on {} ({})", self.host, self.address))
    }

    /// Asks it over one new connection after the other, for so long.
    async fn now_and_then(&self, time: Duration) -> anyhow::Result<Latencies> {
        let (begin, mut waits) = (Instant::now(), Vec::new());
        while begin.elapsed() < time {
            waits.push(http_load::once(self.address).await?);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Latencies::new(waits))
    }

    fn per_second(&self) -> f64 {
        median(self.turns.iter().map(|turn| turn.per_second).collect())
    }

    fn p50_ms(&self) -> f64 {
        median(self.turns.iter().map(|turn| turn.latencies.p50_ms()).collect())
    }

    fn p99_ms(&self) -> f64 {
        median(self.turns.iter().map(|turn| turn.latencies.p99_ms()).collect())
    }
}

/// This program as the plain host. It ends with its standard input, so also when this process is killed.
async fn plain_host(args: &[&str]) -> anyhow::Result<(Child, SocketAddr)> {
    let own = std::env::current_exe().context("cannot find this program")?;
    let mut command = command(&own, Cores::First);
    let mut child = command
        .arg("plain-host")
        .args(args)
        .stdin(Stdio::piped())
        .spawn()
        .context("cannot start the plain host")?;
    let line = first_line(&mut child).await.context("the plain host did not start")?;
    Ok((child, line.trim().parse()?))
}
