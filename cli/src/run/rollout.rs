//! Waits for a Deployment's rollout, reports compilation, and fails as soon as a new pod cannot start.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::bail;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use serde_json::Value;

use super::objects::Workload;
use crate::kinds::{Kind, escape};
use crate::{client, output, why};

const REVISION: &str = "deployment.kubernetes.io/revision";
/// How long a pod may be unschedulable or unable to mount, since claims and nodes take a moment to become ready.
const BLOCKED_GRACE: Duration = Duration::from_secs(5);
/// How long a process must keep running to count as ready. An HTTP handler cannot exit, so it needs no such time.
const MIN_UPTIME: Duration = Duration::from_secs(1);

/// The state of a rollout.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Progressing,
    /// Not progressing, for a reason that may be temporary.
    Blocked,
    Failed,
    Complete,
}

/// Returns when only the new pods serve. The error includes the explanation of `isopod why`.
pub(super) async fn wait(
    client: &Client,
    namespace: &str,
    workload: &Workload,
    has_service: bool,
    timeout: Duration,
) -> anyhow::Result<()> {
    let name = &workload.name;
    let (started, mut reported) = (Instant::now(), HashSet::new());
    let mut since = (State::Progressing, started);
    let (problem, pods) = loop {
        let deployment = client::get(client, &Kind::of::<Deployment>().object(namespace, name)).await?;
        let pods = new_pods(client, namespace, &deployment).await?;
        let events = events(client, namespace, &pods).await;
        report_compilation(&events, &mut reported);
        let current = state(&deployment, &pods, &events);
        if current != since.0 {
            since = (current, Instant::now());
        }
        match since.0 {
            State::Complete
                if (workload.serves_http || since.1.elapsed() >= MIN_UPTIME)
                    && (!has_service || endpoints_are_current(client, namespace, name, &pods).await) =>
            {
                return Ok(());
            }
            State::Failed => break ("failed to start".to_owned(), pods),
            State::Blocked if since.1.elapsed() >= BLOCKED_GRACE => break ("cannot start".to_owned(), pods),
            _ if started.elapsed() >= timeout => {
                break (format!("is not ready after {} s", timeout.as_secs_f64()), pods);
            }
            _ => {}
        }
        // Most rollouts take milliseconds; a compilation takes many seconds.
        tokio::time::sleep(
            (started.elapsed() / 4).clamp(Duration::from_millis(20), Duration::from_millis(500)),
        )
        .await;
    };
    // The Deployment's own summary would count the old pods, which are still ready.
    let pod = pods.iter().find(|pod| has_failed(pod)).or(pods.iter().find(|pod| !is_ready(pod)));
    let object = pod.map_or_else(
        || format!("deployment/{name}"),
        |pod| format!("pod/{}", text(&pod["metadata"]["name"])),
    );
    let explanation =
        why::sentences(client, namespace, &object).await.unwrap_or_else(|error| vec![error.to_string()]);
    bail!("deployment/{name} {problem}\n  {}", explanation.join("\n  "))
}

fn state(deployment: &Value, pods: &[Value], events: &[Value]) -> State {
    let (spec, status) = (&deployment["spec"], &deployment["status"]);
    let is_observed = status["observedGeneration"].as_u64() >= deployment["metadata"]["generation"].as_u64();
    let is_desired = |count: &str| Some(status[count].as_u64().unwrap_or(0)) == spec["replicas"].as_u64();
    if !is_observed {
        State::Progressing
    } else if pods.iter().any(has_failed) {
        State::Failed
    } else if ["replicas", "updatedReplicas", "availableReplicas"].into_iter().all(is_desired)
        && pods.iter().all(is_ready)
    {
        State::Complete
    } else if spec["paused"] == true
        || condition(deployment, "ReplicaFailure") == "True"
        || pods.iter().any(|pod| is_blocked(pod, events))
    {
        State::Blocked
    } else {
        State::Progressing
    }
}

/// Whether a container has exited, or waits for anything but its creation.
fn has_failed(pod: &Value) -> bool {
    array(&pod["status"]["containerStatuses"]).iter().any(|status| {
        let reason = status["state"]["waiting"]["reason"].as_str();
        status["state"]["terminated"].is_object()
            || reason.is_some_and(|reason| !matches!(reason, "ContainerCreating" | "PodInitializing"))
    })
}

fn is_blocked(pod: &Value, events: &[Value]) -> bool {
    let mut own = events.iter().filter(|event| event["involvedObject"]["uid"] == pod["metadata"]["uid"]);
    // Each retry pulls the image again, so only a compilation or a start shows that a failure is resolved.
    let last = own.rfind(|event| matches!(text(&event["reason"]), "FailedMount" | "Compiling" | "Created"));
    condition(pod, "PodScheduled") == "False"
        || (!is_ready(pod) && last.is_some_and(|event| event["reason"] == "FailedMount"))
}

fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready") == "True"
}

