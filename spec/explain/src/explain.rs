//! Turns facts into sentences: the object's state, its pods' problems, and a remedy.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use super::gather::{Facts, items, kind_of, name_of};
use super::ports;

/// The usual remedy for each reason in a container's or pod's status.
const ADVICE: &[(&str, &str)] = &[
    (
        "ErrImagePull",
        "check the image name; `isopod get images` lists the cluster's images and `isopod push` adds one",
    ),
    (
        "ImagePullBackOff",
        "check the image name; `isopod get images` lists the cluster's images and `isopod push` adds one",
    ),
    ("InvalidImageName", "write the image as HOST/NAME:TAG"),
    ("CreateContainerConfigError", "create the ConfigMap or Secret key that the container's env refers to"),
    (
        "CreateContainerError",
        "fix the error above; `isopod inspect IMAGE` shows a component's imports and entry point",
    ),
    ("CrashLoopBackOff", "read the logs of its last run: `isopod logs --previous POD`"),
    ("OOMKilled", "raise resources.limits.memory, or reduce the component's memory use"),
    ("Unschedulable", "add capacity, or change the pod's requests, selectors or tolerations"),
    ("FailedMount", "create the volume's ConfigMap or Secret, or use a volume type that the node supports"),
];

/// The explanation, most general sentence first.
pub fn sentences(facts: &Facts, now: Timestamp) -> Vec<String> {
    let mut lines = vec![state(facts)];
    lines.extend(scaled_to_zero(facts));
    lines.extend(ownership(facts));
    let problems = problems(facts);
    lines.extend(problems.iter().map(Problem::sentence));
    lines.extend(ports::mismatches(facts));
    lines.extend(super::policies::sentences(facts));
    lines.extend(nodes(facts));
    lines.extend(links(facts));
    lines.extend(warning(facts, now));
    lines.extend(problems.iter().find_map(Problem::advice).map(|advice| format!("Try: {advice}.")));
    lines
}

fn shown(object: &Value) -> String {
    format!("{}/{}", kind_of(object).to_lowercase(), name_of(object))
}

/// The first sentence: the object's overall state.
fn state(facts: &Facts) -> String {
    let object = &facts.object;
    let (shown, status) = (shown(object), &object["status"]);
    if let Some(since) = object["metadata"]["deletionTimestamp"].as_str() {
        let finalizers: Vec<&str> =
            items(&object["metadata"]["finalizers"]).iter().filter_map(Value::as_str).collect();
        let held = if finalizers.is_empty() {
            String::new()
        } else {
            format!(", held by the finalizers {}", finalizers.join(", "))
        };
        return format!("{shown} has been terminating since {since}{held}.");
    }
    match kind_of(object) {
        "Pod" => {
            let phase = status["phase"].as_str().unwrap_or("Unknown");
            let ready = if condition(object, "Ready").is_some_and(|c| c["status"] == "True") {
                "and ready"
            } else {
                "and not ready"
            };
            format!("{shown} is {phase} {ready}.")
        }
        "Node" => match condition(object, "Ready") {
            Some(ready) if ready["status"] == "True" => format!("{shown} is Ready."),
            ready => {
                let why = ready.and_then(|ready| ready["message"].as_str()).unwrap_or("it has not reported");
                format!("{shown} is not ready: {}.", why.trim_end_matches('.'))
            }
        },
        "Service" => {
            let endpoints: Vec<&Value> =
                facts.slices.iter().flat_map(|slice| items(&slice["endpoints"])).collect();
            let ready = endpoints.iter().filter(|e| e["conditions"]["ready"] != false).count();
            format!(
                "{shown} has {ready} of {} ready; its selector matches {}.",
                count(endpoints.len(), "endpoint"),
                count(facts.pods.len(), "pod")
            )
        }
        _ if object["spec"]["replicas"].is_number() => {
            let desired = count(object["spec"]["replicas"].as_u64().unwrap_or(0), "pod");
            let ready = status["readyReplicas"].as_i64().unwrap_or(0);
            let paused = if object["spec"]["paused"] == true { " Its rollout is paused." } else { "" };
            format!("{shown} has {ready} of {desired} ready.{paused}")
        }
        _ => match status["phase"].as_str() {
            Some(phase) => format!("{shown} is {phase}."),
            None => format!("{shown} exists; its status reports no problem."),
        },
    }
}

