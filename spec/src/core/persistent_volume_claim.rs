//! PersistentVolumeClaim: a request for storage that outlives pods.
//!
//! Rules: `pkg/apis/core/v1/defaults.go`, `pkg/apis/core/validation` (ValidatePersistentVolumeClaim); columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Path};
use crate::quantity::{self, Amount};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::{defaults, meta, selector, validation};

/// The access modes and their abbreviations in tables.
const MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

/// Formats access modes for a table cell.
pub(super) fn access_modes(modes: Option<&[String]>) -> String {
    let modes = modes.unwrap_or_default();
    let shown = MODES.iter().filter(|(mode, _)| modes.iter().any(|own| own == mode)).map(|(_, short)| *short);
    shown.collect::<Vec<_>>().join(",")
}

/// There must be at least one access mode, and all must be known.
pub(super) fn check_modes(modes: Option<&[String]>, spec: &Path<'_>, errors: &mut FieldErrors) {
    let path = spec.child("accessModes");
    let modes = modes.unwrap_or_default();
    if modes.is_empty() {
        errors.required(&path, "at least 1 access mode is required");
    }
    let known = MODES.map(|(mode, _)| mode);
    for mode in modes.iter().filter(|mode| !known.contains(&mode.as_str())) {
        errors.not_supported(&path, mode, &known);
    }
    if modes.iter().any(|mode| mode == "ReadWriteOncePod")
        && modes.iter().any(|mode| mode != "ReadWriteOncePod")
    {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// The finalizer that blocks deletion of a claim while a pod uses it.
pub const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// Adds a finalizer unless the object already has it.
pub(super) fn protect(meta: &mut ObjectMeta, finalizer: &str) {
    let finalizers = meta.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|own| own == finalizer) {
        finalizers.push(finalizer.to_owned());
    }
}

impl Resource for PersistentVolumeClaim {
    fn declaration() -> Declaration {
        Declaration {
            delete_returns_object: true,
            ..Declaration::of::<Self>("persistentvolumeclaim")
                .short_names(&["pvc"])
                .subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        default_spec(self.spec.get_or_insert_default());
        let status = self.status.get_or_insert_default();
        defaults::text(&mut status.phase, "Pending");
    }

    fn prepare_create(&mut self) {
        let phase = Some("Pending".to_owned());
        self.status = Some(PersistentVolumeClaimStatus { phase, ..PersistentVolumeClaimStatus::default() });
        protect(&mut self.metadata, PROTECTION);
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        if let Some(spec) = &self.spec {
            validate_spec(spec, &SPEC, errors);
        }
    }

    fn validate_update(&self, old: &Self, target: Target, errors: &mut FieldErrors) {
        let (Target::Main, Some(spec), Some(was)) = (target, &self.spec, &old.spec) else { return };
        if fixed(spec) != fixed(&with_choices(was, spec)) {
            let detail = "spec is immutable after creation except resources.requests and volumeAttributesClassName \
                          for bound claims";
            errors.forbidden(&SPEC, detail);
        }
        if let (Some(size), Some(before)) = (requested(spec), requested(was))
            && size < before
        {
            let path = SPEC.child("resources");
            let path = path.child("requests");
            errors.forbidden(&path.child("storage"), "field can not be less than previous value");
        }
    }

    fn warnings(&self) -> Vec<String> {
        super::deprecated::annotations(&self.metadata, &Path::new("metadata"))
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Status", "Current phase."),
            Column::text("Volume", "Capacity of the bound volume."),
            Column::text("Capacity", "Storage capacity."),
            Column::text("Access Modes", "Access modes."),
            Column::text("StorageClass", "The StorageClass."),
            Column::text("VolumeAttributesClass", "The VolumeAttributesClass."),
            Column::AGE,
            Column::text("VolumeMode", "Filesystem or Block.").wide(),
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let (spec, status) = (self.spec.as_ref(), self.status.as_ref());
        let bound = spec.and_then(|spec| spec.volume_name.as_deref()).filter(|name| !name.is_empty());
        let capacity = status.and_then(|status| Some(status.capacity.as_ref()?.get("storage")?.0.as_str()));
        let modes = status.and_then(|status| status.access_modes.as_deref());
        let phase = match &self.metadata.deletion_timestamp {
            Some(_) => Some("Terminating"),
            None => status.and_then(|status| status.phase.as_deref()),
        };
        let class = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref());
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(phase),
            Cell::from(bound),
            Cell::from(bound.and(capacity)),
            Cell::from(if bound.is_some() { access_modes(modes) } else { String::new() }),
            Cell::from(spec.and_then(|spec| spec.storage_class_name.as_deref())),
            Cell::from(class.unwrap_or("<unset>")),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
            Cell::from(spec.and_then(|spec| spec.volume_mode.as_deref()).unwrap_or("<unset>")),
        ]
    }
}

