//! Fetches the resource usage of nodes and pods on demand and caches it briefly. Nothing is written to the store.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use http::{HeaderMap, StatusCode};
use isopod_spec::stats::Summary;
use k8s_openapi::api::core::v1::Node;
use tokio::time::Instant;

use crate::body::{BoxError, read_response};
use crate::node_api::{NodeApi, NodeUnreachable};

/// With this query, a kubelet omits disk and network statistics.
const PATH: &str = "/stats/summary?only_cpu_and_memory=true";
/// How long a response is cached: nodes do not measure more often.
const CACHE_LIFETIME: Duration = Duration::from_secs(3);
/// Timeout for a node's response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum nodes queried concurrently.
const CONCURRENCY_MAX: usize = 32;
/// Maximum response size: ten thousand pods take about 6 MB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Fetches and caches the resource usage of nodes.
pub struct Usage {
    nodes: Arc<dyn NodeApi>,
    /// Keyed by node name; expired entries are removed when the next response arrives.
    known: Mutex<HashMap<String, (Instant, Arc<Summary>)>>,
}

/// The usage summaries of several nodes.
#[derive(Debug, Default)]
pub struct Summaries {
    /// The summaries of the nodes that responded.
    pub summaries: Vec<Arc<Summary>>,
    /// The nodes that did not respond.
    pub missing: Vec<NodeUnreachable>,
}

impl Usage {
    /// An empty cache that queries `nodes`.
    pub fn new(nodes: Arc<dyn NodeApi>) -> Usage {
        Usage { nodes, known: Mutex::default() }
    }

    /// The resource usage of a node and its pods.
    pub async fn of(&self, node: &Node) -> Result<Arc<Summary>, NodeUnreachable> {
        let name = node.metadata.name.clone().unwrap_or_default();
        if let Some(known) = self.cached(&name) {
            return Ok(known);
        }
        let unreachable = |source| NodeUnreachable { node: name.clone(), source };
        let asked = tokio::time::timeout(TIMEOUT, self.ask(node)).await;
        let summary = asked.map_err(|_| unreachable("the request timed out".into()))??;
        self.insert_cached(name, &summary);
        Ok(summary)
    }

    /// The resource usage of all these nodes and their pods.
    pub async fn of_all(&self, nodes: impl IntoIterator<Item = Arc<Node>>) -> Summaries {
        let asked = nodes.into_iter().map(|node| async move { self.of(&node).await });
        let mut asked = futures::stream::iter(asked).buffer_unordered(CONCURRENCY_MAX);
        let mut answers = Summaries::default();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(summary) => answers.summaries.push(summary),
                Err(error) => answers.missing.push(error),
            }
        }
        answers
    }

    async fn ask(&self, node: &Node) -> Result<Arc<Summary>, NodeUnreachable> {
        let answer = self.nodes.get(node, PATH, HeaderMap::new()).await?;
        let unreachable = |source: BoxError| {
            let node = node.metadata.name.clone().unwrap_or_default();
            NodeUnreachable { node, source }
        };
        let (parts, body) = answer.into_parts();
        if parts.status != StatusCode::OK {
            return Err(unreachable(format!("it responded with {}", parts.status).into()));
        }
        let json = read_response(body, RESPONSE_BYTES_MAX).await.map_err(unreachable)?;
        // Parsing the summary of a full node is slow.
        let read = tokio::task::spawn_blocking(move || serde_json::from_slice(&json)).await;
        let summary = read.map_err(|error| unreachable(error.into()))?;
        summary.map(Arc::new).map_err(|error| unreachable(error.into()))
    }

    fn cached(&self, name: &str) -> Option<Arc<Summary>> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .get(name)
            .filter(|(at, _)| at.elapsed() < CACHE_LIFETIME)
            .map(|(_, summary)| Arc::clone(summary))
    }

    fn insert_cached(&self, name: String, summary: &Arc<Summary>) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, (at, _)| at.elapsed() < CACHE_LIFETIME);
        known.insert(name, (Instant::now(), Arc::clone(summary)));
    }
}
