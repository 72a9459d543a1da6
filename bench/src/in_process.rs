//! The cost of a request without sockets, and of a call between components: the node's runtime and plain wasmtime in
//! alternating rounds.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt as _};
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use isopod_node::local::{HttpHandler, Outbound};
use isopod_node::runtime::{Config, Container, Instances, Reuse, Runtime};

use crate::baseline_host::BaselineHost;
use crate::bench::Bench;
use crate::container::{Neighbour, handler, request, start};
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::{process, smoke, workload};

/// Many short rounds, so that drift in the machine's speed affects all contenders equally.
const ROUNDS: usize = 21;
const REQUESTS: usize = 500;
/// Number of environment variables, typical of a pod.
const ENV: usize = 20;
/// Equivalent to the annotation `isopod.dev/instance-requests: "1000"`.
const REUSE: Reuse = Reuse { requests: 1000, at_a_time: 1, idle: Duration::from_secs(60) };
const BASELINE: &str = "wasmtime";

/// Measures all on one thread.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let directory = process::directory(&bench.dir)?;
    let path = directory.path().to_owned();
    let measured = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(measure(&path))
    });
    measured.await?
}

/// A request handler under test.
enum Contender {
    Plain(Arc<BaselineHost>),
    Node(Pod),
}

/// A container that runs until this is dropped.
struct Pod {
    handler: Arc<dyn HttpHandler>,
    _container: Container,
}

impl Contender {
    fn request(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        match self {
            Contender::Plain(host) => async {
                let request = Request::get("/bench").header("host", "bench").body(Empty::new())?;
                host.handle(request).await?.into_body().collect().await?;
                Ok(())
            }
            .boxed(),
            Contender::Node(pod) => request(&*pod.handler, "/bench").boxed(),
        }
    }
}

/// Starts containers of the node.
struct Node<'a> {
    runtime: Runtime,
    directory: &'a Path,
}

impl Node<'_> {
    async fn start(
        &self,
        name: &str,
        wasm: &'static [u8],
        env: &[(String, String)],
        instances: Instances,
        outbound: Arc<dyn Outbound>,
    ) -> anyhow::Result<Pod> {
        let (logs, env) = (self.directory.join(name), env.to_vec());
        let container = start(&self.runtime, wasm, &logs, outbound, |spec| {
            (spec.env, spec.instances) = (env, instances);
        });
        let container = container.await?;
        Ok(Pod { handler: handler(&container)?, _container: container })
    }

    /// Starts a backend component, and a frontend that calls it.
    async fn pair(&self, env: &[(String, String)], instances: Instances) -> anyhow::Result<[Contender; 2]> {
        let back = self.start("back", workload::GREETER, env, instances, Neighbour::none()).await?;
        let neighbour = Arc::new(Neighbour(back.handler.clone()));
        let front = self.start("front", workload::GREETER, &with_backend(env), instances, neighbour).await?;
        Ok([back, front].map(Contender::Node))
    }
}

fn with_backend(env: &[(String, String)]) -> Vec<(String, String)> {
    env.iter().cloned().chain([("BACKEND".to_owned(), "back".to_owned())]).collect()
}

async fn measure(directory: &Path) -> anyhow::Result<Vec<Figure>> {
    let env: Vec<_> = (0..ENV).map(|i| (format!("VARIABLE_{i}"), format!("value {i}"))).collect();
    let node = Node { runtime: Runtime::new(Config::new(directory.join("code")))?, directory };
    let hello = async |name, instances| {
        let pod = node.start(name, workload::COMPONENT, &env, instances, Neighbour::none()).await?;
        anyhow::Ok(Contender::Node(pod))
    };
    let [plain, fresh, reused] = medians([
        Contender::Plain(BaselineHost::new(workload::COMPONENT, env.clone(), None)?),
        hello("fresh", Instances::Fresh).await?,
        hello("reused", Instances::Reused(REUSE)).await?,
    ])
    .await?;
    let mut figures = vec![
        Figure::new("Request, fresh instance", fresh, Unit::Microseconds).baseline(BASELINE, plain),
        Figure::new("Request, reused instance", reused, Unit::Microseconds),
    ];
    figures.extend(call(&node, &env).await?);
    Ok(figures)
}

/// The extra latency of a component that calls another. This includes all the callee's work: a fresh instance reads its
/// whole environment, for which the host calls its allocator twice per variable.
async fn call(node: &Node<'_>, env: &[(String, String)]) -> anyhow::Result<[Figure; 2]> {
    let plain_back = BaselineHost::new(workload::GREETER, env.to_vec(), None)?;
    let plain_front = BaselineHost::new(workload::GREETER, with_backend(env), Some(plain_back.clone()))?;
    let [plain_back, plain_front] = [plain_back, plain_front].map(Contender::Plain);
    let [back, front] = node.pair(env, Instances::Fresh).await?;
    let [reused_back, reused_front] = node.pair(env, Instances::Reused(REUSE)).await?;
    let [plain_back, plain_front, back, front, reused_back, reused_front] =
        medians([plain_back, plain_front, back, front, reused_back, reused_front]).await?;
    let (call, plain_call) = (front - back, plain_front - plain_back);
    Ok([
        Figure::new("Call between components, fresh instances", call, Unit::Microseconds)
            .baseline(BASELINE, plain_call),
        Figure::new(
            "Call between components, reused instances",
            reused_front - reused_back,
            Unit::Microseconds,
        ),
    ])
}

/// The median request latency of each contender, in microseconds.
async fn medians<const N: usize>(contenders: [Contender; N]) -> anyhow::Result<[f64; N]> {
    let mut times = [const { Vec::new() }; N];
    for _ in 0..smoke::count(ROUNDS) {
        for (contender, times) in contenders.iter().zip(&mut times) {
            let start = Instant::now();
            for _ in 0..smoke::count(REQUESTS) {
                contender.request().await?;
            }
            times.push(start.elapsed().div_f64(smoke::count(REQUESTS) as f64));
        }
    }
    Ok(times.map(|times| Latencies::new(times).p50_ms() * 1000.0))
}
