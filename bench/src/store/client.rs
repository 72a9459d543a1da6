//! The etcd client with which both stores are measured.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Uri};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::grpc;
use super::messages::{self, MoveLeaderRequest, PutRequest, RangeRequest, RangeResponse, StatusResponse};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Cancelled calls whose late responses are ignored. The failover benchmark cancels hundreds.
const CANCELLED_MAX: usize = 4096;

/// One HTTP/2 connection, shared by its clones. Dropping a call cancels it.
#[derive(Clone)]
pub(super) struct Client {
    sender: SendRequest<Bytes>,
    _driver: Arc<AbortOnDropHandle<()>>,
}

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_connection_window_size(grpc::WINDOW_BYTES)
            .max_concurrent_reset_streams(CANCELLED_MAX)
            .handshake(stream)
            .await?;
        // The calls in flight receive the connection's error.
        let driver = tokio::spawn(async move { drop(connection.await) });
        Ok(Self { sender, _driver: Arc::new(AbortOnDropHandle::new(driver)) })
    }

    pub(super) async fn put(&self, key: impl Into<Bytes>, value: &'static [u8]) -> anyhow::Result<()> {
        self.call(messages::PUT, PutRequest { key: key.into(), value: value.into() }).await
    }

    pub(super) async fn get(&self, key: impl Into<Bytes>) -> anyhow::Result<Option<Bytes>> {
        let mut response: RangeResponse =
            self.call(messages::RANGE, RangeRequest { key: key.into() }).await?;
        Ok(response.kvs.pop().map(|found| found.value))
    }

    pub(super) async fn status(&self) -> anyhow::Result<StatusResponse> {
        self.call(messages::STATUS, ()).await
    }

    pub(super) async fn move_leader(&self, target_id: u64) -> anyhow::Result<()> {
        self.call(messages::MOVE_LEADER, MoveLeaderRequest { target_id }).await
    }

    async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> anyhow::Result<R> {
        let frame = timeout(CALL_TIMEOUT, self.exchange(path, grpc::encode(&request))).await;
        grpc::decode(&frame.with_context(|| format!("{path} timed out"))?.context(path)?)
    }

    async fn exchange(&self, path: &'static str, frame: Bytes) -> anyhow::Result<Vec<u8>> {
        let uri = Uri::builder()
            .scheme(Scheme::HTTP)
            .authority(Authority::from_static("localhost"))
            .path_and_query(PathAndQuery::from_static(path));
        let request = Request::post(uri.build()?)
            .header(CONTENT_TYPE, grpc::MEDIA_TYPE)
            .header(TE, HeaderValue::from_static("trailers"))
            .body(())?;
        let (response, mut stream) = self.sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data(frame, true)?;
        let (head, mut body) = response.await?.into_parts();
        let frame = grpc::read_body(&mut body).await?;
        // A failed call may carry its status in the headers.
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        let status = trailers.get(grpc::STATUS).context("response without a gRPC status")?;
        ensure!(status == "0", "gRPC status {}", status.to_str()?);
        Ok(frame)
    }
}
