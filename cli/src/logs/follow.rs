//! Follows the logs of a workload or Service across rollouts, scaling and container restarts.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;
use kube::{Api, Client, ResourceExt as _};

use super::{PODS_MAX, copy};
use crate::{client, output, target};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One run of one container.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Run {
    pod: String,
    container: String,
    /// Changes with each restart.
    id: String,
}

/// The state of a run's log.
enum Stream {
    Open,
    /// It ended at this time. If the container is still running, the connection was lost.
    Ended(Timestamp),
}

/// The runs of a workload at one time.
struct Snapshot {
    /// Each run, and whether it is still running.
    runs: HashMap<Run, bool>,
    /// Whether lines need the name of their pod.
    is_replicated: bool,
}

/// Prints the logs of the object at the API path `owner`, until it is deleted or standard output is closed.
///
/// `params` apply to the containers that exist at the start. Later ones are printed from their first line.
pub(crate) async fn workload(
    client: &Client,
    namespace: &str,
    owner: &str,
    mut params: LogParams,
) -> anyhow::Result<()> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let mut snapshot = observe(client, namespace, owner, params.container.as_deref()).await?;
    let (mut streams, mut readers) = (HashMap::<Run, Stream>::new(), FuturesUnordered::new());
    let mut last_warning = String::new();
    let mut warn = |warning: String| {
        if warning != last_warning {
            output::note(format_args!("warning: {warning}"));
            last_warning = warning;
        }
    };
    loop {
        streams.retain(|run, stream| snapshot.runs.contains_key(run) || matches!(stream, Stream::Open));
        for (run, is_running) in std::mem::take(&mut snapshot.runs) {
            let params = match streams.get(&run) {
                None => params.clone(),
                Some(Stream::Ended(time)) if is_running => {
                    LogParams { since_time: Some(*time), ..params.clone() }
                }
                Some(_) => continue,
            };
            if readers.len() >= PODS_MAX {
                warn(format!("following only {PODS_MAX} of the containers"));
                break;
            }
            streams.insert(run.clone(), Stream::Open);
            readers.push(read(&pods, run, params, snapshot.is_replicated));
        }
        (params.tail_lines, params.since_seconds) = (None, None);
        let mut next =
            std::pin::pin!(next_snapshot(client, namespace, owner, params.container.clone(), &mut warn));
        // Cancel-safe: `next` is pinned outside, and the readers keep their state.
        let found = loop {
            tokio::select! {
                found = &mut next => break found,
                Some((run, result)) = readers.next() => {
                    if output::is_closed() {
                        return Ok(());
                    }
                    if let Err(error) = result && is_fatal(&error) {
                        return Err(error);
                    }
                    streams.insert(run, Stream::Ended(Timestamp::now()));
                }
            }
        };
        let Some(found) = found else {
            while readers.next().await.is_some() {}
            return Ok(());
        };
        snapshot = found;
    }
}

async fn read(pods: &Api<Pod>, run: Run, params: LogParams, with_name: bool) -> (Run, anyhow::Result<()>) {
    let params = LogParams { container: Some(run.container.clone()), follow: true, ..params };
    let prefix = if with_name { format!("{}  ", run.pod) } else { String::new() };
    let result = copy(pods, &run.pod, &params, prefix).await;
    (run, result)
}

/// Whether retrying cannot help: the user lacks permission, a flag is invalid, or the output cannot be written.
fn is_fatal(error: &anyhow::Error) -> bool {
    let is_refused = matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if matches!(status.code, 401 | 403 | 422));
    is_refused || error.chain().next().is_some_and(|first| first.is::<std::io::Error>())
}

/// Waits for the next poll and retries through API outages. `None` means that the owner was deleted.
async fn next_snapshot(
    client: &Client,
    namespace: &str,
    owner: &str,
    container: Option<String>,
    warn: &mut impl FnMut(String),
) -> Option<Snapshot> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match observe(client, namespace, owner, container.as_deref()).await {
            Ok(snapshot) => return Some(snapshot),
            Err(error) if client::is_not_found(&error) => return None,
            Err(error) => warn(format!("cannot list the pods, retrying: {}", error.root_cause())),
        }
    }
}

async fn observe(
    client: &Client,
    namespace: &str,
    owner: &str,
    container: Option<&str>,
) -> anyhow::Result<Snapshot> {
    let owner = client::get(client, owner).await?;
    let selector = target::pod_selector(&owner).context("the object selects no pods")?;
    let pods: Vec<Pod> = client::select(client, Some(namespace), &selector).await?;
    let (mut runs, mut has_container) = (HashMap::new(), container.is_none() || pods.is_empty());
    for pod in &pods {
        let declared = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        has_container |= declared.map(|declared| declared.name.as_str()).any(|name| Some(name) == container);
        let Some(status) = &pod.status else { continue };
        let init = status.init_container_statuses.iter().flatten().filter(|_| container.is_some());
        for status in status.container_statuses.iter().flatten().chain(init) {
            let Some(id) = status.container_id.clone() else { continue };
            if container.is_none_or(|name| name == status.name) {
                let is_running = status.state.as_ref().is_some_and(|state| state.running.is_some());
                runs.insert(Run { pod: pod.name_any(), container: status.name.clone(), id }, is_running);
            }
        }
    }
    ensure!(has_container, "no pod has a container named {:?}", container.unwrap_or_default());
    let is_replicated = owner["spec"]["replicas"].as_u64().unwrap_or(pods.len() as u64) > 1;
    Ok(Snapshot { runs, is_replicated })
}
