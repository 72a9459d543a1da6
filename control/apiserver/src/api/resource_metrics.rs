//! The metrics.k8s.io API, built from the usage summaries of nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use isopod_kubelet_client::usage::Summaries;
use isopod_raft_store::{Revision, Snapshot};
use isopod_spec::metrics::{self, ContainerMetrics, NodeMetrics, PodMetrics};
use isopod_spec::registry;
use isopod_spec::resource::{self, Kind, Object, Typed};
use isopod_spec::stats::{CpuStats, MemoryStats, NodeStats, PodStats, Summary};
use isopod_spec::status::{GroupResource, Status};
use isopod_storage::stored::{MetadataView, try_decode};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;

use super::call::Call;
use super::create::view;
use super::options::ReadAt;
use super::reply::Reply;
use super::selection::Selection;
use super::view::{ListHead, View};
use super::{Api, ObjectRef, log};

/// Lists the resource usage of nodes, or of the pods of one or all namespaces.
pub(crate) async fn list(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    call: &Call,
) -> Result<Reply, Status> {
    let (view, selection) = (view(kind, call)?, Selection::parse(kind, &call.query)?);
    let snapshot = api.state(ReadAt::Latest).await?;
    let nodes: Vec<Node> = api.objects.list(&snapshot, None);
    let Summaries { summaries, missing } = api.usage.of_all(nodes.into_iter().map(Arc::new)).await;
    if let ([], [first, ..]) = (summaries.as_slice(), missing.as_slice()) {
        return Err(Status::unavailable(first.to_string()));
    }
    let namespace = namespace.map(str::to_owned);
    let written = tokio::task::spawn_blocking(move || {
        let mut objects: Vec<Box<dyn Object>> = match view.kind().namespaced() {
            true => summaries.iter().flat_map(|of| pods(of, namespace.as_deref(), &snapshot)).collect(),
            false => summaries.iter().filter_map(|of| node(&of.node, &snapshot)).collect(),
        };
        objects.retain(|object| selection.selects(object.as_ref()));
        objects.sort_by(|a, b| (a.namespace(), a.name()).cmp(&(b.namespace(), b.name())));
        write(&view, &objects, snapshot.revision())
    });
    let written = written.await.map_err(Status::internal)??;
    let warnings = missing.iter().map(|error| format!("{error}: its metrics are omitted"));
    Ok(Reply::json(StatusCode::OK, written).warn(warnings.collect()))
}

/// Renders a list of objects that are not stored.
pub(crate) fn write(view: &View, objects: &[Box<dyn Object>], revision: Revision) -> Result<Vec<u8>, Status> {
    let (mut out, now) = (Vec::new(), Timestamp::now());
    view.write_list_head(&mut out, &ListHead { revision, ..ListHead::default() });
    for (index, object) in objects.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        view.write_item(&mut out, &object.to_stored(), revision, now)?;
    }
    View::write_list_tail(&mut out);
    Ok(out)
}

/// Responds with the resource usage of one node or pod.
pub(crate) async fn get(api: &Api, on: &ObjectRef<'_>, call: &Call) -> Result<Reply, Status> {
    let view = view(on.kind, call)?;
    let snapshot = api.state(ReadAt::Latest).await?;
    let found = match on.kind.namespaced() {
        true => one_pod(api, on, &snapshot).await?,
        false => {
            let summary = of_node(api, on.name, &snapshot).await?;
            node(&summary.node, &snapshot)
        }
    };
    let found = found.ok_or_else(|| unmeasured(on))?;
    Ok(Reply::json(StatusCode::OK, view.single(&found.to_stored(), Some(snapshot.revision()))?))
}