fn count(number: impl ToString, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// For a Service without pods whose Deployment starts on demand.
fn scaled_to_zero(facts: &Facts) -> Option<String> {
    let label = isopod_spec::apps::scale_to_zero::WAKE_LABEL;
    let wakes = facts.slices.iter().any(|slice| slice["metadata"]["labels"][label].is_string());
    (wakes && facts.pods.is_empty()).then(|| {
        "Its Deployment has scaled to zero; the next request starts a pod and waits for it.".to_owned()
    })
}

fn ownership(facts: &Facts) -> Option<String> {
    let chain: Vec<String> = facts.owners.iter().map(shown).collect();
    (!chain.is_empty()).then(|| format!("It is owned by {}.", chain.join(", which is owned by ")))
}

fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).iter().find(|c| c["type"] == kind)
}

/// One reason why pods are not ready, and the pods that report it.
struct Problem {
    reason: String,
    message: String,
    pods: Vec<String>,
}

impl Problem {
    fn advice(&self) -> Option<String> {
        // The scheduler's message for a volume whose node is down or deleted.
        let lost = self
            .message
            .split_once("The pod's volume is on node ")
            .and_then(|(_, rest)| rest.split_once(','));
        if let Some((node, _)) = lost {
            return Some(format!(
                "bring node {node} back, since only it has the volume's data; if it is lost for good, delete the claim and \
                 create it again for an empty volume"
            ));
        }
        ADVICE.iter().find(|(reason, _)| *reason == self.reason).map(|(_, advice)| (*advice).to_owned())
    }

    fn sentence(&self) -> String {
        let (first, rest) = self.pods.split_first().expect("a problem comes from a pod");
        let others = match rest.len() {
            0 => String::new(),
            1 => " and 1 other".to_owned(),
            more => format!(" and {more} others"),
        };
        let message = if self.message.is_empty() {
            String::new()
        } else {
            format!(": {}", self.message.trim_end_matches(['.', ':', ' ']))
        };
        format!("pod/{first}{others}: {}{message}.", self.reason)
    }
}

/// Groups the pods that are not ready by reason, most common first.
fn problems(facts: &Facts) -> Vec<Problem> {
    let mut grouped: BTreeMap<String, Problem> = BTreeMap::new();
    for pod in &facts.pods {
        for (reason, message) in reasons(pod) {
            let problem = grouped.entry(reason.clone()).or_insert_with(|| Problem {
                reason,
                message,
                pods: Vec::new(),
            });
            problem.pods.push(name_of(pod).to_owned());
        }
    }
    let mut all: Vec<Problem> = grouped.into_values().collect();
    all.sort_by_key(|problem| std::cmp::Reverse(problem.pods.len()));
    all
}

/// Why a pod is not ready: its scheduling, else each of its containers.
fn reasons(pod: &Value) -> Vec<(String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    if let Some(scheduled) = condition(pod, "PodScheduled").filter(|c| c["status"] == "False") {
        return vec![(text(&scheduled["reason"]), text(&scheduled["message"]))];
    }
    let statuses = ["initContainerStatuses", "containerStatuses"]
        .into_iter()
        .flat_map(|list| items(&pod["status"][list]));
    let mut found: Vec<(String, String)> = Vec::new();
    for status in statuses.filter(|status| status["ready"] != true) {
        let container = text(&status["name"]);
        let describe =
            |why: &Value| (text(&why["reason"]), format!("container {container}: {}", text(&why["message"])));
        let (waiting, ended, last) =
            (&status["state"]["waiting"], &status["state"]["terminated"], &status["lastState"]["terminated"]);
        if ended["reason"] == "Completed" {
            continue;
        }
        if last.is_object() && waiting["reason"] == "CrashLoopBackOff" && last["reason"] == "OOMKilled" {
            found.push(describe(last));
        } else if last.is_object() && waiting["reason"] == "CrashLoopBackOff" {
            let message = format!(
                "container {container} keeps exiting, last with code {}: {}",
                last["exitCode"],
                text(&last["message"])
            );
            found.push((text(&waiting["reason"]), message));
        } else if waiting.is_object() {
            found.push(describe(waiting));
        } else if ended.is_object() {
            let code = ended["exitCode"].as_i64().unwrap_or(0);
            found.push((
                text(&ended["reason"]),
                format!("container {container} exited with code {code}: {}", text(&ended["message"])),
            ));
        } else if status["state"]["running"].is_object() {
            found.push((
                "NotReady".into(),
                format!("container {container} is running, but its readiness probe has not succeeded"),
            ));
        }
    }
    if found.is_empty() && pod["status"]["reason"].is_string() {
        found.push((text(&pod["status"]["reason"]), text(&pod["status"]["message"])));
    }
    found
}

