//! The names of a pod's containers in the Docker daemon.

use k8s_openapi::api::core::v1::Pod;

/// The name of a pod's sandbox, by which its containers refer to it.
pub(crate) fn sandbox_name(pod: &Pod) -> String {
    container_name(pod, "POD", 0)
}

/// The name shown by `docker ps`.
pub(crate) fn container_name(pod: &Pod, container: &str, attempt: u32) -> String {
    let meta = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    format!("isopod_{container}_{}_{}_{}_{attempt}", text(&meta.name), text(&meta.namespace), text(&meta.uid))
}