async fn one_pod(
    api: &Api,
    on: &ObjectRef<'_>,
    snapshot: &Snapshot,
) -> Result<Option<Box<dyn Object>>, Status> {
    let entry = snapshot.get(&registry::kind_of::<Pod>().key(on.namespace, on.name));
    let pod: Pod = try_decode(entry.ok_or_else(|| unmeasured(on))?)?;
    let node_name = pod.spec.and_then(|spec| spec.node_name).unwrap_or_default();
    if node_name.is_empty() {
        return Ok(None);
    }
    let summary = of_node(api, &node_name, snapshot).await?;
    let own = summary
        .pods
        .iter()
        .find(|own| (own.pod_ref.namespace.as_str(), own.pod_ref.name.as_str()) == (on.namespace, on.name));
    Ok(own.and_then(|own| self::pod(own, snapshot)))
}

async fn of_node(api: &Api, name: &str, snapshot: &Snapshot) -> Result<Arc<Summary>, Status> {
    let node = log::node(snapshot, name)?;
    api.usage.of(&node).await.map_err(|error| Status::unavailable(error.to_string()))
}

/// The error for an object without metrics, worded as by `metrics-server`.
fn unmeasured(on: &ObjectRef<'_>) -> Status {
    let resource = on.kind.kind.to_lowercase();
    let name =
        if on.namespace.is_empty() { on.name.to_owned() } else { format!("{}/{}", on.namespace, on.name) };
    Status::not_found(GroupResource { group: metrics::GROUP, resource: &resource }, &name)
}

fn pods(
    summary: &Summary,
    namespace: Option<&str>,
    snapshot: &Snapshot,
) -> impl Iterator<Item = Box<dyn Object>> {
    let wanted = summary
        .pods
        .iter()
        .filter(move |pod| namespace.is_none_or(|namespace| pod.pod_ref.namespace == namespace));
    wanted.filter_map(|own| pod(own, snapshot))
}

/// `None` if the pod has since been deleted, even if its name was reused.
fn pod(stats: &PodStats, snapshot: &Snapshot) -> Option<Box<dyn Object>> {
    let (namespace, name) = (&stats.pod_ref.namespace, &stats.pod_ref.name);
    let entry = snapshot.get(&registry::kind_of::<Pod>().key(namespace, name))?;
    let known = MetadataView::of(&entry.value);
    if known.uid != stats.pod_ref.uid {
        return None;
    }
    let containers = stats
        .containers
        .iter()
        .map(|own| ContainerMetrics { name: own.name.clone(), usage: usage(&own.cpu, &own.memory) });
    Some(Box::new(Typed(PodMetrics {
        metadata: metadata(name, Some(namespace), labels(&entry.value), &stats.cpu.time),
        timestamp: stats.cpu.time.clone(),
        window: metrics::window(stats.cpu.window_milliseconds),
        containers: containers.collect(),
    })))
}

fn node(stats: &NodeStats, snapshot: &Snapshot) -> Option<Box<dyn Object>> {
    let entry = snapshot.get(&registry::kind_of::<Node>().key("", &stats.node_name))?;
    Some(Box::new(Typed(NodeMetrics {
        metadata: metadata(&stats.node_name, None, labels(&entry.value), &stats.cpu.time),
        timestamp: stats.cpu.time.clone(),
        window: metrics::window(stats.cpu.window_milliseconds),
        usage: usage(&stats.cpu, &stats.memory),
    })))
}

fn labels(stored: &[u8]) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    resource::visit_labels(stored, |name, value| {
        labels.insert(name.to_owned(), value.to_owned());
    });
    labels
}

fn metadata(
    name: &str,
    namespace: Option<&str>,
    labels: BTreeMap<String, String>,
    measured: &Time,
) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: namespace.map(str::to_owned),
        labels: Some(labels).filter(|labels| !labels.is_empty()),
        creation_timestamp: Some(measured.clone()),
        ..ObjectMeta::default()
    }
}

fn usage(cpu: &CpuStats, memory: &MemoryStats) -> metrics::Usage {
    metrics::usage(cpu.usage_nano_cores, memory.working_set_bytes)
}
