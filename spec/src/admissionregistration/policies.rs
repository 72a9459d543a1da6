//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: rules in CEL for writes of any kind.
//!
//! Rules: `pkg/apis/admissionregistration/v1/defaults.go`, `pkg/apis/admissionregistration/validation`; columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::admissionregistration::v1::{
    MatchCondition, MatchResources, MutatingAdmissionPolicy, ParamKind, ValidatingAdmissionPolicy,
    ValidatingAdmissionPolicySpec, Variable,
};
use k8s_openapi::jiff::Timestamp;

use super::{API_EXTENSIONS, matching};
use crate::apiextensions::expressions::Expression;
use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Path};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::{defaults, meta, validation};

pub(super) fn declare(declaration: Declaration) -> Declaration {
    Declaration {
        has_generation: true,
        unconditional_update: false,
        categories: vec![API_EXTENSIONS.to_owned()],
        ..declaration
    }
}

/// Sets the defaults of the request matching criteria.
pub(super) fn default_match(resources: &mut MatchResources) {
    defaults::text(&mut resources.match_policy, "Equivalent");
    resources.namespace_selector.get_or_insert_default();
    resources.object_selector.get_or_insert_default();
    let rules = [&mut resources.resource_rules, &mut resources.exclude_resource_rules];
    for rule in rules.into_iter().flatten().flatten() {
        defaults::text(&mut rule.scope, "*");
    }
}

fn validate_common(
    failure_policy: Option<&String>,
    constraints: Option<&MatchResources>,
    (rules, count): (&str, usize),
    errors: &mut FieldErrors,
) {
    validation::optional_word(&SPEC.child("failurePolicy"), failure_policy, &["Fail", "Ignore"], errors);
    let path = SPEC.child("matchConstraints");
    match constraints {
        None => errors.required(&path, ""),
        Some(own) if own.resource_rules.as_ref().is_none_or(Vec::is_empty) => {
            errors.required(&path.child("resourceRules"), "");
        }
        Some(own) => matching::resources(own, &path, errors),
    }
    if count == 0 {
        errors.required(&SPEC.child(rules), "");
    }
}

fn expression(text: Option<&str>, variables: &[Variable], path: &Path<'_>, errors: &mut FieldErrors) {
    matching::expression(&Expression::of_policy(text.unwrap_or_default(), variables), path, errors);
}

/// Checks the parameter kind, the variables and the match conditions.
fn validate_inputs(
    parameters: Option<&ParamKind>,
    variables: &[Variable],
    conditions: &[MatchCondition],
    errors: &mut FieldErrors,
) {
    if let Some(ParamKind { api_version, kind }) = parameters {
        for (field, value) in [("paramKind.apiVersion", api_version), ("paramKind.kind", kind)] {
            if value.as_deref().unwrap_or_default().is_empty() {
                errors.required(&SPEC.child(field), "");
            }
        }
    }
    let (list, mut names) = (SPEC.child("variables"), validation::Unique::default());
    for (index, Variable { name, expression: text }) in variables.iter().enumerate() {
        let path = list.index(index);
        let is_identifier = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        if !is_identifier {
            errors.invalid(&path.child("name"), name, "name is not a valid CEL identifier");
        }
        names.note(&path.child("name"), name, errors);
        expression(Some(text), &variables[..index], &path.child("expression"), errors);
    }
    matching::conditions(conditions, |text| Expression::of_policy(text, variables), &SPEC, errors);
}

fn validate_rules(spec: &ValidatingAdmissionPolicySpec, variables: &[Variable], errors: &mut FieldErrors) {
    let list = SPEC.child("validations");
    for (index, rule) in spec.validations.iter().flatten().enumerate() {
        let path = list.index(index);
        expression(Some(&rule.expression), variables, &path.child("expression"), errors);
        if let Some(text) = &rule.message_expression {
            expression(Some(text), variables, &path.child("messageExpression"), errors);
        }
        let reasons = &["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"];
        validation::optional_word(&path.child("reason"), rule.reason.as_ref(), reasons, errors);
    }
    let (list, mut keys) = (SPEC.child("auditAnnotations"), validation::Unique::default());
    for (index, annotation) in spec.audit_annotations.iter().flatten().enumerate() {
        let path = list.index(index);
        validation::required_syntax(&path.child("key"), &annotation.key, meta::qualified_name_faults, errors);
        keys.note(&path.child("key"), &annotation.key, errors);
        expression(Some(&annotation.value_expression), variables, &path.child("valueExpression"), errors);
    }
}

fn cells(policy: &impl Resource, rules: usize, parameters: Option<&ParamKind>, now: Timestamp) -> Vec<Cell> {
    let part = |part: Option<&String>| part.cloned().unwrap_or_default();
    let parameters = parameters.map_or("<unset>".to_owned(), |kind| {
        format!("{}/{}", part(kind.api_version.as_ref()), part(kind.kind.as_ref()))
    });
    let metadata = policy.metadata();
    vec![
        Cell::from(metadata.name.as_deref()),
        Cell::from(rules),
        Cell::from(parameters),
        Cell::from(age(metadata.creation_timestamp.as_ref(), now)),
    ]
}

