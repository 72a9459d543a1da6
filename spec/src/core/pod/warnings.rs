//! Warnings about fields that are allowed but probably do not do what their author intends.
//!
//! Follows `pkg/api/pod/warnings.go` where upstream warns as well.

use k8s_openapi::api::core::v1::{Container, ContainerPort, PodSpec};

use crate::core::deprecated;
use crate::field_error::Path;

/// Warnings about a pod or a template.
pub(crate) fn of(spec: &PodSpec, path: &Path<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    let (selector, volumes) = (path.child("nodeSelector"), path.child("volumes"));
    let labels = spec.node_selector.iter().flat_map(|labels| labels.keys());
    warnings.extend(labels.filter_map(|label| deprecated::node_label(label, &selector)));
    // The token volume that nearly every pod has is skipped, to save encoding it.
    let all = spec.volumes.iter().flatten().enumerate().filter(|(_, volume)| volume.projected.is_none());
    warnings.extend(all.filter_map(|(index, volume)| deprecated::volume_type(volume, &volumes.index(index))));
    repeated_ports(&spec.containers, &path.child("containers"), &mut warnings);
    for (field, list) in [
        ("containers", spec.containers.as_slice()),
        ("initContainers", spec.init_containers.as_deref().unwrap_or_default()),
    ] {
        let list_path = path.child(field);
        for (index, container) in list.iter().enumerate() {
            repeated_variables(container, &list_path.index(index), &mut warnings);
        }
    }
    if spec.resources.as_ref().is_some_and(|own| own.limits.is_some())
        && super::resources::concurrent(spec).count() > 1
    {
        let path = path.child("resources");
        warnings.push(format!(
            "{path}: limits are divided among the containers, which cannot borrow from each other"
        ));
    }
    if let Some(seconds) = spec.termination_grace_period_seconds.filter(|seconds| *seconds < 0) {
        let path = path.child("terminationGracePeriodSeconds");
        warnings.push(format!(
            "{path}: must be >= 0; negative values are invalid and will be treated as 1 ({seconds})"
        ));
    }
    warnings
}

/// The containers of a pod share one address, so their ports are compared with each other's.
fn repeated_ports(containers: &[Container], list: &Path<'_>, warnings: &mut Vec<String>) {
    /// Bounds the comparisons, which are quadratic.
    const COMPARED_MAX: usize = 256;
    let ports = containers.iter().enumerate().flat_map(|(container, own)| {
        own.ports.iter().flatten().enumerate().map(move |(index, port)| ((container, index), port))
    });
    let ports: Vec<((usize, usize), &ContainerPort)> = ports.take(COMPARED_MAX).collect();
    let place =
        |(container, index): (usize, usize)| list.index(container).child("ports").index(index).to_string();
    for (position, (at, port)) in ports.iter().enumerate() {
        let clash = ports[..position].iter().find_map(|(first, other)| Some((*first, clash(port, other)?)));
        if let Some((first, kind)) = clash {
            warnings.push(format!("{}: {kind} port definition with {}", place(*at), place(first)));
        }
    }
}

fn clash(port: &ContainerPort, other: &ContainerPort) -> Option<&'static str> {
    if (port.container_port, &port.protocol) != (other.container_port, &other.protocol) {
        return None;
    }
    match (port.host_port == other.host_port, port.host_ip == other.host_ip) {
        (true, true) => Some("duplicate"),
        (true, false) if port.host_ip.is_none() || other.host_ip.is_none() => Some("dangerously ambiguous"),
        (false, _) if port.host_port.is_none() || other.host_port.is_none() => Some("overlapping"),
        _ => None,
    }
}

fn repeated_variables(container: &Container, path: &Path<'_>, warnings: &mut Vec<String>) {
    let list = path.child("env");
    let variables = container.env.as_deref().unwrap_or_default();
    for (index, variable) in variables.iter().enumerate() {
        if variables[..index].iter().any(|other| other.name == variable.name) {
            let this = list.index(index);
            let name = crate::field_error::quote(&variable.name);
            warnings.push(format!(
                "{this}: hides previous definition of {name}, which may be dropped when using apply"
            ));
        }
    }
}
