//! Defaults and validation of a workload's pod template.

use k8s_openapi::api::core::v1::PodTemplateSpec;

use super::{defaults, validate, warnings};
use crate::field_error::{FieldErrors, Path};
use crate::meta;

/// Sets the pod defaults that apply to a template.
pub(crate) fn default_template(template: &mut PodTemplateSpec) {
    template.metadata.get_or_insert_default();
    defaults::pod_spec(template.spec.get_or_insert_default());
}

/// Validates a template, as far as possible before its pods exist.
pub(crate) fn validate_template(template: &PodTemplateSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let metadata = path.child("metadata");
    if let Some(labels) = template.metadata.as_ref().and_then(|meta| meta.labels.as_ref()) {
        meta::validate_labels(labels, &metadata.child("labels"), errors);
    }
    if let Some(annotations) = template.metadata.as_ref().and_then(|meta| meta.annotations.as_ref()) {
        let path = metadata.child("annotations");
        meta::validate_annotations(annotations, &path, errors);
        super::annotations::validate(Some(annotations), &path, errors);
    }
    match &template.spec {
        None => errors.required(&path.child("spec").child("containers"), ""),
        Some(spec) => validate::spec(spec, &path.child("spec"), errors),
    }
    if template.spec.as_ref().is_some_and(|spec| spec.ephemeral_containers.is_some()) {
        let path = path.child("spec");
        errors.forbidden(
            &path.child("ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        );
    }
}

/// Warnings about a template.
pub(crate) fn template_warnings(template: &PodTemplateSpec, path: &Path<'_>) -> Vec<String> {
    let mut all =
        template.spec.as_ref().map(|spec| warnings::of(spec, &path.child("spec"))).unwrap_or_default();
    if let Some(metadata) = &template.metadata {
        all.extend(crate::core::deprecated::annotations(metadata, &path.child("metadata")));
    }
    all.extend(super::annotations::warnings(
        template.metadata.as_ref().and_then(|meta| meta.annotations.as_ref()),
    ));
    all
}
