//! `isopod demo`: starts a cluster, deploys the hello sample and sends requests to it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use http_body_util::BodyExt as _;
use isopod_http::{Body, Pool};
use k8s_openapi::api::apps::v1::Deployment;
use kube::Client;
use serde_json::Value;

use super::banner::Banner;
use super::dev;
use super::local_cluster::LocalCluster;
use super::progress::step;
use crate::artifact::Artifact;
use crate::client::{self, Connection};
use crate::kinds::Kind;
use crate::registry::{self, Reference};
use crate::{apply, output, signals, why};

/// The sample. `cli/sample` links to `samples/hello`, so that the files are part of this package.
pub(crate) const COMPONENT: &[u8] = include_bytes!("../../sample/hello.wasm");
/// The sample's Namespace, Deployment and Service.
pub(crate) const MANIFESTS: &str = include_str!("../../sample/hello.yaml");
/// The image that the manifests name.
pub(crate) const IMAGE: &str = "registry.local/hello:v1";
pub(crate) const NAME: &str = "hello";
pub(crate) const NAMESPACE: &str = "hello";
/// Enough requests that random load balancing reaches each of the three pods.
const REQUESTS: usize = 30;
/// Pods of the sample.
const PODS: usize = 3;
/// Allows for the first compilation on a slow machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `demo`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: dev::Args,
    /// Exit after the requests, with status 0 if all succeeded
    #[arg(long)]
    exit: bool,
}

/// Runs the demo, then keeps running until Ctrl-C unless `--exit` is given.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let exit = args.exit;
    let mut cluster =
        step("start a cluster in this process", Box::pin(LocalCluster::start(args.cluster))).await?;
    let outcome = Box::pin(deploy(&cluster)).await;
    if outcome.is_err() || exit {
        let stopped = cluster.stop().await;
        return outcome.and(stopped);
    }
    output::line(format_args!("\nDashboard: {}", cluster.banner().dashboard))?;
    output::line("\nThe cluster is running. Press Ctrl-C to stop it.")?;
    cluster.run_until(signals::interrupted()).await
}

/// Pushes the sample to the cluster's registry.
pub(crate) async fn push(client: &Client) -> anyhow::Result<()> {
    let artifact = Artifact::from_wasm(COMPONENT.to_vec())?;
    registry::push(client, &artifact, &Reference::parse(IMAGE)?).await
}

async fn deploy(cluster: &LocalCluster) -> anyhow::Result<()> {
    let banner = cluster.banner();
    let client = Connection::at(&banner.kubeconfig).client().await?;

    let stored = format!("push samples/hello ({} KB) as {IMAGE}", COMPONENT.len() / 1000);
    step(&stored, push(&client)).await?;
    step("apply its Namespace, Deployment and Service", apply::manifests(&client, MANIFESTS)).await?;
    step("wait for its 3 pods to be ready", Box::pin(ready(&client))).await?;
    let host = format!("{NAME}.{NAMESPACE}.localhost:{}", banner.ingress.port());
    let first = step("send a request through the Service", first_response(&banner, &host)).await?;
    let total = cluster.started().elapsed().as_millis();
    output::line(format!(
        "\n{total} ms from start to the first response. GET http://{host}/ returned:\n\n  {}\n",
        first.trim()
    ))?;
    balance(&banner, &host).await?;
    output::line(format!(
        "\nNext steps:\n  export KUBECONFIG={}\n  kubectl get pods -n {NAMESPACE} -o wide\n  kubectl scale deployment/{NAME} -n {NAMESPACE} --replicas 10\n  \
         kubectl logs -n {NAMESPACE} deployment/{NAME}\n  curl http://{host}/",
        banner.kubeconfig.display()
    ))
}

/// Sends more requests and prints how many each pod served.
async fn balance(banner: &Banner, host: &str) -> anyhow::Result<()> {
    let mut counts = BTreeMap::<String, usize>::new();
    for _ in 0..REQUESTS {
        if counts.len() < PODS {
            // The Deployment counts a pod as ready a moment before the Service sends it requests.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let body = first_response(banner, host).await?;
        *counts.entry(pod_of(&body)).or_default() += 1;
    }
    output::line(format!("{REQUESTS} more requests were served by:"))?;
    for (pod, count) in counts {
        output::line(format!("  {pod:<28} {count}"))?;
    }
    Ok(())
}

/// Extracts the pod's name from the sample's response.
fn pod_of(body: &str) -> String {
    let name = |word: &&str| word.starts_with("hello-");
    body.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').find(name).unwrap_or("(unknown)").to_owned()
}

/// Waits until all pods of the sample are ready.
pub(crate) async fn ready(client: &Client) -> anyhow::Result<()> {
    let is_ready = |deployment: &Value| {
        let count = |field: &str| deployment["status"][field].as_u64().unwrap_or(0);
        deployment["metadata"]["generation"] == count("observedGeneration")
            && deployment["spec"]["replicas"] == count("readyReplicas")
    };
    let deployments = Kind::of::<Deployment>().collection(Some(NAMESPACE));
    let condition = client::wait(client, &deployments, NAME, is_ready);
    match tokio::time::timeout(READY_TIMEOUT, condition).await {
        Ok(outcome) => outcome.context("cannot watch the Deployment"),
        Err(_) => {
            // The cluster stops on this error, so the user cannot run `isopod why` afterwards.
            let why = why::sentences(client, NAMESPACE, &format!("deployment/{NAME}")).await?;
            bail!("the pods were not ready within {} s. {}", READY_TIMEOUT.as_secs(), why.join(" "))
        }
    }
}

/// Retries until the Service responds. After a restart the Deployment's status is stale, and the Service returns 503.
async fn first_response(banner: &Banner, host: &str) -> anyhow::Result<String> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        match request(banner, host).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(2)).await,
            result => return result,
        }
    }
}

async fn request(banner: &Banner, host: &str) -> anyhow::Result<String> {
    let request = http::Request::get(format!("http://{}/", banner.ingress)).header("host", host);
    let response = Pool::tcp(None).send(request.body(Body::default())?).await;
    let response = response.context("cannot connect to the ingress address")?;
    let status = response.status();
    let body = response.into_body().collect().await.context("cannot read the response")?.to_bytes();
    let text = String::from_utf8_lossy(&body).into_owned();
    if !status.is_success() {
        bail!("the Service returned {status}: {}", text.trim());
    }
    Ok(text)
}
