//! The baseline for the node: the same component in plain `wasmtime-wasi-http`, with the settings that measured best
//! (pooling that keeps memory resident, epochs) and either fresh or reused instances.

mod preview3;
mod reuse;
mod stubs;

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response};
use http_body::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Child;
use wasmtime::component::{Component, Linker, ResourceTable};
use wasmtime::{Config, Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, Store};
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::handler::ProxyPre;
use wasmtime_wasi_http::p2::bindings::http::types::Scheme;
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;
use wasmtime_wasi_http::{
    Error, RequestOptions, WasiBody, WasiHttpCtx, WasiHttpCtxView, WasiHttpHooks, WasiHttpView, p2, p3,
};

use crate::process::{Cores, command, first_line};
use crate::workload;

/// How often running guests are interrupted.
const TICK: Duration = Duration::from_millis(10);

/// Arguments of `baseline-host`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Address to listen on; port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Reuse instances across requests
    #[arg(long)]
    reuse: bool,
    /// The component [default: the hello sample]
    file: Option<PathBuf>,
}

/// Starts this program as the baseline host, and waits until it has compiled its component. It exits when its standard
/// input closes, so also when this process is killed.
pub(crate) async fn start(
    args: impl IntoIterator<Item = impl AsRef<OsStr>>,
    cores: Cores,
) -> anyhow::Result<(Child, SocketAddr)> {
    let own = std::env::current_exe().context("cannot find this program")?;
    let mut command = command(&own, cores);
    command.arg("baseline-host").args(args).stdin(Stdio::piped());
    let mut child = command.spawn().context("cannot start the baseline host")?;
    let line = first_line(&mut child).await.context("the baseline host did not start")?;
    Ok((child, line.trim().parse()?))
}

/// Prints its address, then serves until standard input closes, so that it does not outlive its parent.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let component = match args.file {
        Some(file) => std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?,
        None => workload::COMPONENT.to_vec(),
    };
    let host = BaselineHost::new(&component, vec![("POD_NAME".into(), "plain".into())])?;
    let listener = TcpListener::bind(args.listen).await?;
    crate::print(&listener.local_addr()?.to_string())?;
    // Spawned, so that it runs on the same threads as the connections.
    let serving = if args.reuse {
        let handler = reuse::handler(host);
        let handle = move |request: Request<Incoming>| {
            let handler = handler.clone();
            let request = request.map(|body| body.map_err(Error::from).boxed_unsync());
            async move { handler.handle((), request).await }
        };
        serve(listener, handle).boxed()
    } else {
        let handle = move |request| {
            let host = host.clone();
            async move { host.handle(request).await }
        };
        serve(listener, handle).boxed()
    };
    let serving = tokio::spawn(serving);
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    serving.abort();
    Ok(())
}

/// A compiled and linked component.
pub(crate) struct BaselineHost {
    engine: Engine,
    component: ProxyPre<State>,
    env: Vec<(String, String)>,
}

pub(crate) struct State {
    wasi: WasiCtx,
    http: WasiHttpCtx,
    table: ResourceTable,
    hooks: Outgoing,
}

/// Denies a component's outbound requests.
struct Outgoing;

type Exchange = Box<dyn Future<Output = Result<(), Error>> + Send>;

impl WasiHttpHooks for Outgoing {
    fn send_request(
        &mut self,
        _: Request<WasiBody>,
        _: Option<RequestOptions>,
        _: Exchange,
    ) -> Box<dyn Future<Output = Result<(Response<WasiBody>, Exchange), Error>> + Send> {
        Box::new(std::future::ready(Err(Error::HttpRequestDenied)))
    }
}

impl WasiView for State {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl WasiHttpView for State {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView { ctx: &mut self.http, table: &mut self.table, hooks: &mut self.hooks }
    }
}

impl BaselineHost {
    /// Compiles and links the component.
    pub(crate) fn new(wasm: &[u8], env: Vec<(String, String)>) -> anyhow::Result<Arc<Self>> {
        let mut pool = PoolingAllocationConfig::new();
        // The same amount as a node keeps resident.
        let kept_kib = if PoolingAllocationConfig::is_pagemap_scan_available() { 256 } else { 64 };
        pool.linear_memory_keep_resident(kept_kib * 1024)
            .table_keep_resident(4096)
            .pagemap_scan(Enabled::Auto);
        // Room for interpreters, which have dozens of modules and large tables.
        pool.total_core_instances(100_000).table_elements(1 << 18).max_tables_per_module(32);
        pool.max_core_instance_size(16 << 20).max_component_instance_size(16 << 20);
        let mut config = Config::new();
        config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool)).epoch_interruption(true);
        let engine = Engine::new(&config)?;
        let ticking = engine.weak();
        std::thread::spawn(move || {
            while let Some(engine) = ticking.upgrade() {
                engine.increment_epoch();
                drop(engine);
                std::thread::park_timeout(TICK);
            }
        });
        let component = Component::new(&engine, wasm)?;
        let mut linker = Linker::new(&engine);
        wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;
        p2::add_only_http_to_linker_async(&mut linker)?;
        wasmtime_wasi::p3::add_to_linker(&mut linker)?;
        p3::add_to_linker(&mut linker)?;
        stubs::define(&mut linker, &component)?;
        let linked = linker.instantiate_pre(&component)?;
        let component = match p3::bindings::ServicePre::new(linked.clone()) {
            Ok(service) => ProxyPre::P3(service),
            Err(_) => ProxyPre::P2(p2::bindings::ProxyPre::new(linked)?),
        };
        Ok(Arc::new(Self { engine, component, env }))
    }

    fn store(&self) -> Store<State> {
        let state = State {
            wasi: WasiCtx::builder().envs(&self.env).build(),
            http: WasiHttpCtx::new(),
            table: ResourceTable::new(),
            hooks: Outgoing,
        };
        let mut store = Store::new(&self.engine, state);
        store.set_epoch_deadline(1);
        store.epoch_deadline_async_yield_and_update(1);
        store
    }

    /// Handles one request with a fresh instance.
    pub(crate) async fn handle<B>(&self, request: Request<B>) -> anyhow::Result<Response<HyperOutgoingBody>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Error>,
    {
        let mut store = self.store();
        let component = match &self.component {
            ProxyPre::P2(component) => component.clone(),
            ProxyPre::P3(component) => {
                let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
                // Boxed, so that it does not enlarge the future of a WASI 0.2 request.
                return Box::pin(preview3::handle(component.clone(), store, request)).await;
            }
        };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let request = store.data_mut().http().new_incoming_request(Scheme::Http, request)?;
        let out = store.data_mut().http().new_response_outparam(sender)?;
        let task = tokio::spawn(async move {
            let proxy = component.instantiate_async(&mut store).await?;
            proxy.wasi_http_incoming_handler().call_handle(store, request, out).await
        });
        match receiver.await {
            Ok(response) => Ok(response?),
            Err(_) => {
                task.await??;
                None.context("the guest sent no response")
            }
        }
    }
}

/// Serves HTTP/1.1 until dropped.
async fn serve<F, B, E>(
    listener: TcpListener,
    handle: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> std::io::Result<()>
where
    F: Future<Output = Result<Response<B>, E>> + Send,
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let handle = handle.clone();
        connections.spawn(async move {
            // Client disconnects are expected in a benchmark.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(handle)).await;
        });
    }
}
