//! Scale to zero: the time from a request to its response, and the cost of 1,000 and 10,000 applications at zero.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::bench::Bench;
use crate::connection::{Connection, delete, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median, number};
use crate::http_load::{self, Target};
use crate::latency::Latencies;
use crate::pods::{self, ReadyEvents};
use crate::process::{Server, free_ports, run_time};
use crate::smoke;
use crate::workload::{
    HELLO, deploy, deployments, ingress, ingresses, namespace, pod, push, service, services,
};

const SIZES: [usize; 2] = [1_000, 10_000];
const OPEN_FILES: u32 = 4_096;
/// Connections that create the applications.
const CREATORS: usize = 16;
/// Pods that are started, applications that are woken, and routes that are changed at each size.
const SAMPLES: usize = 100;
/// Pause between samples, so that one does not overlap the previous one's clean-up.
const PAUSE: Duration = Duration::from_millis(10);

struct Cluster {
    server: Server,
    endpoint: Endpoint,
    api: Connection,
    listener: SocketAddr,
}

/// The results for one size.
struct Costs {
    request_us: f64,
    route_change_ms: f64,
    wake_ms: f64,
}

pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let listener = free_ports(1)?[0];
    let server =
        Server::dev_limited_with(bench, OPEN_FILES, &["--http-listen", &listener.to_string()]).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    push(bench, &server.banner.kubeconfig).await?;
    let mut cluster = Cluster { api: Connection::open(&endpoint).await?, server, endpoint, listener };
    namespace(&mut cluster.api).await?;
    deploy(&mut cluster.api, &HELLO, 1).await?;
    cluster.api.expect(post(&ingresses(), ingress("hello.bench.test", HELLO.name).to_string())).await?;
    let ready_ms = cluster.create_to_ready().await?;
    cluster.request_cost().await?;

    let (empty, mut created) = (cluster.server.resident_mib()?, 0);
    let (mut figures, mut small) = (Vec::new(), None::<Costs>);
    for size in SIZES {
        cluster.create(created..smoke::count(size)).await?;
        created = smoke::count(size);
        cluster.settle().await?;
        let figure = |what: &str, value, unit| {
            Figure::new(format!("{} at zero: {what}", number(size as f64)), value, unit)
        };
        let each = (cluster.server.resident_mib()? - empty) * 1024.0 / created as f64;
        let memory = figure("resident memory per application", each, Unit::Kibibytes);
        figures.push(if small.is_some() { memory.aim(40.0) } else { memory });
        figures.push(figure("open files", cluster.server.descriptors()? as f64, Unit::Count));
        let costs = Costs {
            request_us: cluster.request_cost().await?,
            route_change_ms: cluster.route_change_cost().await?,
            wake_ms: cluster.wake(created - smoke::count(SAMPLES)..created).await?,
        };
        let request = figure("CPU time of a request", costs.request_us, Unit::Microseconds);
        let change = figure("CPU time of a route change", costs.route_change_ms, Unit::Milliseconds);
        let wake = figure("request to response from zero, p50", costs.wake_ms, Unit::Milliseconds);
        figures.extend([
            request.baseline("1,000", small.as_ref().map(|small| small.request_us)).aim_ratio(1.2),
            change.baseline("1,000", small.as_ref().map(|small| small.route_change_ms)).aim_ratio(1.2),
            wake.baseline("create to Ready", ready_ms).aim_ratio(2.0),
        ]);
        small = Some(costs);
    }
    cluster.server.stop().await?;
    Ok(figures)
}

impl Cluster {
    fn target(&self, name: &str) -> Target {
        Target { address: self.listener, host: format!("{name}.bench.test"), tls: None }
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        run_time(self.server.id()?)
    }

    async fn create_to_ready(&mut self) -> anyhow::Result<f64> {
        let (mut events, mut times) = (ReadyEvents::watch(&self.endpoint, &mut self.api).await?, Vec::new());
        for index in 0..smoke::count(SAMPLES) {
            let name = format!("single-{index}");
            times.push(pods::start(&mut self.api, &mut events, &name, pod(&name)).await?);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Latencies::new(times).p50_ms())
    }

    /// Creates applications at zero: a Deployment, a Service and an Ingress each.
    async fn create(&self, numbers: Range<usize>) -> anyhow::Result<()> {
        let creator = async |first| {
            let mut api = Connection::open(&self.endpoint).await?;
            for number in numbers.clone().skip(first).step_by(CREATORS) {
                let name = format!("app-{number}");
                let mut deployment: Value = serde_json::from_str(&HELLO.deployment(&name, 0))?;
                deployment["metadata"]["annotations"] = json!({"isopod.dev/scale-to-zero-after": "1s"});
                api.expect(post(&deployments(), deployment.to_string())).await?;
                api.expect(post(&services(), service(&name))).await?;
                api.expect(post(&ingresses(), ingress(&self.target(&name).host, &name).to_string())).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..CREATORS).map(creator)).await.map(drop)
    }

    /// Waits up to a minute until the cluster uses less than a tenth of a core.
    async fn settle(&self) -> anyhow::Result<()> {
        const WINDOW: Duration = Duration::from_millis(500);
        for _ in 0..120 {
            let before = self.cpu()?;
            tokio::time::sleep(WINDOW).await;
            if self.cpu()?.saturating_sub(before) < WINDOW / 10 {
                break;
            }
        }
        Ok(())
    }

    /// The cost of a request to the one application that is always running, in microseconds.
    async fn request_cost(&self) -> anyhow::Result<f64> {
        let (target, mut costs) = (self.target(HELLO.name), Vec::new());
        http_load::await_success(&target).await?;
        for _ in 0..smoke::count(7) {
            let time = smoke::time(Duration::from_millis(200));
            let (requests, used) = http_load::metered(&target, smoke::count(32), time, || self.cpu())?;
            costs.push(used.as_secs_f64() * 1e6 / requests as f64);
        }
        Ok(median(costs))
    }

    /// The cost of creating a Service and an Ingress, serving their first request, and deleting them, in milliseconds.
    async fn route_change_cost(&mut self) -> anyhow::Result<f64> {
        let before = self.cpu()?;
        for index in 0..smoke::count(SAMPLES) {
            let name = format!("route-{index}");
            let (target, mut object) =
                (self.target(&name), serde_json::from_str::<Value>(&service(HELLO.name))?);
            object["metadata"]["name"] = json!(name);
            self.api.expect(post(&services(), object.to_string())).await?;
            self.api.expect(post(&ingresses(), ingress(&target.host, &name).to_string())).await?;
            tokio::time::sleep(PAUSE).await;
            http_load::await_success(&target).await?;
            for collection in [ingresses(), services()] {
                self.api.expect(delete(&format!("{collection}/{name}"))).await?;
            }
        }
        Ok(self.cpu()?.saturating_sub(before).as_secs_f64() * 1000.0 / smoke::count(SAMPLES) as f64)
    }

    /// Sends one request to each of these applications, and waits until they are at zero again. Returns the median.
    async fn wake(&self, numbers: Range<usize>) -> anyhow::Result<f64> {
        let mut times = Vec::new();
        for number in numbers {
            let (target, sent) = (self.target(&format!("app-{number}")), Instant::now());
            http_load::request(&target).await?;
            times.push(sent.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        tokio::time::sleep(Duration::from_millis(1500)).await;
        Ok(Latencies::new(times).p50_ms())
    }
}
