//! Pod: containers that run together on a node.
//!
//! Rules: <https://kubernetes.io/docs/concepts/workloads/pods/>, `pkg/apis/core/v1/defaults.go`,
//! `pkg/apis/core/validation` (ValidatePodSpec, ValidatePodUpdate), `pkg/registry/core/pod` (strategies).

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{Pod, PodCondition, PodIP, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use crate::field_error::{FieldErrors, Path};
use crate::resource::{Declaration, Part, Resource, Subresource, Target, Update};
use crate::table::{Cell, Column, RowCondition};

pub mod annotations;
pub mod binding;
mod containers;
mod defaults;
pub mod egress;
pub mod ephemeral;
pub mod host_ports;
mod probes;
pub mod qos;
mod resize;
pub mod resources;
pub mod restart;
mod scheduling;
mod security;
pub mod stores;
mod table;
mod template;
mod update;
mod validate;
mod volumes;
mod warnings;

pub(crate) use containers::amounts as validate_amounts;
pub(crate) use scheduling::{node_selector as validate_node_selector, tolerations as validate_tolerations};
pub(crate) use table::{container_names, images};
pub(crate) use template::{default_template, template_warnings, validate_template};
pub(super) use volumes::{host_path as validate_host_path, machine_path as validate_machine_path};

/// The default termination grace period.
pub const DEFAULT_GRACE_SECONDS: i64 = 30;

const SPEC: Path<'_> = Path::new("spec");

/// True when the pod is in a terminal phase.
pub fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// The pod's phase; empty until the server sets one.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// The condition of that type.
pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

/// The grace period of a delete: the requested one, else the pod's own; zero for an unscheduled or finished pod. A
/// negative value counts as one second, as upstream.
pub fn deletion_grace_seconds(pod: &Pod, asked: Option<i64>) -> i64 {
    let spec = pod.spec.as_ref();
    let unscheduled = spec.and_then(|spec| spec.node_name.as_deref()).unwrap_or_default().is_empty();
    if unscheduled || is_finished(pod) {
        return 0;
    }
    let own = spec.and_then(|spec| spec.termination_grace_period_seconds);
    let seconds = asked.or(own).unwrap_or(DEFAULT_GRACE_SECONDS);
    if seconds < 0 { 1 } else { seconds }
}

impl Resource for Pod {
    const SELECTABLE: &'static [&'static str] = &[
        "spec.nodeName",
        "spec.host",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.podIPs",
        "status.nominatedNodeName",
    ];

    fn declaration() -> Declaration {
        Declaration {
            has_generation: true,
            delete_returns_object: true,
            graceful_delete: true,
            ..Declaration::of::<Self>("pod").short_names(&["po"]).in_category_all().subresources(&[
                Subresource::ATTACH,
                Subresource::BINDING,
                Subresource::EPHEMERAL_CONTAINERS,
                Subresource::EVICTION,
                Subresource::EXEC,
                Subresource::LOG,
                Subresource::PORT_FORWARD,
                Subresource::POD_PROXY,
                Subresource::RESIZE,
                Subresource::STATUS,
            ])
        }
    }

    fn set_defaults(&mut self) {
        defaults::pod(self);
        if let Some(status) = &mut self.status {
            sync_addresses(status);
        }
    }

    fn prepare_create(&mut self) {
        let qos_class = self.spec.as_ref().map(|spec| qos::class(spec).as_str().to_owned());
        let gated = self.spec.as_ref().is_some_and(is_gated);
        let conditions = gated.then(|| vec![scheduling::gated_condition(&self.metadata)]);
        self.status = Some(PodStatus {
            phase: Some("Pending".to_owned()),
            qos_class,
            conditions,
            ..PodStatus::default()
        });
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        match Update::of_pod(target) {
            // Binding writes a node into the spec and a condition into the status.
            Update::Binding => return,
            Update::EphemeralContainers => return ephemeral::reset_other_fields(self, old),
            Update::Resize => return resize::reset_other_fields(self, old),
            Update::Status => {}
            _ => {
                if let Some((spec, old)) = self.spec.as_mut().zip(old.spec.as_ref()) {
                    update::keep_admitted(spec, old);
                }
                self.status.clone_from(&old.status);
                return;
            }
        }
        self.spec.clone_from(&old.spec);
        self.metadata = ObjectMeta {
            deletion_timestamp: old.metadata.deletion_timestamp.clone(),
            owner_references: old.metadata.owner_references.clone(),
            ..std::mem::take(&mut self.metadata)
        };
        let status = self.status.get_or_insert_default();
        status.qos_class = old.status.as_ref().and_then(|status| status.qos_class.clone());
    }

    fn deletion_grace(&self, requested: Option<i64>) -> i64 {
        deletion_grace_seconds(self, requested)
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        validate_annotations(self, errors);
        match &self.spec {
            None => errors.required(&SPEC.child("containers"), ""),
            Some(spec) => {
                validate::spec(spec, &SPEC, errors);
                validate::images(spec, &SPEC, errors);
            }
        }
    }

    fn validate_change(&self, old: &Self, target: Target, errors: &mut FieldErrors) {
        stores::validate_change(&self.metadata, &old.metadata, errors);
        match Update::of_pod(target) {
            Update::Main if self.spec == old.spec => return validate_annotations(self, errors),
            Update::Main | Update::Resize => self.validate(errors),
            _ => {}
        }
        update::step(self, old, Update::of_pod(target), errors);
    }

    fn warnings(&self) -> Vec<String> {
        let mut all = self.spec.as_ref().map(|spec| warnings::of(spec, &SPEC)).unwrap_or_default();
        all.extend(super::deprecated::annotations(&self.metadata, &Path::new("metadata")));
        all.extend(annotations::warnings(self.metadata.annotations.as_ref()));
        all
    }

    fn columns() -> Vec<Column> {
        table::columns()
    }

    const ROW: Part = table::ROW;

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        table::cells(self, now)
    }

    fn row_conditions(&self) -> Vec<RowCondition> {
        table::row_conditions(self)
    }

    fn field(&self, label: &str) -> Cow<'_, str> {
        let (spec, status) = (self.spec.as_ref(), self.status.as_ref());
        let value = match label {
            "spec.nodeName" | "spec.host" => spec.and_then(|spec| spec.node_name.as_deref()),
            "spec.restartPolicy" => spec.and_then(|spec| spec.restart_policy.as_deref()),
            "spec.schedulerName" => spec.and_then(|spec| spec.scheduler_name.as_deref()),
            "spec.serviceAccountName" => spec.and_then(|spec| spec.service_account_name.as_deref()),
            "spec.hostNetwork" => {
                let host = spec.and_then(|spec| spec.host_network).unwrap_or(false);
                return if host { "true".into() } else { "false".into() };
            }
            "status.phase" => status.and_then(|status| status.phase.as_deref()),
            "status.podIP" => status.and_then(|status| status.pod_ip.as_deref()),
            "status.podIPs" => {
                let ips = status.into_iter().flat_map(|status| status.pod_ips.iter().flatten());
                return ips.map(|ip| ip.ip.as_str()).collect::<Vec<_>>().join(",").into();
            }
            _ => status.and_then(|status| status.nominated_node_name.as_deref()),
        };
        value.unwrap_or_default().into()
    }
}

fn validate_annotations(pod: &Pod, errors: &mut FieldErrors) {
    let path = Path::new("metadata");
    annotations::validate(pod.metadata.annotations.as_ref(), &path.child("annotations"), errors);
}

/// True while the pod has scheduling gates.
pub fn is_gated(spec: &PodSpec) -> bool {
    spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
}

/// Keeps `podIP` and the first of `podIPs` equal, whichever was written. If they differ, `podIP` wins.
fn sync_addresses(status: &mut PodStatus) {
    let ip = status.pod_ip.clone().filter(|ip| !ip.is_empty());
    match (ip, status.pod_ips.as_deref().unwrap_or_default()) {
        (Some(ip), listed) if listed.first().is_none_or(|first| first.ip != ip) => {
            status.pod_ips = Some(vec![PodIP { ip }])
        }
        (None, [first, ..]) => status.pod_ip = Some(first.ip.clone()),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
