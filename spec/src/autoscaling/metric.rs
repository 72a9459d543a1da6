//! Validation of an autoscaler's metrics.
//!
//! Follows `pkg/apis/autoscaling/validation` (validateMetricSpec).

use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, MetricIdentifier, MetricSpec, MetricTarget,
};

use crate::field_error::{FieldErrors, Path};
use crate::quantity::Amount;
use crate::{meta, validation};

/// Validates one metric: it must have the source that its type names, and no other.
pub(super) fn validate(metric: &MetricSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let sources = [
        ("ContainerResource", "containerResource", metric.container_resource.as_ref().map(|own| &own.target)),
        ("External", "external", metric.external.as_ref().map(|own| &own.target)),
        ("Object", "object", metric.object.as_ref().map(|own| &own.target)),
        ("Pods", "pods", metric.pods.as_ref().map(|own| &own.target)),
        ("Resource", "resource", metric.resource.as_ref().map(|own| &own.target)),
    ];
    validation::required_word(
        &path.child("type"),
        Some(&metric.type_),
        &sources.map(|(word, ..)| word),
        errors,
    );
    for (word, field, given) in sources {
        let path = path.child(field);
        match (word == metric.type_, given) {
            (true, None) => errors.required(&path, "must populate information for the given metric source"),
            (true, Some(given)) => target(given, word, &path.child("target"), errors),
            (false, Some(_)) => errors.forbidden(&path, "must populate the given metric source only"),
            (false, None) => {}
        }
    }
    names(metric, path, errors);
}

/// Validates a reference to a scaled or measured object.
pub(super) fn reference(object: &CrossVersionObjectReference, path: &Path<'_>, errors: &mut FieldErrors) {
    validation::reference(path, None, &object.kind, &object.name, errors);
    if let Some(version) = object.api_version.as_ref().filter(|version| version.matches('/').count() > 1) {
        errors.invalid(
            &path.child("apiVersion"),
            version,
            &format!("unexpected GroupVersion string: {version}"),
        );
    }
}

fn names(metric: &MetricSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let mut name = |field: &str, name: &str, what: &str, faults| match name {
        "" => errors.required(&path.child(field), &format!("must specify a {what}")),
        name => validation::syntax(&path.child(field), name, faults, errors),
    };
    let measured = [
        ("external.metric.name", metric.external.as_ref().map(|own| &own.metric)),
        ("object.metric.name", metric.object.as_ref().map(|own| &own.metric)),
        ("pods.metric.name", metric.pods.as_ref().map(|own| &own.metric)),
    ];
    for (field, identifier) in measured {
        if let Some(MetricIdentifier { name: own, .. }) = identifier {
            name(field, own, "metric name", meta::path_segment_faults);
        }
    }
    if let Some(own) = &metric.resource {
        name("resource.name", &own.name, "resource name", |_| Vec::new());
    }
    if let Some(own) = &metric.container_resource {
        name("containerResource.name", &own.name, "resource name", meta::qualified_name_faults);
        name("containerResource.container", &own.container, "container", meta::dns_1123_label_faults);
    }
    if let Some(own) = &metric.object {
        reference(&own.described_object, &path.child("object").child("describedObject"), errors);
    }
}

fn target(target: &MetricTarget, source: &str, path: &Path<'_>, errors: &mut FieldErrors) {
    if !["Utilization", "Value", "AverageValue"].contains(&&*target.type_) {
        errors.invalid(
            &path.child("type"),
            &target.type_,
            "must be either Utilization, Value, or AverageValue",
        );
    }
    let [value, average, share] =
        ["value", "averageValue", "averageUtilization"].map(|field| path.child(field));
    for (path, given) in [(&value, &target.value), (&average, &target.average_value)] {
        if let Some(given) = given
            && Amount::try_from(given).is_ok_and(|own| own.is_negative() || own.is_zero())
        {
            errors.invalid(path, &given.0, "must be positive");
        }
    }
    if let Some(percent) = target.average_utilization.filter(|percent| *percent < 1) {
        errors.invalid(&share, percent, "must be greater than 0");
    }
    match (source, &target.value, &target.average_value, target.average_utilization) {
        ("Resource" | "ContainerResource", _, None, None) => {
            errors.required(&share, "must set either a target raw value or a target utilization");
        }
        ("Resource" | "ContainerResource", _, Some(_), Some(_)) => {
            errors.forbidden(&average, "may not set both a target raw value and a target utilization");
        }
        ("Pods", _, None, _) => errors.required(&average, "must specify a positive target averageValue"),
        ("Object", None, None, _) => {
            errors.required(&average, "must set either a target value or averageValue")
        }
        ("External", None, None, _) => {
            errors.required(&average, "must set either a target value for metric or a per-pod target");
        }
        ("External", Some(_), Some(_), _) => {
            errors.forbidden(&value, "may not set both a target value for metric and a per-pod target");
        }
        _ => {}
    }
}
