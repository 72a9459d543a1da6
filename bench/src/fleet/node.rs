//! A simulated node. Under a node's identity and over one HTTP/2 connection it holds the presence request and the
//! watches of a real one, renews its Lease, and reports its pods as running. It moves to the next member on any error.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls_pki_types::ServerName;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::connection::{ApiRequest, get, merge, post};
use crate::endpoint::Endpoint;
use crate::watch::Metadata;
use crate::workload::pods;

const RENEW: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(200);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// Paths watched across all namespaces, starting at the current revision.
const WATCHED: [&str; 3] = ["/api/v1/nodes", "/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"];

/// Totals of all nodes.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) sessions: AtomicUsize,
    pub(super) running: AtomicUsize,
    pub(super) evicted: AtomicUsize,
}

pub(super) fn object(index: usize) -> String {
    let name = format!("node-{index}");
    let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("zone-{}", index % 3) });
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels } }).to_string()
}

pub(super) fn status() -> String {
    let amounts = json!({ "cpu": "8", "memory": "32Gi", "pods": "110" });
    let ready = json!({ "type": "Ready", "status": "True", "reason": "KubeletReady" });
    json!({ "status": { "capacity": amounts, "allocatable": amounts, "conditions": [ready] } }).to_string()
}

/// Runs until it is aborted.
pub(super) async fn run(index: usize, members: Arc<[Endpoint]>, counters: Arc<Counters>) {
    let mut node = Node { index, name: format!("node-{index}"), counters, running: HashSet::new() };
    for endpoint in members.iter().cycle().skip(index % members.len()) {
        if Box::pin(node.session(endpoint)).await.is_err() {
            tokio::time::sleep(RETRY).await;
        }
    }
}

struct Node {
    index: usize,
    name: String,
    counters: Arc<Counters>,
    /// Pods that it has reported as running.
    running: HashSet<String>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Object,
}

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

impl Node {
    async fn session(&mut self, endpoint: &Endpoint) -> anyhow::Result<()> {
        let (client, _driver) = Client::connect(endpoint, &self.name).await?;
        let name = self.name.clone();
        let mut presence = client.open(get(&format!("/isopod/v1/nodes/{name}/connection"))).await?;
        let first = presence.frame().await.context("no connection id")??.into_data().unwrap_or_default();
        let connection = String::from_utf8_lossy(&first).trim().to_owned();
        client.renew(&connection).await?;
        let own = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}");
        let list: Object =
            serde_json::from_slice(&client.open(get(&own)).await?.collect().await?.to_bytes())?;
        let from = format!("watch=true&resourceVersion={}", list.metadata.resource_version);
        let mut others = vec![presence, client.open(get(&format!("{own}&{from}"))).await?];
        for path in WATCHED {
            others.push(client.open(get(&format!("{path}?{from}"))).await?);
        }
        let pods = client
            .open(get(&format!("/api/v1/pods?watch=true&fieldSelector=spec.nodeName%3D{name}")))
            .await?;
        self.counters.sessions.fetch_add(1, Relaxed);
        let drained = futures::future::try_join_all(others.into_iter().map(drain));
        let renewals = async {
            loop {
                tokio::time::sleep(RENEW).await;
                if let Err(error) = client.renew(&connection).await {
                    return error;
                }
            }
        };
        // Cancel-safe: the session ends with the first of them, and the next one lists the pods again.
        tokio::select! {
            result = self.report_pods(&client, pods) => result,
            result = drained => result.map(drop),
            error = renewals => Err(error),
        }
    }

    async fn report_pods(&mut self, client: &Client, mut watch: Incoming) -> anyhow::Result<()> {
        let mut buffer = BytesMut::new();
        loop {
            let frame = watch.frame().await.context("the watch ended")??;
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = memchr::memchr(b'\n', &buffer) {
                let line = buffer.split_to(end + 1);
                let Event { kind, object } = serde_json::from_slice(&line)?;
                let name = object.metadata.name;
                ensure!(kind != "ERROR", "the watch failed");
                if kind == "DELETED" || memchr::memmem::find(&line, b"\"deletionTimestamp\"").is_some() {
                    self.counters.evicted.fetch_add(usize::from(self.running.remove(&name)), Relaxed);
                } else if !self.running.contains(&name) {
                    let patch = merge(&format!("{}/{name}/status", pods()), self.pod_status());
                    client.open(patch).await?.collect().await?;
                    self.running.insert(name);
                    self.counters.running.fetch_add(1, Relaxed);
                }
            }
        }
    }

    fn pod_status(&self) -> String {
        let now = format!("{:.0}", jiff::Timestamp::now());
        let conditions =
            ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
                .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": now }));
        let container = json!({
            "name": "c", "image": "app", "imageID": "app", "ready": true, "started": true, "restartCount": 0,
            "state": { "running": { "startedAt": now } },
        });
        let address =
            format!("127.{}.{}.{}", 64 + self.index / 256, self.index % 256, self.running.len() % 250 + 1);
        json!({ "status": {
            "phase": "Running", "podIP": address, "startTime": now, "conditions": conditions, "containerStatuses": [container],
        }})
        .to_string()
    }
}

async fn drain(mut body: Incoming) -> anyhow::Result<()> {
    while body.frame().await.transpose()?.is_some() {}
    bail!("the member ended a watch")
}

struct Client {
    sender: SendRequest<Full<Bytes>>,
    origin: String,
    name: String,
}

impl Client {
    async fn connect(endpoint: &Endpoint, name: &str) -> anyhow::Result<(Client, AbortOnDropHandle<()>)> {
        let mut tls = rustls::ClientConfig::clone(&endpoint.tls);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TcpStream::connect(endpoint.address).await?;
        stream.set_nodelay(true)?;
        let server = ServerName::IpAddress(endpoint.address.ip().into());
        let tls = TlsConnector::from(Arc::new(tls)).connect(server, stream).await?;
        let (sender, driver) = http2::handshake(TokioExecutor::new(), TokioIo::new(tls)).await?;
        let driver = AbortOnDropHandle::new(tokio::spawn(async move { drop(driver.await) }));
        Ok((
            Client { sender, origin: format!("https://{}", endpoint.address), name: name.to_owned() },
            driver,
        ))
    }

    async fn send(&self, mut request: ApiRequest) -> anyhow::Result<http::Response<Incoming>> {
        *request.uri_mut() = format!("{}{}", self.origin, request.uri()).parse()?;
        request.headers_mut().insert("impersonate-user", format!("system:node:{}", self.name).parse()?);
        request.headers_mut().insert("impersonate-group", "system:nodes".parse()?);
        Ok(self.sender.clone().send_request(request).await?)
    }

    /// Sends a request that must succeed, retrying after a 429.
    async fn open(&self, request: ApiRequest) -> anyhow::Result<Incoming> {
        loop {
            let response = self.send(request.clone()).await?;
            if response.status() != StatusCode::TOO_MANY_REQUESTS {
                ensure!(response.status().is_success(), "{}: {}", request.uri(), response.status());
                return Ok(response.into_body());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn renew(&self, connection: &str) -> anyhow::Result<()> {
        let name = &self.name;
        let lease = json!({
            "metadata": { "name": name, "annotations": { "isopod.dev/connection": connection } },
            "spec": { "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", jiff::Timestamp::now()) },
        });
        if self.open(merge(&format!("{LEASES}/{name}"), lease.to_string())).await.is_err() {
            drop(self.open(post(LEASES, lease.to_string())).await?);
        }
        Ok(())
    }
}