/// Nodes of the pods that are not ready themselves.
fn nodes(facts: &Facts) -> Vec<String> {
    let unready = facts
        .nodes
        .iter()
        .filter(|node| hosts_a_pod(facts, node))
        .filter(|node| condition(node, "Ready").is_none_or(|c| c["status"] != "True"));
    unready
        .map(|node| {
            let why =
                condition(node, "Ready").and_then(|c| c["message"].as_str()).unwrap_or("it has not reported");
            format!("Its node/{} is not ready: {}.", name_of(node), why.trim_end_matches('.'))
        })
        .collect()
}

fn hosts_a_pod(facts: &Facts, node: &Value) -> bool {
    facts.pods.iter().any(|pod| pod["spec"]["nodeName"] == name_of(node))
}

/// The broken links from and to the object's nodes; the first few, since all nodes may report the same.
fn links(facts: &Facts) -> Vec<String> {
    let is_object = |node| kind_of(&facts.object) == "Node" && name_of(&facts.object) == name_of(node);
    let own: Vec<&str> =
        facts.nodes.iter().filter(|node| is_object(node) || hosts_a_pod(facts, node)).map(name_of).collect();
    let broken = facts.nodes.iter().filter_map(|node| {
        let report = condition(node, isopod_spec::node::PEERS_REACHABLE)
            .filter(|report| report["status"] == "False")?;
        let message = report["message"].as_str()?;
        let is_relevant =
            own.iter().any(|own| *own == name_of(node) || message.contains(&format!("node {own} ")));
        is_relevant
            .then(|| format!("node/{} reports: {}.", name_of(node), message.replace(char::is_control, " ")))
    });
    broken.take(3).collect()
}