impl Resource for ValidatingAdmissionPolicy {
    fn declaration() -> Declaration {
        declare(Declaration::of::<Self>("validatingadmissionpolicy").subresources(&[Subresource::STATUS]))
    }

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        defaults::text(&mut spec.failure_policy, "Fail");
        spec.match_constraints.iter_mut().for_each(default_match);
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(Default::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        let rules = spec.validations.as_deref().unwrap_or_default();
        let count = rules.len() + spec.audit_annotations.as_ref().map_or(0, Vec::len);
        let constraints = spec.match_constraints.as_ref();
        validate_common(spec.failure_policy.as_ref(), constraints, ("validations", count), errors);
        let variables = spec.variables.as_deref().unwrap_or_default();
        let conditions = spec.match_conditions.as_deref().unwrap_or_default();
        validate_inputs(spec.param_kind.as_ref(), variables, conditions, errors);
        validate_rules(spec, variables, errors);
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::integer("Validations", "Number of validations."),
            Column::text("ParamKind", "Kind of the parameter resource."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.clone().unwrap_or_default();
        cells(self, spec.validations.map_or(0, |own| own.len()), spec.param_kind.as_ref(), now)
    }
}

impl Resource for MutatingAdmissionPolicy {
    fn declaration() -> Declaration {
        declare(Declaration::of::<Self>("mutatingadmissionpolicy"))
    }

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        defaults::text(&mut spec.failure_policy, "Fail");
        spec.match_constraints.iter_mut().for_each(default_match);
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        let changes = spec.mutations.as_deref().unwrap_or_default();
        let constraints = spec.match_constraints.as_ref();
        validate_common(spec.failure_policy.as_ref(), constraints, ("mutations", changes.len()), errors);
        let variables = spec.variables.as_deref().unwrap_or_default();
        let conditions = spec.match_conditions.as_deref().unwrap_or_default();
        validate_inputs(spec.param_kind.as_ref(), variables, conditions, errors);
        for (index, change) in changes.iter().enumerate() {
            let path = SPEC.child("mutations");
            let (path, known) = (path.index(index), ["ApplyConfiguration", "JSONPatch"]);
            validation::required_word(&path.child("patchType"), Some(&change.patch_type), &known, errors);
            let configuration = change.apply_configuration.as_ref();
            match change.patch_type.as_str() {
                "ApplyConfiguration" => {
                    let text = configuration.and_then(|own| own.expression.as_deref());
                    expression(text, variables, &path.child("applyConfiguration.expression"), errors);
                }
                "JSONPatch" => {
                    let text = change.json_patch.as_ref().and_then(|own| own.expression.as_deref());
                    expression(text, variables, &path.child("jsonPatch.expression"), errors);
                }
                _ => {}
            }
        }
        let reinvocation = SPEC.child("reinvocationPolicy");
        let known = &["IfNeeded", "Never"];
        validation::required_word(&reinvocation, spec.reinvocation_policy.as_ref(), known, errors);
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::integer("Mutations", "Number of mutations."),
            Column::text("ParamKind", "Kind of the parameter resource."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.clone().unwrap_or_default();
        cells(self, spec.mutations.map_or(0, |own| own.len()), spec.param_kind.as_ref(), now)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, check_stored, create};

    #[test]
    fn a_validating_policy_is_filled_in_and_is_a_row() {
        let policy = "{metadata: {name: few}, spec: {matchConstraints: {resourceRules: [{apiGroups: [apps], \
                      apiVersions: [v1], operations: [CREATE], resources: [deployments]}]}, \
                      validations: [{expression: 'object.spec.replicas <= 5'}]}}";
        check_stored::<ValidatingAdmissionPolicy>(
            policy,
            expect![[r#"
            metadata:
              generation: 1
              name: few
            spec:
              failurePolicy: Fail
              matchConstraints:
                matchPolicy: Equivalent
                namespaceSelector: {}
                objectSelector: {}
                resourceRules:
                - apiGroups:
                  - apps
                  apiVersions:
                  - v1
                  operations:
                  - CREATE
                  resources:
                  - deployments
                  scope: "*"
              validations:
              - expression: object.spec.replicas <= 5
            status: {}
        "#]],
        );
        check_row::<ValidatingAdmissionPolicy>(
            create::<ValidatingAdmissionPolicy>(policy).unwrap().as_ref(),
            expect![[r#"
                Name: "few"
                Validations: 1
                ParamKind: "<unset>"
                Age: "0s""#]],
        );
    }

    #[test]
    fn policies_without_rules_are_refused() {
        check_invalid::<ValidatingAdmissionPolicy>(
            "{metadata: {name: a}, spec: {failurePolicy: Maybe}}",
            expect![[r#"
                spec.failurePolicy: Unsupported value: "Maybe": supported values: "Fail", "Ignore"
                spec.matchConstraints: Required value
                spec.validations: Required value"#]],
        );
        check_invalid::<MutatingAdmissionPolicy>(
            "{metadata: {name: a}, spec: {matchConstraints: {}, mutations: [{patchType: JSONPatch}]}}",
            expect![[r#"
                spec.matchConstraints.resourceRules: Required value
                spec.mutations[0].jsonPatch.expression: Required value: expression is not specified
                spec.reinvocationPolicy: Required value"#]],
        );
    }
}
