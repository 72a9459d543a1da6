//! A container's `restartPolicyRules`, which map exit codes to actions.
//!
//! Follows `pkg/apis/core/validation` (validateContainerRestartPolicy).

use k8s_openapi::api::core::v1::Container;

use crate::field_error::{FieldErrors, Path};
use crate::validation;

const RESTART_ALL: &str = "RestartAllContainers";
const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;

/// The action of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleAction {
    /// Restart this container.
    Restart,
    /// Stop the other containers and start the pod again from its first init container.
    RestartAll,
}

/// The action of the first rule that matches the exit code.
pub fn action(container: &Container, exit_code: i32) -> Option<RuleAction> {
    let rule = container.restart_policy_rules.iter().flatten().find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            codes.values.as_ref().is_some_and(|values| values.contains(&exit_code))
                == (codes.operator == "In")
        })
    })?;
    Some(if rule.action == RESTART_ALL { RuleAction::RestartAll } else { RuleAction::Restart })
}

/// `path` is that of the container.
pub(super) fn validate(container: &Container, path: &Path<'_>, errors: &mut FieldErrors) {
    let Some(rules) = container.restart_policy_rules.as_ref().filter(|rules| !rules.is_empty()) else {
        return;
    };
    if container.restart_policy.is_none() {
        errors
            .required(&path.child("restartPolicy"), "must specify restartPolicy when restart rules are used");
    }
    let list = path.child("restartPolicyRules");
    if rules.len() > RULES_MAX {
        errors.forbidden(&list, &format!("must have at most {RULES_MAX} items"));
    }
    for (index, rule) in rules.iter().enumerate() {
        let path = list.index(index);
        validation::required_word(
            &path.child("action"),
            Some(&rule.action),
            &["Restart", RESTART_ALL],
            errors,
        );
        let path = path.child("exitCodes");
        let Some(codes) = &rule.exit_codes else {
            errors.required(&path, "must be specified");
            continue;
        };
        validation::required_word(&path.child("operator"), Some(&codes.operator), &["In", "NotIn"], errors);
        if codes.values.as_ref().is_some_and(|values| values.len() > EXIT_CODES_MAX) {
            errors.forbidden(&path.child("values"), &format!("must have at most {EXIT_CODES_MAX} items"));
        }
    }
}
