//! Validates what webhooks and policies have in common: rules, selectors, match conditions and expressions.

use k8s_openapi::api::admissionregistration::v1::{MatchCondition, MatchResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::apiextensions::expressions::Expression;
use crate::field_error::{FieldErrors, Path};
use crate::{meta, selector, validation};

/// Kubernetes' limit.
const CONDITIONS_MAX: usize = 64;

/// `lists` are the rule's operations, API groups, API versions and resources.
pub(super) fn rule(
    lists: [&Option<Vec<String>>; 4],
    scope: Option<&String>,
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    for (field, words) in ["operations", "apiGroups", "apiVersions", "resources"].into_iter().zip(lists) {
        if words.is_none() {
            errors.required(&path.child(field), "");
        }
    }
    for (index, operation) in lists[0].iter().flatten().enumerate() {
        let known = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
        validation::required_word(&path.child("operations").index(index), Some(operation), known, errors);
    }
    validation::optional_word(&path.child("scope"), scope, &["*", "Cluster", "Namespaced"], errors);
}

/// `selectors` are the namespace selector and the object selector.
pub(super) fn selection(
    match_policy: Option<&String>,
    selectors: [&Option<LabelSelector>; 2],
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    validation::optional_word(&path.child("matchPolicy"), match_policy, &["Equivalent", "Exact"], errors);
    for (field, given) in ["namespaceSelector", "objectSelector"].into_iter().zip(selectors) {
        if let Some(given) = given {
            selector::validate(given, &path.child(field), errors);
        }
    }
}

pub(super) fn resources(resources: &MatchResources, path: &Path<'_>, errors: &mut FieldErrors) {
    let selectors = [&resources.namespace_selector, &resources.object_selector];
    selection(resources.match_policy.as_ref(), selectors, path, errors);
    for (field, rules) in [
        ("resourceRules", &resources.resource_rules),
        ("excludeResourceRules", &resources.exclude_resource_rules),
    ] {
        for (index, own) in rules.iter().flatten().enumerate() {
            let lists = [&own.operations, &own.api_groups, &own.api_versions, &own.resources];
            rule(lists, own.scope.as_ref(), &path.child(field).index(index), errors);
        }
    }
}

pub(super) fn conditions(
    conditions: &[MatchCondition],
    compile: impl Fn(&str) -> Expression,
    parent: &Path<'_>,
    errors: &mut FieldErrors,
) {
    let (list, mut names) = (parent.child("matchConditions"), validation::Unique::default());
    if conditions.len() > CONDITIONS_MAX {
        return errors.too_many(&list, conditions.len(), CONDITIONS_MAX);
    }
    for (index, condition) in conditions.iter().enumerate() {
        let path = list.index(index);
        validation::required_syntax(
            &path.child("name"),
            &condition.name,
            meta::qualified_name_faults,
            errors,
        );
        names.note(&path.child("name"), &condition.name, errors);
        expression(&compile(&condition.expression), &path.child("expression"), errors);
    }
}

pub(super) fn expression(compiled: &Expression, path: &Path<'_>, errors: &mut FieldErrors) {
    if compiled.text().trim().is_empty() {
        errors.required(path, "expression is not specified");
    } else if let Some(error) = compiled.error() {
        errors.invalid(path, compiled.text(), error);
    }
}
