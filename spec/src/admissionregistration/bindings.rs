//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding: where a policy applies, and with which
//! parameters.
//!
//! Rules: `pkg/apis/admissionregistration/v1/defaults.go`, `pkg/apis/admissionregistration/validation`; columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::admissionregistration::v1::{
    MatchResources, MutatingAdmissionPolicyBinding, ParamRef, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::jiff::Timestamp;

use super::matching;
use super::policies::{declare, default_match};
use crate::core::workload::SPEC;
use crate::field_error::{FieldErrors, Shown};
use crate::resource::{Declaration, Resource};
use crate::table::{Cell, Column, age};
use crate::{selector, validation};

fn validate_common(
    policy: &str,
    parameters: Option<&ParamRef>,
    resources: Option<&MatchResources>,
    errors: &mut FieldErrors,
) {
    if let Some(resources) = resources {
        matching::resources(resources, &SPEC.child("matchResources"), errors);
    }
    if policy.is_empty() {
        errors.required(&SPEC.child("policyName"), "");
    }
    let Some(parameters) = parameters else { return };
    let path = SPEC.child("paramRef");
    if parameters.name.is_some() == parameters.selector.is_some() {
        errors.required(&path.child("name"), "one of name or selector must be specified");
    }
    if let Some(labels) = &parameters.selector {
        selector::validate(labels, &path.child("selector"), errors);
    }
    let action = parameters.parameter_not_found_action.as_ref();
    validation::required_word(&path.child("parameterNotFoundAction"), action, &["Allow", "Deny"], errors);
}

fn columns() -> Vec<Column> {
    vec![
        Column::NAME,
        Column::text("PolicyName", "The policy."),
        Column::text("ParamRef", "The parameter resource."),
        Column::AGE,
    ]
}

fn cells(
    binding: &impl Resource,
    policy: Option<&str>,
    parameters: Option<&ParamRef>,
    now: Timestamp,
) -> Vec<Cell> {
    let parameters = parameters.map_or("<unset>".to_owned(), |own| match (&own.namespace, &own.name) {
        (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
        (None, Some(name)) => format!("*/{name}"),
        (_, None) => "<selector>".to_owned(),
    });
    let metadata = binding.metadata();
    vec![
        Cell::from(metadata.name.as_deref()),
        Cell::from(policy),
        Cell::from(parameters),
        Cell::from(age(metadata.creation_timestamp.as_ref(), now)),
    ]
}

impl Resource for ValidatingAdmissionPolicyBinding {
    fn declaration() -> Declaration {
        declare(Declaration::of::<Self>("validatingadmissionpolicybinding"))
    }

    fn set_defaults(&mut self) {
        self.spec.match_resources.iter_mut().for_each(default_match);
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        validate_common(
            &self.spec.policy_name,
            self.spec.param_ref.as_ref(),
            self.spec.match_resources.as_ref(),
            errors,
        );
        let (actions, path) = (&self.spec.validation_actions, SPEC.child("validationActions"));
        if actions.is_empty() {
            errors.required(&path, "");
        }
        for (index, action) in actions.iter().enumerate() {
            let path = path.index(index);
            validation::required_word(&path, Some(action), &["Audit", "Deny", "Warn"], errors);
            if actions[..index].contains(action) {
                errors.duplicate(&path, action);
            }
        }
        if ["Deny", "Warn"].iter().all(|wanted| actions.iter().any(|own| own == wanted)) {
            let detail = "must not contain both Deny and Warn (repeating the same validation failure information \
                          in the API response and headers serves no purpose)";
            errors.invalid(&path, Shown::json(actions), detail);
        }
    }

    fn columns() -> Vec<Column> {
        columns()
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        cells(self, Some(&self.spec.policy_name), self.spec.param_ref.as_ref(), now)
    }
}

impl Resource for MutatingAdmissionPolicyBinding {
    fn declaration() -> Declaration {
        declare(Declaration::of::<Self>("mutatingadmissionpolicybinding"))
    }

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.match_resources.iter_mut().for_each(default_match);
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        let policy = spec.policy_name.as_deref().unwrap_or_default();
        validate_common(policy, spec.param_ref.as_ref(), spec.match_resources.as_ref(), errors);
    }

    fn columns() -> Vec<Column> {
        columns()
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.as_ref();
        let policy = spec.and_then(|spec| spec.policy_name.as_deref());
        cells(self, policy, spec.and_then(|spec| spec.param_ref.as_ref()), now)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn a_binding_names_a_policy_and_what_happens() {
        check_invalid::<ValidatingAdmissionPolicyBinding>(
            "{metadata: {name: a}, spec: {policyName: '', validationActions: [Deny, Warn, Deny], paramRef: {}}}",
            expect![[r#"
                spec.policyName: Required value
                spec.paramRef.name: Required value: one of name or selector must be specified
                spec.paramRef.parameterNotFoundAction: Required value
                spec.validationActions[2]: Duplicate value: "Deny"
                spec.validationActions: Invalid value: ["Deny","Warn","Deny"]: must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)"#]],
        );
        let binding = "{metadata: {name: a}, spec: {policyName: few, validationActions: [Deny], \
                       paramRef: {name: limits, namespace: default, parameterNotFoundAction: Deny}}}";
        check_row::<ValidatingAdmissionPolicyBinding>(
            create::<ValidatingAdmissionPolicyBinding>(binding).unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                PolicyName: "few"
                ParamRef: "default/limits"
                Age: "0s""#]],
        );
        check_invalid::<MutatingAdmissionPolicyBinding>(
            "{metadata: {name: a}, spec: {}}",
            expect!["spec.policyName: Required value"],
        );
    }
}
