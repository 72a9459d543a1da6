//! Rejects ephemeral containers that cannot run alongside the pod's containers, since they cannot be removed later.

use isopod_raft_store::Snapshot;
use isopod_spec::artifact::CLUSTER_REGISTRY;
use isopod_spec::field_error::{FieldErrors, Path, quote};
use isopod_spec::registry;
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1::{EphemeralContainer, Node, Pod};

use crate::stored::try_decode;

const SPEC: Path<'static> = Path::new("spec");
const DOCKER: &str = "docker";

/// Rejects ephemeral containers in a new pod: they can only be added to a running one.
pub(super) fn refuse_first(kind: &Kind, pod: &Pod) -> Result<(), Status> {
    let mut errors = FieldErrors::new();
    if added(pod, None).next().is_some() {
        errors.forbidden(&SPEC.child("ephemeralContainers"), "cannot be set on create");
    }
    invalid_if_any(kind, pod, &errors)
}

/// Rejects containers that were added since `old` and cannot run.
pub(super) fn refuse(snapshot: &Snapshot, kind: &Kind, pod: &Pod, old: &Pod) -> Result<(), Status> {
    if added(pod, Some(old)).next().is_none() {
        return Ok(());
    }
    let name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    let node =
        snapshot.get(&registry::kind_of::<Node>().key("", name)).map(try_decode::<Node>).transpose()?;
    invalid_if_any(kind, pod, &faults(pod, old, node.as_ref()))
}

fn invalid_if_any(kind: &Kind, pod: &Pod, errors: &FieldErrors) -> Result<(), Status> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, name, errors)) }
}

fn faults(pod: &Pod, old: &Pod, node: Option<&Node>) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let list = SPEC.child("ephemeralContainers");
    for (index, container) in added(pod, Some(old)) {
        let path = list.index(index);
        let image = container.image.as_deref().unwrap_or_default();
        // An image of the cluster's own registry may be WebAssembly, which every node runs.
        let is_elsewhere = !image.starts_with(&format!("{CLUSTER_REGISTRY}/"));
        if let Some(node) = node.filter(|node| is_elsewhere && !runs_docker(node)) {
            let node = quote(node.metadata.name.as_deref().unwrap_or_default());
            let detail = format!(
                "the pod's node {node} has no Docker to run it: debug a copy of the pod on another node with kubectl debug --copy-to, or use kubectl logs and kubectl port-forward"
            );
            errors.forbidden(&path, &detail);
        }
        let target = container.target_container_name.as_deref().unwrap_or_default();
        if is_wasm(pod, target) {
            let detail = "is WebAssembly and has no processes to inspect: omit the target";
            errors.invalid(&path.child("targetContainerName"), target, detail);
        }
    }
    errors
}

/// The ephemeral containers that `old` does not have, with their indexes.
fn added<'p>(pod: &'p Pod, old: Option<&'p Pod>) -> impl Iterator<Item = (usize, &'p EphemeralContainer)> {
    fn all(pod: &Pod) -> impl Iterator<Item = &EphemeralContainer> {
        pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten())
    }
    let had = move |name: &str| old.is_some_and(|old| all(old).any(|own| own.name == name));
    all(pod).enumerate().filter(move |(_, own)| !had(&own.name))
}

/// A node that does not report its runtimes is assumed to support all.
fn runs_docker(node: &Node) -> bool {
    let runtimes = node.status.as_ref().and_then(|status| status.runtime_handlers.as_ref());
    runtimes.is_none_or(|all| all.iter().any(|one| one.name.as_deref() == Some(DOCKER)))
}

/// Whether the container runs as WebAssembly, according to the ID that its node reported.
fn is_wasm(pod: &Pod, container: &str) -> bool {
    let status = pod.status.as_ref();
    let lists =
        status.into_iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let mut named = lists.flatten().flatten().filter(|own| own.name == container);
    named.any(|own| own.container_id.as_deref().is_some_and(|id| !id.starts_with("docker://")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_cannot_run_beside_the_others_is_refused() {
        let pod = |ephemeral: serde_json::Value| -> Pod {
            serde_json::from_value(json!({
                "metadata": {"name": "p"},
                "spec": {"containers": [{"name": "c"}, {"name": "d"}], "ephemeralContainers": ephemeral},
                "status": {"containerStatuses": [
                    {"name": "c", "containerID": "wasmtime://1"}, {"name": "d", "containerID": "docker://1"},
                ]},
            }))
            .expect("a pod")
        };
        let node = |runtimes: serde_json::Value| -> Node {
            let status = json!({"runtimeHandlers": runtimes});
            serde_json::from_value(json!({"metadata": {"name": "n"}, "status": status})).expect("a node")
        };
        let (both, wasm) =
            (node(json!([{"name": "wasm"}, {"name": "docker"}])), node(json!([{"name": "wasm"}])));
        let old = pod(json!([{"name": "before", "image": "busybox"}]));
        for (added, node, expected) in [
            (json!({"name": "e", "image": "busybox"}), &both, ""),
            (json!({"name": "e", "image": "busybox", "targetContainerName": "d"}), &both, ""),
            (json!({"name": "before", "image": "busybox"}), &wasm, ""),
            (json!({"name": "e", "image": "registry.local/tool:v1"}), &wasm, ""),
            (json!({"name": "e", "image": "busybox"}), &wasm, "\"n\" has no Docker to run it"),
            (
                json!({"name": "e", "image": "busybox", "targetContainerName": "c"}),
                &both,
                "targetContainerName: Invalid value: \"c\": is WebAssembly",
            ),
        ] {
            let errors = faults(&pod(json!([added])), &old, Some(node));
            let message = errors.message();
            assert!(message.contains(expected) && errors.is_empty() == expected.is_empty(), "{message}");
        }
    }
}
