//! Pod-level resources (`spec.resources`): their defaults, their validation, and each container's part of them.
//!
//! A pod's containers may run in different runtimes, so no cgroup can hold them all. The pod's limits are instead
//! divided among the containers that run together.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::field_error::{FieldErrors, Path};
use crate::quantity::Amount;

/// The resources that can be resized, and that nodes enforce for a whole pod.
pub const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// The containers that run together: sidecars and regular containers.
pub(super) fn concurrent(spec: &PodSpec) -> impl Iterator<Item = &Container> + Clone {
    let init = spec.init_containers.iter().flatten();
    init.filter(|container| container.restart_policy.as_deref() == Some("Always")).chain(&spec.containers)
}

/// In millicores or bytes. Zero counts as not set.
fn amount(list: Option<&BTreeMap<String, Quantity>>, name: &str) -> Option<i64> {
    let amount = Amount::try_from(list?.get(name)?).ok()?;
    Some(if name == "cpu" { amount.milli_value() } else { amount.value() }).filter(|amount| *amount > 0)
}

fn quantity(name: &str, amount: i64) -> Quantity {
    Quantity(if name == "cpu" { Amount::millis(amount) } else { Amount::bytes(amount) }.to_string())
}

fn request(resources: Option<&ResourceRequirements>, name: &str) -> Option<i64> {
    amount(resources?.requests.as_ref(), name)
}

fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<i64> {
    amount(resources?.limits.as_ref(), name)
}

/// The most that the containers request at one time.
fn requested(spec: &PodSpec, name: &str) -> i64 {
    let of = |container: &Container| request(container.resources.as_ref(), name).unwrap_or(0);
    let together = concurrent(spec).map(of).fold(0, i64::saturating_add);
    spec.init_containers.iter().flatten().map(of).fold(together, i64::max)
}

/// A pod-level limit without a request gets the containers' total request, or else the limit.
pub(super) fn default_requests(spec: &mut PodSpec) {
    for name in RESIZABLE {
        let Some(limit) = limit(spec.resources.as_ref(), name) else { continue };
        let total = Some(requested(spec, name)).filter(|total| *total > 0).unwrap_or(limit);
        let requests = spec.resources.get_or_insert_default().requests.get_or_insert_default();
        requests.entry(name.to_owned()).or_insert_with(|| quantity(name, total));
    }
}

/// Checks the pod's resources against its containers'. `path` is that of the spec.
pub(super) fn validate(spec: &PodSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let (whole, field) = (spec.resources.as_ref(), path.child("resources"));
    for name in RESIZABLE {
        let total = requested(spec, name);
        if let Some(request) = request(whole, name).filter(|request| *request < total) {
            let total = quantity(name, total).0;
            let detail = format!("must be greater than or equal to aggregate container requests of {total}");
            errors.invalid(&field.child("requests").key(name), &quantity(name, request).0, &detail);
        }
        let Some(most) = limit(whole, name) else { continue };
        for (index, container) in spec.containers.iter().enumerate() {
            if let Some(own) = limit(container.resources.as_ref(), name).filter(|own| *own > most) {
                let detail =
                    format!("must be less than or equal to pod limits of {}", quantity(name, most).0);
                let list = field.child("containers");
                errors.invalid(&list.index(index).key(name).child("limits"), &quantity(name, own).0, &detail);
            }
        }
    }
}

/// The requests and limits with which `container` runs: its own, completed and bounded by the pod's.
pub fn effective(spec: &PodSpec, container: &Container) -> ResourceRequirements {
    let mut resources = container.resources.clone().unwrap_or_default();
    let position = concurrent(spec).position(|other| other.name == container.name);
    for name in RESIZABLE {
        let own = |container: &Container| {
            let resources = container.resources.as_ref();
            (request(resources, name).unwrap_or(0), limit(resources, name).unwrap_or(i64::MAX))
        };
        let all: Vec<_> = concurrent(spec).map(own).collect();
        let part = |total: i64| position.map_or(total.min(own(container).1), |at| divide(total, &all)[at]);
        if let Some(total) = request(spec.resources.as_ref(), name) {
            resources.requests.get_or_insert_default().insert(name.to_owned(), quantity(name, part(total)));
        }
        if let Some(total) = limit(spec.resources.as_ref(), name) {
            // Zero would mean no limit.
            let part = quantity(name, part(total).max(1));
            resources.limits.get_or_insert_default().insert(name.to_owned(), part);
        }
    }
    resources
}

/// Gives each `(request, limit)` its request, and divides the rest of `total` evenly without exceeding a limit.
fn divide(total: i64, containers: &[(i64, i64)]) -> Vec<i64> {
    let mut parts: Vec<i64> = containers.iter().map(|(request, _)| *request).collect();
    let mut left = parts.iter().fold(total, |left, part| left.saturating_sub(*part)).max(0);
    let headroom = |index: usize| (containers[index].1 - containers[index].0).max(0);
    let mut order: Vec<usize> = (0..parts.len()).collect();
    order.sort_by_key(|index| headroom(*index));
    for (remaining, index) in (1..=i64::try_from(order.len()).unwrap_or(i64::MAX)).rev().zip(order) {
        let extra = headroom(index).min(left / remaining);
        parts[index] += extra;
        left -= extra;
    }
    parts
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::*;
    use crate::testing::create;

    fn pod(whole: &str, first: &str) -> String {
        format!(
            "{{metadata: {{name: p}}, spec: {{resources: {whole}, initContainers: [{{name: i, image: a}}], \
             containers: [{{name: a, image: a, resources: {first}}}, {{name: b, image: a}}]}}}}"
        )
    }

    #[test]
    fn a_pods_limit_is_divided_among_the_containers_that_run_together() {
        for (first, expected) in [
            ("{}", ["1Gi", "512Mi", "512Mi"]),
            ("{limits: {memory: 256Mi}}", ["1Gi", "256Mi", "768Mi"]),
            ("{requests: {memory: 512Mi}}", ["1Gi", "768Mi", "256Mi"]),
        ] {
            let pod = create::<Pod>(&pod("{limits: {memory: 1Gi}}", first)).unwrap();
            let spec = pod.get::<Pod>().unwrap().spec.as_ref().unwrap();
            let all = spec.init_containers.iter().flatten().chain(&spec.containers);
            let limits: Vec<_> =
                all.map(|own| effective(spec, own).limits.unwrap()["memory"].0.clone()).collect();
            assert_eq!(limits, expected, "{first}");
        }
    }

    #[test]
    fn pod_level_resources_decide_the_class_and_bound_the_containers() {
        let guaranteed = create::<Pod>(&pod("{limits: {cpu: 1, memory: 1Gi}}", "{}")).unwrap();
        let status = guaranteed.get::<Pod>().unwrap().status.as_ref().unwrap();
        assert_eq!(status.qos_class.as_deref(), Some("Guaranteed"));
        for (whole, first, expected) in [
            ("{requests: {cpu: 1}}", "{requests: {cpu: 2}}", "aggregate container requests of 2"),
            ("{limits: {cpu: 1}}", "{requests: {cpu: 1}, limits: {cpu: 2}}", "pod limits of 1"),
        ] {
            let error = create::<Pod>(&pod(whole, first)).err().unwrap().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