/// Sets the defaults of a claim's or claim template's spec.
pub(super) fn default_spec(spec: &mut PersistentVolumeClaimSpec) {
    defaults::text(&mut spec.volume_mode, "Filesystem");
    let resources = spec.resources.iter_mut();
    let amounts = resources.flat_map(|own| own.requests.iter_mut().chain(own.limits.iter_mut()));
    amounts.flatten().for_each(|(_, amount)| quantity::canonicalize(amount));
}

/// Validates a claim's or claim template's spec.
pub(crate) fn validate_spec(spec: &PersistentVolumeClaimSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    check_modes(spec.access_modes.as_deref(), path, errors);
    if let Some(chosen) = &spec.selector {
        selector::validate(chosen, &path.child("selector"), errors);
    }
    validation::required_word(
        &path.child("volumeMode"),
        spec.volume_mode.as_ref(),
        &["Block", "Filesystem"],
        errors,
    );
    check_size(requested(spec), &path.child("resources"), errors);
    for (field, class) in [
        ("storageClassName", &spec.storage_class_name),
        ("volumeAttributesClassName", &spec.volume_attributes_class_name),
    ] {
        validation::optional_syntax(
            &path.child(field),
            class.as_ref(),
            meta::dns_1123_subdomain_faults,
            errors,
        );
    }
    if let Some(own) = &spec.data_source_ref {
        validation::reference(
            &path.child("dataSourceRef"),
            own.api_group.as_ref(),
            &own.kind,
            &own.name,
            errors,
        );
    }
}

/// Validates the storage amount of a resource list, which is required.
pub(super) fn check_size(size: Option<Amount>, list: &Path<'_>, errors: &mut FieldErrors) {
    match size {
        None => errors.required(&list.key("storage"), ""),
        Some(size) if size.is_negative() || size.is_zero() => {
            errors.invalid(&list.key("storage"), &size.to_string(), "must be greater than zero")
        }
        Some(_) => {}
    }
}

/// The old spec with the new volume name and storage class, which can be set once while the claim is unbound.
fn with_choices(
    was: &PersistentVolumeClaimSpec,
    new: &PersistentVolumeClaimSpec,
) -> PersistentVolumeClaimSpec {
    let is_bound = was.volume_name.as_ref().is_some_and(|name| !name.is_empty());
    let mut was = was.clone();
    if !is_bound {
        was.volume_name.clone_from(&new.volume_name);
        was.storage_class_name = was.storage_class_name.or_else(|| new.storage_class_name.clone());
    }
    was
}

fn requested(spec: &PersistentVolumeClaimSpec) -> Option<Amount> {
    let requests = spec.resources.as_ref()?.requests.as_ref()?;
    Amount::parse(&requests.get("storage")?.0).ok()
}

/// The spec without its mutable fields.
fn fixed(spec: &PersistentVolumeClaimSpec) -> PersistentVolumeClaimSpec {
    PersistentVolumeClaimSpec { resources: None, volume_attributes_class_name: None, ..spec.clone() }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, check_update, create};

    const CLAIM: &str = "{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}";

    #[test]
    fn invalid_claims_are_rejected() {
        check_invalid::<PersistentVolumeClaim>(
            "{metadata: {name: a}}",
            expect![[r#"
                spec.accessModes: Required value: at least 1 access mode is required
                spec.resources[storage]: Required value"#]],
        );
        check_invalid::<PersistentVolumeClaim>(
            "{metadata: {name: a}, spec: {accessModes: [Sometimes], volumeMode: Air, resources: {requests: {storage: 0}}}}",
            expect![[r#"
                spec.accessModes: Unsupported value: "Sometimes": supported values: "ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"
                spec.volumeMode: Unsupported value: "Air": supported values: "Block", "Filesystem"
                spec.resources[storage]: Invalid value: "0": must be greater than zero"#]],
        );
        let other = CLAIM.replace("ReadWriteOnce", "ReadWriteMany");
        check_update::<PersistentVolumeClaim>(
            CLAIM,
            &other,
            Target::Main,
            expect![[
                r#"PersistentVolumeClaim "data" is invalid: spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims"#
            ]],
        );
    }

    #[test]
    fn a_claim_waits_and_is_a_row() {
        let claim = create::<PersistentVolumeClaim>(CLAIM).unwrap();
        check_row::<PersistentVolumeClaim>(
            claim.as_ref(),
            expect![[r#"
            Name: "data"
            Status: "Pending"
            Volume: ""
            Capacity: ""
            Access Modes: ""
            StorageClass: ""
            VolumeAttributesClass: "<unset>"
            Age: "0s"
            VolumeMode*: "Filesystem""#]],
        );
    }
}
