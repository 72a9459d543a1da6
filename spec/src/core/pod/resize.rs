//! The `resize` subresource, which changes the CPU and memory of a running pod.
//!
//! Follows `pkg/apis/core/validation` (ValidatePodResize) and `pkg/registry/core/pod` (podResizeStrategy).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{SPEC, qos};
use crate::field_error::{FieldErrors, Path};

const ONLY_CPU_AND_MEMORY: &str = "only cpu and memory resources are mutable";

/// Makes `pod` the old pod with the new resources and resize policies.
pub(super) fn reset_other_fields(pod: &mut Pod, old: &Pod) {
    let new = std::mem::replace(pod, old.clone());
    let ObjectMeta { resource_version, managed_fields, .. } = new.metadata;
    (pod.metadata.resource_version, pod.metadata.managed_fields) = (resource_version, managed_fields);
    let Some((spec, new)) = pod.spec.as_mut().zip(new.spec) else { return };
    spec.resources = new.resources;
    copy_resources(&mut spec.containers, new.containers);
    if let Some(init) = &mut spec.init_containers {
        copy_resources(init, new.init_containers.unwrap_or_default());
    }
}

/// If the container names differ, the new containers are copied whole, for [`step`] to reject.
fn copy_resources(containers: &mut Vec<Container>, new: Vec<Container>) {
    if !same_names(containers, &new) {
        *containers = new;
        return;
    }
    for (container, new) in containers.iter_mut().zip(new) {
        (container.resources, container.resize_policy) = (new.resources, new.resize_policy);
    }
}

fn same_names(one: &[Container], other: &[Container]) -> bool {
    one.iter().map(|container| &container.name).eq(other.iter().map(|container| &container.name))
}

/// Checks a resize from `old` to `new`.
pub(super) fn step(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    let class = qos::class(old);
    if qos::class(new) != class {
        errors.invalid(&SPEC, class.as_str(), "Pod QOS Class may not change as a result of resizing");
    }
    requirements(new.resources.as_ref(), old.resources.as_ref(), &SPEC.child("resources"), errors);
    let (init, old_init) = (new.init_containers.as_deref(), old.init_containers.as_deref());
    for (field, new, old) in [
        ("containers", &*new.containers, &*old.containers),
        ("initContainers", init.unwrap_or_default(), old_init.unwrap_or_default()),
    ] {
        let list = SPEC.child(field);
        if !same_names(new, old) {
            errors.forbidden(&list, "containers may not be added, removed, renamed or reordered on resize");
            continue;
        }
        for (index, (new, old)) in new.iter().zip(old).enumerate() {
            let path = list.index(index);
            requirements(new.resources.as_ref(), old.resources.as_ref(), &path.child("resources"), errors);
        }
    }
}

fn requirements(
    new: Option<&ResourceRequirements>,
    old: Option<&ResourceRequirements>,
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    let (new, old) = (new.cloned().unwrap_or_default(), old.cloned().unwrap_or_default());
    let mut is_fixed_changed = new.claims != old.claims;
    for (field, new, old) in [("requests", new.requests, old.requests), ("limits", new.limits, old.limits)] {
        let (new, old) = (new.unwrap_or_default(), old.unwrap_or_default());
        if old.keys().any(|name| !new.contains_key(name)) {
            errors.forbidden(&path.child(field), &format!("resource {field} cannot be removed"));
        }
        is_fixed_changed |= fixed(new) != fixed(old);
    }
    if is_fixed_changed {
        errors.forbidden(&SPEC, ONLY_CPU_AND_MEMORY);
    }
}

fn fixed(mut list: BTreeMap<String, Quantity>) -> BTreeMap<String, Quantity> {
    list.retain(|name, _| !super::resources::RESIZABLE.contains(&name.as_str()));
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::Target;
    use crate::testing::update;

    fn pod(image: &str, resources: &str) -> String {
        format!(
            "{{metadata: {{name: p}}, spec: {{containers: [{{name: c, image: {image}, resources: {resources}}}]}}}}"
        )
    }

    #[test]
    fn only_cpu_and_memory_change_and_only_through_the_subresource() {
        let old = pod("a", "{requests: {cpu: 1}, limits: {memory: 1Gi}}");
        let larger = pod("b", "{requests: {cpu: 2}, limits: {memory: 2Gi}}");
        let resized = update::<Pod>(&old, &larger, Target::RESIZE).unwrap();
        let container = &resized.get::<Pod>().unwrap().spec.as_ref().unwrap().containers[0];
        assert_eq!(container.image.as_deref(), Some("a"));
        assert_eq!(container.resources.as_ref().unwrap().limits.as_ref().unwrap()["memory"].0, "2Gi");
        assert_eq!(resized.meta().generation, Some(2));
        assert!(update::<Pod>(&old, &larger, Target::Main).is_err());
        for (resources, expected) in [
            ("{requests: {cpu: 1, memory: 1Gi}}", "resource limits cannot be removed"),
            ("{limits: {cpu: 1, memory: 1Gi}}", "Pod QOS Class may not change"),
            ("{requests: {cpu: 1}, limits: {memory: 1Gi, ephemeral-storage: 1Gi}}", ONLY_CPU_AND_MEMORY),
            ("{requests: {cpu: 1, memory: 2Gi}, limits: {memory: 1Gi}}", "must be less than or equal"),
        ] {
            let error = update::<Pod>(&old, &pod("a", resources), Target::RESIZE).err().unwrap().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
