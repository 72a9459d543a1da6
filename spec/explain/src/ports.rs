//! Finds Service ports whose target port the selected pods do not serve.

use serde_json::Value;

use super::gather::{Facts, items, kind_of, name_of};

/// The port of an HTTP component that declares none.
const DEFAULT_PORT: u64 = 80;

/// One sentence for each Service port that one of its pods does not serve.
pub(super) fn mismatches(facts: &Facts) -> Vec<String> {
    if kind_of(&facts.object) != "Service" {
        return Vec::new();
    }
    let mismatch = |port: &Value| {
        let target = port["targetPort"].as_u64()?;
        facts.pods.iter().find_map(|pod| {
            let served = served_ports(pod).filter(|served| !served.contains(&target))?;
            let served: Vec<String> = served.iter().map(u64::to_string).collect();
            Some(format!(
                "Its port {} forwards to port {target}, but pod/{} listens on {}. Change the Service's targetPort or the containerPort.",
                port["port"],
                name_of(pod),
                served.join(", ")
            ))
        })
    };
    items(&facts.object["spec"]["ports"]).iter().filter_map(mismatch).collect()
}

/// The ports of a pod that runs only WebAssembly. Other containers may listen on ports that they do not declare.
fn served_ports(pod: &Value) -> Option<Vec<u64>> {
    let statuses = items(&pod["status"]["containerStatuses"]);
    let is_wasm =
        |status: &Value| status["containerID"].as_str().is_some_and(|id| id.starts_with("wasmtime://"));
    if statuses.is_empty() || !statuses.iter().all(is_wasm) {
        return None;
    }
    let mut ports = Vec::new();
    for container in items(&pod["spec"]["containers"]) {
        let declared = items(&container["ports"]);
        ports.extend(declared.iter().filter_map(|port| port["containerPort"].as_u64()));
        ports.extend(declared.is_empty().then_some(DEFAULT_PORT));
    }
    Some(ports)
}