/// The newest warning about the object or its pods.
fn warning(facts: &Facts, now: Timestamp) -> Option<String> {
    let event = facts.events.iter().rfind(|event| event["type"] == "Warning")?;
    let message = event["message"].as_str().unwrap_or_default().trim().trim_end_matches('.');
    let count = event["count"]
        .as_i64()
        .filter(|count| *count > 1)
        .map_or(String::new(), |count| format!(", {count} times"));
    let last: Option<Timestamp> = event["lastTimestamp"].as_str().and_then(|time| time.parse().ok());
    let ago =
        last.map_or(String::new(), |last| format!(", {} s ago", (now.as_second() - last.as_second()).max(0)));
    let about = event["involvedObject"]["name"].as_str().unwrap_or_default();
    Some(format!(
        "Latest warning, about {about}{count}{ago}: {}: {message}.",
        event["reason"].as_str().unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, status: Value) -> Value {
        json!({ "kind": "Pod", "metadata": { "name": name }, "status": status })
    }

    fn waiting(reason: &str, message: &str) -> Value {
        json!({ "containerStatuses": [{ "name": "c", "ready": false, "state": { "waiting": { "reason": reason, "message": message } } }] })
    }

    fn deployment() -> Value {
        json!({ "kind": "Deployment", "metadata": { "name": "web" }, "spec": { "replicas": 3 }, "status": { "readyReplicas": 1 } })
    }

    fn explained(facts: &Facts) -> String {
        sentences(facts, "2026-01-01T00:01:00Z".parse().expect("a time")).join("\n")
    }

    #[test]
    fn a_deployment_whose_image_is_missing() {
        let message = "Back-off pulling image \"registry.local/web:v9\"";
        let event = json!({
            "type": "Warning", "reason": "Failed", "message": "no manifest v9", "count": 4,
            "lastTimestamp": "2026-01-01T00:00:50Z", "involvedObject": { "name": "web-1" },
        });
        let facts = Facts {
            object: deployment(),
            pods: vec![
                pod("web-1", waiting("ImagePullBackOff", message)),
                pod("web-2", waiting("ImagePullBackOff", message)),
            ],
            events: vec![event],
            ..Facts::default()
        };
        assert_eq!(
            explained(&facts),
            "deployment/web has 1 of 3 pods ready.\n\
             pod/web-1 and 1 other: ImagePullBackOff: container c: Back-off pulling image \"registry.local/web:v9\".\n\
             Latest warning, about web-1, 4 times, 10 s ago: Failed: no manifest v9.\n\
             Try: check the image name; `isopod get images` lists the cluster's images and `isopod push` adds one."
        );
    }

    #[test]
    fn a_pod_that_no_node_fits_and_its_owners() {
        let status = json!({
            "phase": "Pending",
            "conditions": [{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/1 nodes are available: 1 Insufficient cpu." }],
        });
        let object = pod("web-1", status);
        let owners = vec![json!({ "kind": "ReplicaSet", "metadata": { "name": "web-a" } }), deployment()];
        let facts = Facts { pods: vec![object.clone()], object, owners, ..Facts::default() };
        assert_eq!(
            explained(&facts),
            "pod/web-1 is Pending and not ready.\n\
             It is owned by replicaset/web-a, which is owned by deployment/web.\n\
             pod/web-1: Unschedulable: 0/1 nodes are available: 1 Insufficient cpu.\n\
             Try: add capacity, or change the pod's requests, selectors or tolerations."
        );
    }

    #[test]
    fn a_pod_whose_volume_is_on_a_lost_node() {
        let message = "0/2 nodes are available. The pod's volume is on node n2, which is not available.";
        let condition = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message });
        let object = pod("db-0", json!({ "conditions": [condition] }));
        let text = explained(&Facts { pods: vec![object.clone()], object, ..Facts::default() });
        assert!(text.contains("Try: bring node n2 back") && !text.contains("capacity"), "{text}");
    }

    #[test]
    fn a_pod_whose_node_fell_silent() {
        let object = pod("web-1", json!({ "phase": "Running" }));
        // List items have no `kind`.
        let node = |name: &str, status: &str, message: &str| {
            let ready = json!({ "type": "Ready", "status": status, "message": message });
            json!({ "metadata": { "name": name }, "status": { "conditions": [ready] } })
        };
        let nodes = vec![
            node("n1", "Unknown", "Kubelet stopped posting node status."),
            node("n2", "True", "kubelet is posting ready status"),
            json!({ "metadata": { "name": "n3" } }),
            node("unrelated", "Unknown", ""),
        ];
        let pods = ["n1", "n2", "n3"].map(|node| {
            let mut pod = object.clone();
            pod["spec"] = json!({ "nodeName": node });
            pod
        });
        let facts = Facts { pods: pods.into(), object, nodes, ..Facts::default() };
        assert_eq!(
            explained(&facts),
            "pod/web-1 is Running and not ready.\n\
             Its node/n1 is not ready: Kubelet stopped posting node status.\n\
             Its node/n3 is not ready: it has not reported."
        );
    }

    #[test]
    fn a_reason_without_a_message_ends_with_the_container() {
        let object = pod("web-1", waiting("ContainerCreating", ""));
        let facts = Facts { pods: vec![object.clone()], object, ..Facts::default() };
        assert!(explained(&facts).ends_with("ContainerCreating: container c."), "{}", explained(&facts));
    }

    #[test]
    fn a_service_without_endpoints() {
        let object = json!({ "kind": "Service", "metadata": { "name": "web" } });
        let facts = Facts { object, ..Facts::default() };
        assert_eq!(explained(&facts), "service/web has 0 of 0 endpoints ready; its selector matches 0 pods.");
    }

    #[test]
    fn a_container_killed_for_its_memory_is_distinguished_from_a_crash() {
        let status = json!({ "phase": "Running", "containerStatuses": [{
            "name": "c", "ready": false,
            "state": { "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 10s" } },
            "lastState": { "terminated": { "reason": "OOMKilled", "message": "memory limit 8Mi reached", "exitCode": 137 } },
        }] });
        let object = pod("web-1", status);
        let facts = Facts { pods: vec![object.clone()], object, ..Facts::default() };
        assert!(
            explained(&facts).contains("OOMKilled: container c: memory limit 8Mi reached."),
            "{}",
            explained(&facts)
        );
    }
}
