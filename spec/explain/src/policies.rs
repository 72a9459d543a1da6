//! Names the NetworkPolicies that isolate an object's pods, and the latest traffic that they denied.

use isopod_network_policy::{Direction, Identity, Policy};
use serde::Deserialize as _;

use super::gather::Facts;

/// Maximum number of policies named in one sentence.
const NAMED: usize = 5;

/// Empty if no policy selects one of the pods.
pub(super) fn sentences(facts: &Facts) -> Vec<String> {
    let policies: Vec<Policy> = facts
        .policies
        .iter()
        .filter_map(|policy| Some(Policy::new(&Option::deserialize(policy).ok()??)))
        .collect();
    let pods: Vec<String> = facts
        .pods
        .iter()
        .filter_map(|pod| Some(Identity::encode(&Option::deserialize(&pod["metadata"]).ok()??)))
        .collect();
    let isolation = |direction| {
        let applies =
            |policy: &&Policy| pods.iter().any(|pod| policy.isolates(Identity::decode(pod), direction));
        let all: Vec<String> = policies
            .iter()
            .filter(applies)
            .map(|policy| format!("networkpolicy/{}", policy.name()))
            .collect();
        let more = if all.len() > NAMED { format!(" and {} more", all.len() - NAMED) } else { String::new() };
        let named = all[..all.len().min(NAMED)].join(", ");
        (!all.is_empty()).then(|| format!("Its {direction} is limited by {named}{more}."))
    };
    let mut lines: Vec<String> =
        [Direction::Ingress, Direction::Egress].into_iter().filter_map(isolation).collect();
    let mut warnings = facts.events.iter().rev().filter(|event| event["type"] == "Warning");
    // The latest warning has its own sentence.
    let is_latest = warnings.next().is_some_and(|event| event["reason"] == "NetworkPolicyDenied");
    if let Some(event) = warnings.find(|event| !is_latest && event["reason"] == "NetworkPolicyDenied") {
        let (pod, message) = (&event["involvedObject"]["name"], &event["message"]);
        let [pod, message] = [pod, message].map(|text| text.as_str().unwrap_or_default());
        lines.push(format!("Latest denial, about {pod}: {message}."));
    }
    lines
}
