//! Validation of pod updates.
//!
//! Follows `pkg/apis/core/validation` (ValidatePodUpdate, ValidatePodStatusUpdate): a pod's spec is immutable, except
//! for its images, its deadline and its tolerations.

use k8s_openapi::api::core::v1::{
    Affinity, Container, NodeAffinity, NodeSelectorTerm, Pod, PodSpec, Toleration,
};
use serde_json::Value;

use super::{SPEC, ephemeral, resize};
use crate::field_error::{FieldErrors, Path};
use crate::resource::Update;
use crate::validation;

const UPDATABLE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
    `spec.tolerations` (only additions to existing tolerations),\
    `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Keeps what admission filled in at creation if an update omits it, so that a pod can be replaced by its own manifest.
pub(super) fn keep_admitted(spec: &mut PodSpec, old: &PodSpec) {
    fn keep<T: Clone>(new: &mut Option<T>, old: Option<&T>) {
        *new = new.take().or_else(|| old.cloned());
    }
    keep(&mut spec.priority, old.priority.as_ref());
    keep(&mut spec.priority_class_name, old.priority_class_name.as_ref());
    keep(&mut spec.preemption_policy, old.preemption_policy.as_ref());
    keep(&mut spec.service_account_name, old.service_account_name.as_ref());
    keep(&mut spec.service_account, old.service_account.as_ref());
    keep(&mut spec.overhead, old.overhead.as_ref());
    let token = old.volumes.iter().flatten().find(|volume| volume.name.starts_with("kube-api-access-"));
    let is_omitted = |name: &String| !spec.volumes.iter().flatten().any(|volume| volume.name == *name);
    let Some(token) = token.filter(|token| is_omitted(&token.name)) else { return };
    spec.volumes.get_or_insert_default().push(token.clone());
    let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
    for (container, old) in containers.zip(old.init_containers.iter().flatten().chain(&old.containers)) {
        for mount in old.volume_mounts.iter().flatten().filter(|mount| mount.name == token.name) {
            container.volume_mounts.get_or_insert_default().push(mount.clone());
        }
    }
}

/// Validates an update from `old` to `new`.
pub(super) fn step(new: &Pod, old: &Pod, target: Update, errors: &mut FieldErrors) {
    let (Some(spec), Some(old_spec)) = (&new.spec, &old.spec) else { return };
    match target {
        Update::Main => main(spec, old_spec, errors),
        Update::EphemeralContainers => ephemeral::step(spec, old_spec, errors),
        Update::Resize => resize::step(spec, old_spec, errors),
        Update::Status => {
            addresses(new, old, errors);
            let nominated = new.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
            if let Some(name) = nominated.filter(|name| !name.is_empty()) {
                let path = Path::new("status");
                let path = path.child("nominatedNodeName");
                validation::syntax(&path, name, crate::meta::dns_1123_subdomain_faults, errors);
            }
        }
        _ => {}
    }
}

/// Pod IPs must be valid because they become endpoints and parts of URLs. Values that are already stored are accepted.
fn addresses(new: &Pod, old: &Pod, errors: &mut FieldErrors) {
    fn of(pod: &Pod) -> impl Iterator<Item = &str> {
        let status = pod.status.iter();
        let listed =
            status.clone().flat_map(|status| status.pod_ips.iter().flatten()).map(|own| own.ip.as_str());
        status.filter_map(|status| status.pod_ip.as_deref()).filter(|ip| !ip.is_empty()).chain(listed)
    }
    if let Some(wrong) =
        of(new).find(|ip| ip.parse::<std::net::IpAddr>().is_err() && !of(old).any(|was| was == *ip))
    {
        errors.invalid(&Path::new("status").child("podIPs"), wrong, "must be a valid IP address");
    }
}

fn main(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    let init = |spec: &PodSpec| spec.init_containers.as_ref().map_or(0, Vec::len);
    if new.containers.len() != old.containers.len() {
        errors.forbidden(&SPEC.child("containers"), "pod updates may not add or remove containers");
        return;
    }
    if init(new) != init(old) {
        errors.forbidden(&SPEC.child("initContainers"), "pod updates may not add or remove containers");
        return;
    }
    deadline(new, old, errors);
    tolerations(new, old, errors);
    gates(new, old, errors);
    let allowed = with_updatable_fields_of(new, old);
    if allowed != *old {
        let changed = differences(&allowed, old);
        errors.forbidden(&SPEC, &format!("{UPDATABLE}\nchanged: {}", changed.join(", ")));
    }
}

/// `new` with its mutable fields reset to those of `old`.
fn with_updatable_fields_of(new: &PodSpec, old: &PodSpec) -> PodSpec {
    let mut spec = new.clone();
    keep_images(&mut spec.containers, &old.containers);
    if let (Some(containers), Some(old)) = (&mut spec.init_containers, &old.init_containers) {
        keep_images(containers, old);
    }
    spec.active_deadline_seconds = old.active_deadline_seconds;
    spec.tolerations.clone_from(&old.tolerations);
    spec.scheduling_gates.clone_from(&old.scheduling_gates);
    if super::is_gated(old) && is_narrowed(new, old) {
        spec.node_selector.clone_from(&old.node_selector);
        spec.affinity.get_or_insert_default().node_affinity = node_affinity(old).cloned();
        spec.affinity.take_if(|affinity| old.affinity.is_none() && *affinity == Affinity::default());
    }
    let was_negative = old.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0);
    if was_negative && new.termination_grace_period_seconds == Some(1) {
        spec.termination_grace_period_seconds = old.termination_grace_period_seconds;
    }
    spec
}

fn node_affinity(spec: &PodSpec) -> Option<&NodeAffinity> {
    spec.affinity.as_ref()?.node_affinity.as_ref()
}

/// Whether `new` allows no node that `old` excludes. This lets the owner of a scheduling gate choose the pod's
/// placement.
fn is_narrowed(new: &PodSpec, old: &PodSpec) -> bool {
    fn required(spec: &PodSpec) -> &[NodeSelectorTerm] {
        let required = node_affinity(spec)
            .and_then(|own| own.required_during_scheduling_ignored_during_execution.as_ref());
        required.map_or(&[], |required| &required.node_selector_terms)
    }
    let goes_on = |new: &Option<Vec<_>>, old: &Option<Vec<_>>| {
        new.as_deref().unwrap_or_default().starts_with(old.as_deref().unwrap_or_default())
    };
    let (terms, before) = (required(new), required(old));
    let mut selected = old.node_selector.iter().flatten();
    selected.all(|(key, value)| new.node_selector.as_ref().and_then(|own| own.get(key)) == Some(value))
        && (before.is_empty() || terms.len() == before.len())
        && terms.iter().zip(before).all(|(new, old)| {
            goes_on(&new.match_expressions, &old.match_expressions)
                && goes_on(&new.match_fields, &old.match_fields)
        })
}

fn keep_images(containers: &mut [Container], old: &[Container]) {
    for (container, old) in containers.iter_mut().zip(old) {
        container.image.clone_from(&old.image);
    }
}

/// A deadline may be set or shortened.
fn deadline(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    let path = SPEC.child("activeDeadlineSeconds");
    match (new.active_deadline_seconds, old.active_deadline_seconds) {
        (Some(new), Some(old)) if new > old => {
            errors.invalid(&path, new, "must be less than or equal to previous value");
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.invalid(&path, crate::field_error::Shown::json(&Value::Null), detail);
        }
        _ => {}
    }
}

/// Tolerations may be added; in an existing one only `tolerationSeconds` may change.
fn tolerations(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    let same = |a: &Toleration, b: &Toleration| {
        (&a.key, &a.operator, &a.value, &a.effect) == (&b.key, &b.operator, &b.value, &b.effect)
    };
    let new = new.tolerations.as_deref().unwrap_or_default();
    let kept = old.tolerations.iter().flatten().all(|old| new.iter().any(|new| same(new, old)));
    if !kept {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(&SPEC.child("tolerations"), detail);
    }
}

/// Scheduling gates may be removed, but not added.
fn gates(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    let before = old.scheduling_gates.as_deref().unwrap_or_default();
    let added = new.scheduling_gates.iter().flatten().find(|gate| !before.contains(gate));
    if let Some(gate) = added {
        let detail = format!("only deletion is allowed, but found new scheduling gate '{}'", gate.name);
        errors.forbidden(&SPEC.child("schedulingGates"), &detail);
    }
}

/// The paths of the fields in which two specs differ.
fn differences(new: &PodSpec, old: &PodSpec) -> Vec<String> {
    let (new, old) = (serde_json::to_value(new), serde_json::to_value(old));
    let mut paths = Vec::new();
    if let (Ok(new), Ok(old)) = (new, old) {
        compare(&new, &old, "spec", &mut paths);
    }
    paths
}

fn compare(new: &Value, old: &Value, path: &str, paths: &mut Vec<String>) {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            let mut keys: Vec<&String> = new.keys().chain(old.keys()).collect();
            keys.sort_unstable();
            keys.dedup();
            for key in keys {
                let null = &Value::Null;
                compare(
                    new.get(key).unwrap_or(null),
                    old.get(key).unwrap_or(null),
                    &format!("{path}.{key}"),
                    paths,
                );
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            for (index, (new, old)) in new.iter().zip(old).enumerate() {
                compare(new, old, &format!("{path}[{index}]"), paths);
            }
        }
        (new, old) if new != old => paths.push(path.to_owned()),
        _ => {}
    }
}
