//! FlowSchema: which requests belong to which priority level.
//!
//! Rules: `pkg/apis/flowcontrol/v1/defaults.go`, `pkg/apis/flowcontrol/validation` (ValidateFlowSchema); columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaStatus, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, keep_unwritten};
use crate::defaults;
use crate::field_error::{FieldErrors, Path, Shown};
use crate::meta;
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::validation;

const PRECEDENCE_DEFAULT: i32 = 1000;
const PRECEDENCE_MAX: i64 = 10_000;
/// The wildcard, which must be the only item of its list.
const ALL: &str = "*";

impl Resource for FlowSchema {
    fn declaration() -> Declaration {
        Declaration {
            has_generation: true,
            inert: Some("FlowSchema has no effect yet: requests are queued by caller"),
            ..Declaration::of::<Self>("flowschema").subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        defaults::nonzero(&mut self.spec.get_or_insert_default().matching_precedence, PRECEDENCE_DEFAULT);
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(FlowSchemaStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        let precedence = i64::from(spec.matching_precedence.unwrap_or_default());
        let path = SPEC.child("matchingPrecedence");
        validation::within(&path, precedence, 1, PRECEDENCE_MAX, errors);
        if precedence == 1 && self.metadata.name.as_deref() != Some("exempt") {
            errors.invalid(&path, precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        if let Some(method) = &spec.distinguisher_method {
            let path = SPEC.child("distinguisherMethod");
            let known = &["ByNamespace", "ByUser"];
            validation::required_word(&path.child("type"), Some(&method.type_), known, errors);
        }
        let (path, level) =
            (SPEC.child("priorityLevelConfiguration"), spec.priority_level_configuration.name.as_str());
        match level {
            "" => errors.required(&path.child("name"), "must reference a priority level"),
            _ => validation::syntax(&path.child("name"), level, meta::dns_1123_subdomain_faults, errors),
        }
        let path = SPEC.child("rules");
        for (index, rule) in spec.rules.iter().flatten().enumerate() {
            validate_rule(&path.index(index), rule, errors);
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("PriorityLevel", "The priority level of matching requests."),
            Column::text("MatchingPrecedence", "Matching precedence; the lowest value wins."),
            Column::text("DistinguisherMethod", "How flows are distinguished."),
            Column::AGE,
            Column::text("MissingPL", "Whether the priority level is missing."),
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.clone().unwrap_or_default();
        let conditions = self.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let mut dangling = conditions.filter(|condition| condition.type_.as_deref() == Some("Dangling"));
        let missing = dangling.next().and_then(|condition| condition.status.clone());
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(spec.priority_level_configuration.name),
            Cell::from(spec.matching_precedence.unwrap_or_default().to_string()),
            Cell::from(spec.distinguisher_method.map_or_else(|| "<none>".to_owned(), |method| method.type_)),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
            Cell::from(missing.unwrap_or_else(|| "?".to_owned())),
        ]
    }
}

fn validate_rule(path: &Path<'_>, rule: &PolicyRulesWithSubjects, errors: &mut FieldErrors) {
    let subjects = path.child("subjects");
    if rule.subjects.is_empty() {
        errors.required(&subjects, "subjects must contain at least one value");
    }
    for (index, subject) in rule.subjects.iter().enumerate() {
        validate_subject(&subjects.index(index), subject, errors);
    }
    let (on_resources, on_paths) = (
        rule.resource_rules.as_deref().unwrap_or_default(),
        rule.non_resource_rules.as_deref().unwrap_or_default(),
    );
    if on_resources.is_empty() && on_paths.is_empty() {
        errors.required(path, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for (index, own) in on_resources.iter().enumerate() {
        validate_resources(&path.child("resourceRules").index(index), own, errors);
    }
    for (index, own) in on_paths.iter().enumerate() {
        validate_paths(&path.child("nonResourceRules").index(index), own, errors);
    }
}

/// The field that `kind` names must be set, and no other.
fn validate_subject(path: &Path<'_>, subject: &Subject, errors: &mut FieldErrors) {
    let fields = [
        ("Group", "group", subject.group.as_ref().map(|own| own.name.as_str())),
        ("ServiceAccount", "serviceAccount", subject.service_account.as_ref().map(|own| own.name.as_str())),
        ("User", "user", subject.user.as_ref().map(|own| own.name.as_str())),
    ];
    if !fields.iter().any(|(kind, ..)| *kind == subject.kind) {
        errors.not_supported(&path.child("kind"), &subject.kind, &["Group", "ServiceAccount", "User"]);
        return;
    }
    for (kind, field, name) in fields {
        let own = path.child(field);
        match name {
            None if kind == subject.kind => {
                errors.required(&own, &format!("{field} is required when subject kind is '{kind}'"));
            }
            Some("") if kind == subject.kind => errors.required(&own.child("name"), ""),
            Some(_) if kind != subject.kind => {
                errors.forbidden(&own, &format!("{field} is forbidden when subject kind is not '{kind}'"));
            }
            _ => {}
        }
    }
}

fn validate_resources(path: &Path<'_>, rule: &ResourcePolicyRule, errors: &mut FieldErrors) {
    some(&path.child("verbs"), &rule.verbs, errors);
    some(&path.child("apiGroups"), &rule.api_groups, errors);
    some(&path.child("resources"), &rule.resources, errors);
    let (namespaces, path) = (rule.namespaces.as_deref().unwrap_or_default(), path.child("namespaces"));
    if namespaces.is_empty() && rule.cluster_scope != Some(true) {
        errors
            .required(&path, "resource rules that are not cluster scoped must supply at least one namespace");
    }
    alone(&path, namespaces, errors);
}

fn validate_paths(path: &Path<'_>, rule: &NonResourcePolicyRule, errors: &mut FieldErrors) {
    some(&path.child("verbs"), &rule.verbs, errors);
    some(&path.child("nonResourceURLs"), &rule.non_resource_urls, errors);
}

/// Requires at least one value.
fn some(path: &Path<'_>, values: &[String], errors: &mut FieldErrors) {
    if values.is_empty() {
        errors.required(path, "must contain at least one value");
    }
    alone(path, values, errors);
}

fn alone(path: &Path<'_>, values: &[String], errors: &mut FieldErrors) {
    if values.len() > 1 && values.iter().any(|value| value == ALL) {
        errors.invalid(path, Shown::json(values), "if '*' is present, must not specify other values");
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn a_schema_is_checked_and_is_a_row() {
        check_invalid::<FlowSchema>(
            "{metadata: {name: a}, spec: {matchingPrecedence: 1, distinguisherMethod: {type: ByDay},
              priorityLevelConfiguration: {name: ''}, rules: [{subjects: [{kind: User, group: {name: g}}],
              resourceRules: [{verbs: ['*', get], apiGroups: [], resources: [pods], clusterScope: true}]}]}}",
            expect![[r#"
                spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have matchingPrecedence 1
                spec.distinguisherMethod.type: Unsupported value: "ByDay": supported values: "ByNamespace", "ByUser"
                spec.priorityLevelConfiguration.name: Required value: must reference a priority level
                spec.rules[0].subjects[0].group: Forbidden: group is forbidden when subject kind is not 'Group'
                spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'
                spec.rules[0].resourceRules[0].verbs: Invalid value: ["*","get"]: if '*' is present, must not specify other values
                spec.rules[0].resourceRules[0].apiGroups: Required value: must contain at least one value"#]],
        );
        let schema = "{metadata: {name: a}, spec: {priorityLevelConfiguration: {name: low}, rules: [{subjects:
            [{kind: Group, group: {name: g}}], nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]}]}}";
        check_row::<FlowSchema>(
            create::<FlowSchema>(schema).unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                PriorityLevel: "low"
                MatchingPrecedence: "1000"
                DistinguisherMethod: "<none>"
                Age: "0s"
                MissingPL: "?""#]],
        );
    }
}