/// The status of a condition; empty if the object does not have it.
fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let found = array(&object["status"]["conditions"]).iter().find(|condition| condition["type"] == kind);
    found.map_or("", |condition| text(&condition["status"]))
}

/// The live pods of the Deployment's current revision.
async fn new_pods(client: &Client, namespace: &str, deployment: &Value) -> anyhow::Result<Vec<Value>> {
    let selector = escape(&crate::target::pod_selector(deployment).unwrap_or_default());
    let path = |kind: Kind| format!("{}?labelSelector={selector}", kind.collection(Some(namespace)));
    let is_owned = |object: &Value, owner: &Value| {
        object["metadata"]["ownerReferences"][0]["uid"] == owner["metadata"]["uid"]
    };
    let revision = |object: &Value| text(&object["metadata"]["annotations"][REVISION]).parse::<u64>().ok();
    let sets = client::list(client, &path(Kind::of::<ReplicaSet>())).await?;
    let Some(set) = sets.iter().filter(|set| is_owned(set, deployment)).max_by_key(|set| revision(set))
    else {
        return Ok(Vec::new());
    };
    let mut pods = client::list(client, &path(Kind::of::<Pod>())).await?;
    pods.retain(|pod| {
        is_owned(pod, set)
            && pod["metadata"]["deletionTimestamp"].is_null()
            && pod["status"]["phase"] != "Failed"
    });
    Ok(pods)
}

/// The events of one pod that is not ready, or else of any, oldest first. Empty if the user may not read them.
async fn events(client: &Client, namespace: &str, pods: &[Value]) -> Vec<Value> {
    let Some(pod) = pods.iter().find(|pod| !is_ready(pod)).or(pods.first()) else { return Vec::new() };
    let selector = escape(&format!("involvedObject.uid={}", text(&pod["metadata"]["uid"])));
    let path = format!("{}?fieldSelector={selector}", Kind::of::<Event>().collection(Some(namespace)));
    let mut events = client::list(client, &path).await.unwrap_or_default();
    events.sort_by_key(|event| text(&event["metadata"]["resourceVersion"]).parse::<u64>().ok());
    events
}

/// Prints the start and the end of a compilation once, however many pods wait for it.
fn report_compilation(events: &[Value], reported: &mut HashSet<&'static str>) {
    for reason in ["Compiling", "Compiled"] {
        if let Some(event) = events.iter().find(|event| event["reason"] == reason)
            && reported.insert(reason)
        {
            output::note(text(&event["message"]));
        }
    }
}

/// Whether the Service routes to exactly these pods. Also true if the user may not read its endpoints.
async fn endpoints_are_current(client: &Client, namespace: &str, service: &str, pods: &[Value]) -> bool {
    let selector = escape(&format!("kubernetes.io/service-name={service}"));
    let path =
        format!("{}?labelSelector={selector}", Kind::of::<EndpointSlice>().collection(Some(namespace)));
    let Ok(slices) = client::list(client, &path).await else { return true };
    let endpoints = slices.iter().flat_map(|slice| array(&slice["endpoints"]));
    let ready: HashSet<&str> = endpoints
        .filter(|endpoint| endpoint["conditions"]["ready"] != false)
        .map(|endpoint| text(&endpoint["targetRef"]["name"]))
        .collect();
    pods.iter().all(|pod| ready.contains(text(&pod["metadata"]["name"])))
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn deployment(desired: u16, [observed, all, updated, available]: [u16; 4]) -> Value {
        let status = json!({
            "observedGeneration": observed, "replicas": all, "updatedReplicas": updated, "availableReplicas": available,
        });
        json!({ "metadata": { "generation": 2 }, "spec": { "replicas": desired }, "status": status })
    }

    #[test]
    fn pods_of_an_earlier_run_do_not_complete_a_rollout() {
        let of = |desired, counts| state(&deployment(desired, counts), &[], &[]);
        assert_eq!(of(1, [2, 1, 1, 1]), State::Complete);
        assert_eq!(of(0, [2, 0, 0, 0]), State::Complete);
        assert_eq!(of(1, [1, 1, 1, 1]), State::Progressing, "the status is of the previous generation");
        assert_eq!(of(1, [2, 2, 1, 1]), State::Progressing, "the available pod may be the old one");
    }

    #[test]
    fn a_new_pod_decides_whether_to_keep_waiting() {
        let container = |state| json!({ "containerStatuses": [{ "state": state }] });
        for (status, expected) in [
            (container(json!({ "waiting": { "reason": "ContainerCreating" } })), State::Progressing),
            (container(json!({ "waiting": { "reason": "ErrImagePull" } })), State::Failed),
            (container(json!({ "terminated": { "exitCode": 0 } })), State::Failed),
            (json!({ "conditions": [{ "type": "PodScheduled", "status": "False" }] }), State::Blocked),
        ] {
            assert_eq!(state(&deployment(1, [2, 2, 1, 1]), &[json!({ "status": status })], &[]), expected);
        }
    }
}
