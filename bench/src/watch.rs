//! Reads the events of a watch.

use anyhow::ensure;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::Deserialize;

use crate::connection::{Connection, get};
use crate::endpoint::Endpoint;

/// A running watch.
pub(crate) struct Watch {
    body: Incoming,
    buffer: BytesMut,
    /// Length of the buffer's prefix that is known to contain no newline.
    searched: usize,
    _connection: Connection,
}

impl Watch {
    /// Opens a watch, and waits for the response headers.
    pub(crate) async fn open(endpoint: &Endpoint, path: &str) -> anyhow::Result<Watch> {
        let mut connection = Connection::open(endpoint).await?;
        let response = connection.send(get(path)).await?;
        ensure!(response.status().is_success(), "GET {path}: {}", response.status());
        Ok(Watch {
            body: response.into_body(),
            buffer: BytesMut::new(),
            searched: 0,
            _connection: connection,
        })
    }

    /// The next event, or `None` when the server has ended the watch.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer[self.searched..]) {
                let line = self.buffer.split_to(self.searched + end + 1).freeze();
                self.searched = 0;
                return Ok(Some(line));
            }
            self.searched = self.buffer.len();
            match self.body.frame().await {
                Some(frame) => {
                    if let Some(data) = frame?.data_ref() {
                        self.buffer.extend_from_slice(data);
                    }
                }
                None => return Ok(None),
            }
        }
    }
}

/// The fields of an event that the benchmarks read.
#[derive(Deserialize)]
pub(crate) struct Event {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) object: Object,
}

/// The fields of an object that the benchmarks read.
#[derive(Deserialize)]
pub(crate) struct Object {
    pub(crate) metadata: Metadata,
    #[serde(default)]
    pub(crate) status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Metadata {
    #[serde(default)]
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) resource_version: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    #[serde(default)]
    pub(crate) ready_replicas: usize,
    #[serde(default)]
    pub(crate) container_statuses: Vec<ContainerStatus>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContainerStatus {
    pub(crate) ready: bool,
    pub(crate) restart_count: u32,
}

#[derive(Deserialize)]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) status: String,
}

impl Object {
    /// Whether its condition `Ready` is true.
    pub(crate) fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|condition| condition.kind == "Ready" && condition.status == "True")
    }

    /// Whether it is ready, and all its containers have restarted and are ready.
    pub(crate) fn is_ready_again(&self) -> bool {
        let again = |container: &ContainerStatus| container.ready && container.restart_count > 0;
        self.is_ready() && self.status.container_statuses.iter().all(again)
    }
}

/// The current resource version of a collection, to start a watch from.
pub(crate) async fn version_of(connection: &mut Connection, path: &str) -> anyhow::Result<String> {
    let list: Object = serde_json::from_slice(&connection.expect(get(&format!("{path}?limit=1"))).await?)?;
    Ok(list.metadata.resource_version)
}
