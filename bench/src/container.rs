//! Containers in this process: a node's runtime without its agent, proxy and network.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use isopod_node::local::{
    Body, CallError, Caller, HttpHandler, Outbound, OutboundError, PodIdentity, empty_body,
};
use isopod_node::logs::{Logs, PodRef};
use isopod_node::runtime::{Container, ContainerSpec, Instances, Runtime, Standard};
use isopod_spec::core::pod::egress::Egress;
use sha2::{Digest as _, Sha256};

/// Routes all outbound requests of a pod to another pod.
pub(crate) struct Neighbour(pub(crate) Arc<dyn HttpHandler>);

impl Neighbour {
    /// A neighbour that serves no requests.
    pub(crate) fn none() -> Arc<Neighbour> {
        Arc::new(Neighbour(Arc::new(Unavailable)))
    }
}

impl Outbound for Neighbour {
    fn send(
        &self,
        from: &PodIdentity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, OutboundError>> {
        let call = self.0.call(Caller { addr: from.addr }, request);
        Box::pin(async move {
            call.await.map_err(|error: CallError| OutboundError::Connect {
                host: "the neighbour".into(),
                source: error.to_string().into(),
            })
        })
    }

    fn resolve(&self, _: &PodIdentity, _: &str) -> BoxFuture<'static, Option<Vec<IpAddr>>> {
        Box::pin(std::future::ready(None))
    }
}

/// A handler that serves no requests.
struct Unavailable;

impl HttpHandler for Unavailable {
    fn call(&self, _: Caller, _: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, CallError>> {
        Box::pin(std::future::ready(Err(CallError::Unavailable)))
    }
}

/// Starts a component as a single-container pod that logs to `logs`.
pub(crate) async fn start(
    runtime: &Runtime,
    wasm: impl Into<Bytes>,
    logs: &Path,
    outbound: Arc<dyn Outbound>,
    change: impl FnOnce(&mut ContainerSpec),
) -> anyhow::Result<Container> {
    let wasm = wasm.into();
    let digest: String = Sha256::digest(&wasm).iter().map(|byte| format!("{byte:02x}")).collect();
    let artifact = runtime.prepare(&format!("sha256:{digest}"), wasm).await?;
    let addr = IpAddr::from([127, 42, 0, 1]);
    let pod_ref = PodRef { namespace: "bench".into(), name: "pod".into(), uid: "1".into() };
    let mut spec = ContainerSpec {
        pod: PodIdentity {
            namespace: "bench".into(),
            name: "pod".into(),
            uid: "1".into(),
            addr,
            egress: Egress::default(),
            traffic: Arc::default(),
        },
        name: "bench".into(),
        artifact,
        args: vec![],
        env: vec![],
        shared_env: vec![],
        mounts: vec![],
        memory_limit_bytes: Some(64 << 20),
        cpu_limit_millis: None,
        cpu_request_millis: None,
        config: vec![],
        ports: vec![],
        datagram_ports: vec![],
        instances: Instances::Fresh,
        logs: Logs::new(logs.to_owned()).open(&pod_ref, "bench", 0),
        standard: Standard::default(),
    };
    change(&mut spec);
    Ok(runtime.start(spec, outbound)?)
}

/// Requests a path and reads the whole response.
pub(crate) async fn request(handler: &dyn HttpHandler, path: &str) -> anyhow::Result<()> {
    let caller = Caller { addr: IpAddr::from([127, 0, 0, 1]) };
    let request = Request::get(path).header("host", "bench").body(empty_body())?;
    let response = handler.call(caller, request).await.map_err(|error| anyhow::anyhow!("{error}"))?;
    response.into_body().collect().await.map_err(|error| anyhow::anyhow!(error))?;
    Ok(())
}

/// The container's HTTP handler.
pub(crate) fn handler(container: &Container) -> anyhow::Result<Arc<dyn HttpHandler>> {
    container.handler().context("the component does not handle HTTP")
}
