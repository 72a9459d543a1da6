//! Queries the proxies of nodes about the requests that they route.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use isopod_traffic::idle::{DEMAND_PATH, DEMAND_WAIT, Demand, IDLE_PATH, IdleCheck};
use isopod_traffic::{REPORT_PATH, Report};
use k8s_openapi::api::core::v1::Node;
use serde::de::DeserializeOwned;

use crate::body::{BoxError, read_response};
use crate::node_api::{NodeApi, NodeUnreachable};

/// Timeout for a node's response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum nodes queried concurrently.
const CONCURRENCY_MAX: usize = 32;
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The traffic reports of several nodes.
#[derive(Debug, Default)]
pub struct Reports {
    /// With the name of each node that responded.
    pub reports: Vec<(String, Report)>,
    /// The other nodes.
    pub missing: Vec<NodeUnreachable>,
}

/// Whether the node is ready, and so expected to respond.
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The counters of these nodes for the Services of one namespace, or of all.
pub async fn reports(api: &dyn NodeApi, nodes: Vec<Arc<Node>>, namespace: Option<&str>) -> Reports {
    let path =
        namespace.map_or_else(|| REPORT_PATH.to_owned(), |name| format!("{REPORT_PATH}?namespace={name}"));
    let mut all = Reports::default();
    for (node, answer) in nodes.iter().zip(ask_all(api, &nodes, &path, None).await) {
        match answer {
            Ok(report) => all.reports.push((node.metadata.name.clone().unwrap_or_default(), report)),
            Err(error) => all.missing.push(error),
        }
    }
    all
}

/// The Services for which a node holds requests. If `after` is the version of its last response, waits for a change.
pub async fn demand(api: &dyn NodeApi, node: &Node, after: Option<u64>) -> Result<Demand, NodeUnreachable> {
    let path =
        after.map_or_else(|| DEMAND_PATH.to_owned(), |version| format!("{DEMAND_PATH}?after={version}"));
    ask(api, node, &path, None, DEMAND_WAIT + TIMEOUT).await
}

/// Runs the checks on all these nodes. Returns each check's minimum idle time in milliseconds, or 0 without nodes.
pub async fn check_idle(
    api: &dyn NodeApi,
    nodes: &[Arc<Node>],
    checks: &[IdleCheck],
) -> Result<Vec<u64>, NodeUnreachable> {
    let body = serde_json::to_vec(checks).expect("names, addresses and numbers are JSON");
    let answers = ask_all::<Vec<u64>>(api, nodes, IDLE_PATH, Some(body.into())).await;
    let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
    let least = |index: usize| answers.iter().map(|millis| millis.get(index).copied().unwrap_or(0)).min();
    Ok((0..checks.len()).map(|index| least(index).unwrap_or(0)).collect())
}

async fn ask_all<T: DeserializeOwned + Send>(
    api: &dyn NodeApi,
    nodes: &[Arc<Node>],
    path: &str,
    body: Option<Bytes>,
) -> Vec<Result<T, NodeUnreachable>> {
    let mut requests = Vec::new();
    for node in nodes {
        requests.push(ask(api, node, path, body.clone(), TIMEOUT));
    }
    futures::stream::iter(requests).buffered(CONCURRENCY_MAX).collect().await
}

/// POST if there is a body, else GET.
async fn ask<T: DeserializeOwned>(
    api: &dyn NodeApi,
    node: &Node,
    path: &str,
    body: Option<Bytes>,
    timeout: Duration,
) -> Result<T, NodeUnreachable> {
    let exchange = async {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let body = Full::new(body.unwrap_or_default()).map_err(|never| match never {}).boxed();
        let request = Request::builder().method(method).uri(path).body(body)?;
        let (head, body) = api.ask(node, request).await.map_err(|error| error.source)?.into_parts();
        match head.status {
            StatusCode::OK => read_response(body, RESPONSE_BYTES_MAX).await,
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
                Err(BoxError::from("its release does not report traffic; upgrade it"))
            }
            status => Err(format!("it responded with {status}").into()),
        }
    };
    let json =
        tokio::time::timeout(timeout, exchange).await.unwrap_or_else(|_| Err("the request timed out".into()));
    let json = json.map_err(|error| NodeUnreachable::new(node, error))?;
    serde_json::from_slice(&json).map_err(|error| NodeUnreachable::new(node, error))
}
