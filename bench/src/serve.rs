//! HTTP throughput of Wasm pods compared with plain wasmtime, and the cost of a call through a Service.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;

use crate::baseline_host;
use crate::bench::Bench;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::http_load;
use crate::load::Outcome;
use crate::process::{Cores, Server, can_pin};
use crate::smoke;
use crate::workload::{App, GREETER, HELLO, NAMESPACE, PORT, deploy, namespace, pod_address, push, push_as};

/// Pods behind the Service.
const REPLICAS: usize = 3;
/// Connections of the load.
const CONNECTIONS: usize = 32;
/// Rounds of each server; the median is taken.
const ROUNDS: usize = 11;
/// Duration of a round. Short, so that a shared machine's changing speed affects all servers equally.
const ROUND: Duration = Duration::from_millis(200);
/// Duration of the load before the first round.
const WARM_UP: Duration = Duration::from_millis(200);
const BASELINE: &str = "wasmtime";

/// The hello sample with reused instances.
const REUSED: App = App { name: "kept", reused: true, ..HELLO };
/// Responds without calling a backend.
const BACK: App = App { name: "back", image: "registry.local/greeter:bench", ..HELLO };
/// The same component, configured to call `BACK` first.
const FRONT: App = App { name: "front", env: &[("BACKEND", "back:8080")], ..BACK };
/// The same pair with reused instances.
const REUSED_BACK: App = App { name: "kept-back", reused: true, ..BACK };
const REUSED_FRONT: App = App { name: "kept-front", env: &[("BACKEND", "kept-back:8080")], ..REUSED_BACK };

/// A server under test, with the host name to send.
struct Contender {
    address: SocketAddr,
    host: String,
    rounds: Vec<Outcome>,
}

/// Measures the baseline host, a Service and a pod; then components that call each other.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    if !can_pin() {
        eprintln!("warning: servers and clients share all cores; pinning needs two cores and taskset");
    }
    let server = Server::dev(bench, Cores::First).await?;
    let kubeconfig = &server.banner.kubeconfig;
    push(bench, kubeconfig).await?;
    push_as(bench, kubeconfig, GREETER, BACK.image).await?;
    let mut connection = Connection::open(&Endpoint::read(kubeconfig)?).await?;
    namespace(&mut connection).await?;
    let service = Contender::service(&mut connection, &HELLO).await?;
    let pod = Contender::pod(&mut connection, &HELLO).await?;
    deploy(&mut connection, &REUSED, 1).await?;
    let kept = Contender::pod(&mut connection, &REUSED).await?;
    let mut callers = Vec::new();
    for (what, back, front) in [("fresh", BACK, FRONT), ("reused", REUSED_BACK, REUSED_FRONT)] {
        let back = Contender::service(&mut connection, &back).await?;
        callers.push((what, back, Contender::service(&mut connection, &front).await?));
    }
    let (mut fresh_host, fresh) = baseline_host::start(None::<&str>, Cores::First).await?;
    let (mut reused_host, reused_plain) = baseline_host::start(["--reuse"], Cores::First).await?;

    let mut figures = Vec::new();
    let rounds = alternate([Contender::plain(fresh), service, pod], CONNECTIONS);
    let [plain, service, pod] = rounds.await?;
    figures.push(throughput("Requests through a Service", &service, &plain));
    figures.push(throughput("Requests to a pod", &pod, &plain));
    let [plain, kept] = alternate([Contender::plain(reused_plain), kept], CONNECTIONS).await?;
    figures.push(throughput("Requests to a pod, reused instances", &kept, &plain));
    for host in [&mut fresh_host, &mut reused_host] {
        host.kill().await.context("cannot kill the baseline host")?;
    }
    for (how, back, front) in callers {
        let [back, front] = alternate([back, front], 1).await?;
        let call = (front.p50_ms() - back.p50_ms()) * 1000.0;
        let what = format!("Call between components through a Service, {how} instances");
        figures.push(Figure::new(what, call, Unit::Microseconds));
    }
    server.stop().await?;
    Ok(figures)
}

/// Loads the contenders alternately, for several rounds.
async fn alternate<const N: usize>(
    mut contenders: [Contender; N],
    connections: usize,
) -> anyhow::Result<[Contender; N]> {
    for contender in &contenders {
        contender.load(connections, smoke::time(WARM_UP)).await?;
    }
    for _ in 0..smoke::count(ROUNDS) {
        for contender in &mut contenders {
            let round = contender.load(connections, smoke::time(ROUND)).await?;
            contender.rounds.push(round);
        }
    }
    Ok(contenders)
}

fn throughput(name: &str, ours: &Contender, baseline: &Contender) -> Figure {
    Figure::new(name, ours.per_second(), Unit::PerSecond).baseline(BASELINE, baseline.per_second())
}

impl Contender {
    fn new(address: SocketAddr, host: String) -> Contender {
        Contender { address, host, rounds: Vec::new() }
    }

    fn plain(address: SocketAddr) -> Contender {
        Contender::new(address, address.to_string())
    }

    /// Deploys pods behind a Service, and targets the Service's address.
    async fn service(connection: &mut Connection, app: &App) -> anyhow::Result<Contender> {
        let address = deploy(connection, app, REPLICAS).await?;
        Ok(Contender::new(format!("{address}:{PORT}").parse()?, format!("{}.{NAMESPACE}", app.name)))
    }

    /// Targets one pod of `app` directly.
    async fn pod(connection: &mut Connection, app: &App) -> anyhow::Result<Contender> {
        let address = pod_address(connection, app).await?;
        Ok(Contender::new(SocketAddr::new(address, PORT), address.to_string()))
    }

    async fn load(&self, connections: usize, time: Duration) -> anyhow::Result<Outcome> {
        let outcome = http_load::run(self.address, &self.host, smoke::count(connections), time).await;
        outcome.with_context(|| format!("load on {} ({})", self.host, self.address))
    }

    fn per_second(&self) -> f64 {
        median(self.rounds.iter().map(|round| round.per_second).collect())
    }

    fn p50_ms(&self) -> f64 {
        median(self.rounds.iter().map(|round| round.latencies.p50_ms()).collect())
    }
}
