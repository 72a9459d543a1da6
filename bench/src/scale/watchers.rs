//! Latency from one write to its event at each of 10,000 watchers, which share HTTP/2 connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::maps;
use crate::connection::{Connection, get, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::smoke;
use crate::watch::version_of;

const CONNECTIONS: usize = 100;
const WATCHES: usize = 100;
/// Number of sequential writes.
const WRITES: usize = 10;
/// Interval between writes, long enough for all watchers to receive one before the next.
const PACE: Duration = Duration::from_millis(300);
/// Timeout for all watchers to receive the last write.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Measures ten thousand watchers of one namespace.
pub(super) async fn run(endpoint: &Endpoint) -> anyhow::Result<Vec<Figure>> {
    let mut connection = Connection::open(endpoint).await?;
    // Every new namespace soon gets this ConfigMap. Wait for it, so that it is not counted as a write.
    let given = format!("{}/kube-root-ca.crt", maps());
    while !connection.fetch(get(&given)).await?.0.is_success() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let path =
        format!("{}?watch=true&resourceVersion={}", maps(), version_of(&mut connection, &maps()).await?);
    let (mut watchers, mut drivers) = (JoinSet::new(), Vec::new());
    for _ in 0..smoke::count(CONNECTIONS) {
        let (bodies, driver) = open(endpoint, &path).await?;
        drivers.push(driver);
        for body in bodies {
            watchers.spawn(receive(body));
        }
    }
    let mut sent = Vec::with_capacity(WRITES);
    for index in 0..WRITES {
        tokio::time::sleep(smoke::time(PACE)).await;
        let map = format!(r#"{{"metadata":{{"name":"received-{index}"}},"data":{{"k":"v"}}}}"#);
        sent.push(Instant::now());
        connection.expect(post(&maps(), map)).await?;
    }
    let mut durations = Vec::with_capacity(CONNECTIONS * WATCHES * WRITES);
    // Keep all watches open until every watcher has received the last write.
    let mut open = Vec::with_capacity(CONNECTIONS * WATCHES);
    let all = async {
        while let Some(ended) = watchers.join_next().await {
            let (received, body) = ended??;
            durations
                .extend(received.iter().zip(&sent).map(|(received, sent)| received.duration_since(*sent)));
            open.push(body);
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(TIMEOUT, all).await.context("timed out waiting for watch events")??;
    drop(open);
    let p99 = Latencies::new(durations).p99_ms();
    Ok(vec![Figure::new("Create to watch event, 10,000 watchers, p99", p99, Unit::Milliseconds)])
}

/// Opens one connection with its watches, and waits for their response headers.
async fn open(endpoint: &Endpoint, path: &str) -> anyhow::Result<(Vec<Incoming>, AbortOnDropHandle<()>)> {
    let mut tls = rustls::ClientConfig::clone(&endpoint.tls);
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(endpoint.address).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::IpAddress(endpoint.address.ip().into());
    let tls = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
    let (sender, driver) = http2::handshake(TokioExecutor::new(), TokioIo::new(tls)).await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(async move { drop(driver.await) }));
    let uri: Uri = format!("https://{}{path}", endpoint.address).parse()?;
    let mut bodies = Vec::with_capacity(WATCHES);
    for _ in 0..WATCHES {
        let mut sender = sender.clone();
        sender.ready().await?;
        let response = sender.send_request(Request::get(&uri).body(Empty::<Bytes>::new())?).await?;
        ensure!(response.status().is_success(), "GET {uri}: {}", response.status());
        bodies.push(response.into_body());
    }
    Ok((bodies, driver))
}

/// Returns the time at which each event was fully received, and the still open watch.
async fn receive(mut body: Incoming) -> anyhow::Result<(Vec<Instant>, Incoming)> {
    let mut received = Vec::with_capacity(WRITES);
    while received.len() < WRITES {
        let frame = body.frame().await.context("the watch ended")??;
        let ended = frame.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
        let now = Instant::now();
        received.extend(std::iter::repeat_n(now, ended));
    }
    Ok((received, body))
}
