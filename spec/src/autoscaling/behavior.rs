//! Defaults and validation of an autoscaler's scaling behavior.

use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior};

use crate::field_error::{FieldErrors, Path};
use crate::quantity::Amount;
use crate::validation;

const WINDOW_SECONDS_MAX: i32 = 3600;
const PERIOD_SECONDS_MAX: i32 = 1800;

/// Fills in the omitted parts of a partly specified behavior.
pub(super) fn set_defaults(behavior: &mut HorizontalPodAutoscalerBehavior) {
    let policy = |kind: &str, value| HPAScalingPolicy { type_: kind.to_owned(), value, period_seconds: 15 };
    let up = behavior.scale_up.get_or_insert_default();
    up.stabilization_window_seconds.get_or_insert(0);
    complete(up, vec![policy("Pods", 4), policy("Percent", 100)]);
    // The controller chooses the scale-down stabilization window.
    complete(behavior.scale_down.get_or_insert_default(), vec![policy("Percent", 100)]);
}

fn complete(rules: &mut HPAScalingRules, policies: Vec<HPAScalingPolicy>) {
    rules.select_policy.get_or_insert_with(|| "Max".to_owned());
    rules.policies.get_or_insert(policies);
}

pub(super) fn validate(
    behavior: &HorizontalPodAutoscalerBehavior,
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    for (name, rules) in [("scaleUp", &behavior.scale_up), ("scaleDown", &behavior.scale_down)] {
        if let Some(rules) = rules {
            validate_rules(rules, &path.child(name), errors);
        }
    }
}

fn validate_rules(rules: &HPAScalingRules, path: &Path<'_>, errors: &mut FieldErrors) {
    if let Some(seconds) = rules.stabilization_window_seconds {
        bounded(seconds, 0, WINDOW_SECONDS_MAX, &path.child("stabilizationWindowSeconds"), errors);
    }
    if let Some(select) = &rules.select_policy {
        let known = &["Disabled", "Max", "Min"];
        validation::required_word(&path.child("selectPolicy"), Some(select), known, errors);
    }
    if let Some(tolerance) = &rules.tolerance
        && Amount::try_from(tolerance).is_ok_and(Amount::is_negative)
    {
        errors.invalid(&path.child("tolerance"), &tolerance.0, "must be greater than or equal to 0");
    }
    let list = path.child("policies");
    if rules.policies.as_ref().is_some_and(Vec::is_empty) {
        errors.required(&list, "must specify at least one Policy");
    }
    for (index, policy) in rules.policies.iter().flatten().enumerate() {
        let path = list.index(index);
        validation::required_word(&path.child("type"), Some(&policy.type_), &["Percent", "Pods"], errors);
        bounded(policy.value, 1, i32::MAX, &path.child("value"), errors);
        bounded(policy.period_seconds, 1, PERIOD_SECONDS_MAX, &path.child("periodSeconds"), errors);
    }
}

fn bounded(value: i32, least: i32, most: i32, path: &Path<'_>, errors: &mut FieldErrors) {
    if value < least {
        let detail =
            if least == 0 { "must be greater than or equal to zero" } else { "must be greater than zero" };
        errors.invalid(path, value, detail);
    }
    if value > most {
        errors.invalid(path, value, &format!("must be less than or equal to {most}"));
    }
}
