//! What a request costs in this process, without sockets, and what a call from one component to another adds to it: the node's
//! containers beside a plain wasmtime host, in turns.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt as _};
use http::Request;
use http_body_util::{BodyExt as _, Empty};
use isopod_node::local::{HttpHandler, Outbound};
use isopod_node::runtime::{Config, Container, Instances, Reuse, Runtime};

use crate::bench::Bench;
use crate::container::{Neighbour, ask, handler, start};
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::plain_host::PlainHost;
use crate::process;
use crate::workload;

/// Many and short, so that all meet the machine at the same speeds.
const ROUNDS: usize = 45;
const REQUESTS: u32 = 1_000;
/// As many as an ordinary pod has.
const ENV: usize = 20;
/// As the annotation `isopod.dev/instance-requests: "1000"` has it.
const REUSE: Reuse = Reuse { requests: 1000, at_a_time: 1, idle: Duration::from_secs(60) };
/// What a call may cost of what it does in a plain host.
const CALL: f64 = 1.5;
const PLAIN: &str = "plain wasmtime host";
const FRESH: &str = "fresh for each request";
const REUSED: &str = "the same, instances reused";

/// Measures all on one thread.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let folder = process::folder(&bench.dir)?;
    let path = folder.path().to_owned();
    let measured = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(measure(&path))
    });
    measured.await?
}

/// Answers one request.
enum Contender {
    Plain(Arc<PlainHost>),
    Node(Pod),
}

/// A container that runs while this is there.
struct Pod {
    handler: Arc<dyn HttpHandler>,
    _container: Container,
}

impl Contender {
    fn ask(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        match self {
            Contender::Plain(host) => async {
                let request = Request::get("/bench").header("host", "bench").body(Empty::new())?;
                host.handle(request).await?.into_body().collect().await?;
                Ok(())
            }
            .boxed(),
            Contender::Node(pod) => ask(&*pod.handler, "/bench").boxed(),
        }
    }
}

/// Starts containers of the node.
struct Node<'a> {
    runtime: Runtime,
    folder: &'a Path,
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
        let (logs, env) = (self.folder.join(name), env.to_vec());
        let container = start(&self.runtime, wasm, &logs, outbound, |spec| {
            (spec.env, spec.instances) = (env, instances);
        });
        let container = container.await?;
        Ok(Pod { handler: handler(&container)?, _container: container })
    }

    /// A component by itself, and one that asks it first.
    async fn pair(&self, env: &[(String, String)], instances: Instances) -> anyhow::Result<[Contender; 2]> {
        let back = self.start("back", workload::GREETER, env, instances, Neighbour::nobody()).await?;
        let neighbour = Arc::new(Neighbour(back.handler.clone()));
        let front = self.start("front", workload::GREETER, &with_backend(env), instances, neighbour).await?;
        Ok([back, front].map(Contender::Node))
    }
}

fn with_backend(env: &[(String, String)]) -> Vec<(String, String)> {
    env.iter().cloned().chain([("BACKEND".to_owned(), "back".to_owned())]).collect()
}

async fn measure(folder: &Path) -> anyhow::Result<Vec<Figure>> {
    let env: Vec<_> = (0..ENV).map(|i| (format!("VARIABLE_{i}"), format!("value {i}"))).collect();
    let node = Node { runtime: Runtime::new(Config::new(folder.join("code")))?, folder };
    let hello = async |name, instances| {
        let pod = node.start(name, workload::COMPONENT, &env, instances, Neighbour::nobody()).await?;
        anyhow::Ok(Contender::Node(pod))
    };
    let [plain, fresh, reused] = medians([
        Contender::Plain(PlainHost::new(workload::COMPONENT, env.clone(), None)?),
        hello("fresh", Instances::Fresh).await?,
        hello("reused", Instances::Reused(REUSE)).await?,
    ])
    .await?;
    let mut figures = vec![
        Figure::new("hello, a request in process", fresh, Unit::Microseconds).beside(PLAIN, plain),
        Figure::new(REUSED, reused, Unit::Microseconds).beside(FRESH, fresh),
    ];
    figures.extend(call(&node, &[]).await?);
    figures.extend(call(&node, &env).await?);
    Ok(figures)
}

/// How much longer a component takes that asks another one first. That includes all that the other does: a fresh instance reads
/// its whole environment, for which the host calls its allocator twice for each variable.
async fn call(node: &Node<'_>, env: &[(String, String)]) -> anyhow::Result<[Figure; 2]> {
    let plain_back = PlainHost::new(workload::GREETER, env.to_vec(), None)?;
    let plain_front = PlainHost::new(workload::GREETER, with_backend(env), Some(plain_back.clone()))?;
    let [plain_back, plain_front] = [plain_back, plain_front].map(Contender::Plain);
    let [back, front] = node.pair(env, Instances::Fresh).await?;
    let [kept_back, kept_front] = node.pair(env, Instances::Reused(REUSE)).await?;
    let [plain_back, plain_front, back, front, kept_back, kept_front] =
        medians([plain_back, plain_front, back, front, kept_back, kept_front]).await?;
    let (call, plain_call) = (front - back, plain_front - plain_back);
    let what = format!("a call of a component that reads {} variables", env.len());
    Ok([
        Figure::new(what, call, Unit::Microseconds).beside(PLAIN, plain_call).goal(CALL * plain_call),
        Figure::new(REUSED, kept_front - kept_back, Unit::Microseconds).beside(FRESH, call),
    ])
}

/// What a request to each takes, in microseconds.
async fn medians<const N: usize>(contenders: [Contender; N]) -> anyhow::Result<[f64; N]> {
    let mut times = [const { Vec::new() }; N];
    for _ in 0..ROUNDS {
        for (contender, times) in contenders.iter().zip(&mut times) {
            let start = Instant::now();
            for _ in 0..REQUESTS {
                contender.ask().await?;
            }
            times.push(start.elapsed() / REQUESTS);
        }
    }
    Ok(times.map(|times| Latencies::new(times).p50_ms() * 1000.0))
}
