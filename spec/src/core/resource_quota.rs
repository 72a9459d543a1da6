//! ResourceQuota: limits on a namespace's total resource usage.
//!
//! Rules: `pkg/apis/core/v1/defaults.go`, `pkg/apis/core/validation` (ValidateResourceQuota); columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::core::v1::{ResourceQuota, ResourceQuotaSpec, ResourceQuotaStatus};
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Shown};
use crate::meta;
use crate::quantity::{self, Amount};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};

/// The standard resource names that have no domain, apart from huge pages.
const COUNTED: [&str; 19] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];
const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

impl Resource for ResourceQuota {
    fn declaration() -> Declaration {
        Declaration {
            delete_returns_object: true,
            ..Declaration::of::<Self>("resourcequota")
                .short_names(&["quota"])
                .subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.hard.iter_mut().flatten().for_each(|(_, amount)| quantity::canonicalize(amount));
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(ResourceQuotaStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        validate_scopes(spec, errors);
        let path = SPEC.child("hard");
        for (name, amount) in spec.hard.iter().flatten() {
            for fault in meta::qualified_name_faults(name) {
                errors.invalid(&path, name, &fault);
            }
            if !name.contains('/') && !name.contains("hugepages-") && !COUNTED.contains(&name.as_str()) {
                errors.invalid(&path.key(name), name, "must be a standard resource for quota");
            }
            if Amount::parse(&amount.0).is_ok_and(|amount| amount.value() < 0) {
                errors.invalid(&path.key(name), &amount.0, "must be greater than or equal to 0");
            }
        }
    }

    fn validate_update(&self, old: &Self, target: Target, errors: &mut FieldErrors) {
        if target == Target::Main {
            let scopes = |quota: &Self| quota.spec.as_ref().and_then(|spec| spec.scopes.clone());
            meta::immutable(&SPEC.child("scopes"), &scopes(self), &scopes(old), errors);
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Request", "Used and allowed requests."),
            Column::text("Limit", "Used and allowed limits."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let status = self.status.as_ref();
        let used = status.and_then(|status| status.used.as_ref());
        let shown = |limits: bool| {
            let hard = self.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
            let own = hard.filter(|(name, _)| name.starts_with("limits.") == limits).map(|(name, most)| {
                let used = used.and_then(|used| used.get(name)).map_or("0", |used| used.0.as_str());
                format!("{name}: {used}/{}", most.0)
            });
            own.collect::<Vec<_>>().join(", ")
        };
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(shown(false)),
            Cell::from(shown(true)),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

/// Whether the objects that a scope selects can use each standard resource of the quota.
fn applies_to_all(scope: &str, spec: &ResourceQuotaSpec) -> bool {
    let mut standard =
        spec.hard.iter().flatten().map(|(name, _)| name.as_str()).filter(|name| COUNTED.contains(name));
    standard.all(|name| match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        _ => name == "pods" || ["cpu", "memory", "ephemeral-storage"].iter().any(|end| name.ends_with(end)),
    })
}

fn validate_scopes(spec: &ResourceQuotaSpec, errors: &mut FieldErrors) {
    if spec.scopes.iter().flatten().any(|scope| !SCOPES.contains(&scope.as_str())) {
        errors.invalid(&SPEC.child("scopes"), Shown::json(&spec.scopes), "unsupported scope");
    }
    for scope in spec.scopes.iter().flatten().filter(|scope| !applies_to_all(scope, spec)) {
        let detail = format!("unsupported scope applied to resource: {scope}");
        errors.invalid(&SPEC.child("scopes"), Shown::json(&spec.scopes), &detail);
    }
    let has = |scope: &&str| spec.scopes.iter().flatten().any(|own| own == scope);
    if [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]]
        .iter()
        .any(|pair| pair.iter().all(has))
    {
        errors.invalid(&SPEC.child("scopes"), Shown::json(&spec.scopes), "conflicting scopes");
    }
    let path = SPEC.child("scopeSelector.matchExpressions");
    for own in spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten()) {
        if !SCOPES.contains(&own.scope_name.as_str()) {
            errors.invalid(&path.child("scopeName"), &own.scope_name, "unsupported scope");
        }
        if !applies_to_all(&own.scope_name, spec) {
            errors.invalid(&path, &own.scope_name, "unsupported scope applied to resource");
        }
        if !own.scope_name.ends_with("Class") && own.operator != "Exists" {
            errors.invalid(&path.child("operator"), &own.operator, "must be 'Exists' for this scope");
        }
        match (own.operator.as_str(), &own.values) {
            ("In" | "NotIn", Some(_)) | ("Exists" | "DoesNotExist", None) => {}
            ("In" | "NotIn", None) => {
                let detail =
                    "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.required(&path.child("values"), detail);
            }
            ("Exists" | "DoesNotExist", Some(values)) => {
                let detail =
                    "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.invalid(&path.child("values"), Shown::json(values), detail);
            }
            (other, _) => errors.invalid(&path.child("operator"), other, "not a valid selector operator"),
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn a_quota_is_checked_and_is_a_row() {
        check_invalid::<ResourceQuota>(
            "{metadata: {name: a}, spec: {hard: {pods: -1, 'a b': 1}}}",
            expect![[r#"
                spec.hard: Invalid value: "a b": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
                spec.hard[a b]: Invalid value: "a b": must be a standard resource for quota
                spec.hard[pods]: Invalid value: "-1": must be greater than or equal to 0"#]],
        );
        let quota = "{metadata: {name: a}, spec: {hard: {pods: '10', limits.cpu: 2000m}}}";
        check_row::<ResourceQuota>(
            create::<ResourceQuota>(quota).unwrap().as_ref(),
            expect![[r#"
            Name: "a"
            Request: "pods: 0/10"
            Limit: "limits.cpu: 0/2"
            Age: "0s""#]],
        );
    }
}
