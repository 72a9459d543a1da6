//! IngressClass: names the controller that implements an Ingress.
//!
//! Rules: `pkg/apis/networking/validation` (ValidateIngressClass); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::networking::v1::IngressClass;
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::SPEC;
use crate::field_error::FieldErrors;
use crate::resource::{Declaration, Resource, Target};
use crate::table::{Cell, Column, age};
use crate::{defaults, meta, validation};

/// The annotation that marks the default class, for Ingresses that name none.
pub const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

impl Resource for IngressClass {
    fn declaration() -> Declaration {
        Declaration { has_generation: true, ..Declaration::of::<Self>("ingressclass") }
    }

    fn set_defaults(&mut self) {
        if let Some(parameters) = &mut self.spec.get_or_insert_default().parameters {
            defaults::text(&mut parameters.scope, "Cluster");
        }
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let controller = self.spec.as_ref().and_then(|spec| spec.controller.as_deref()).unwrap_or_default();
        validation::domain_prefixed_path(&SPEC.child("controller"), controller, 250, errors);
        let Some(own) = self.spec.as_ref().and_then(|spec| spec.parameters.as_ref()) else { return };
        let path = SPEC.child("parameters");
        validation::reference(&path, own.api_group.as_ref(), &own.kind, &own.name, errors);
        validation::required_word(
            &path.child("scope"),
            own.scope.as_ref(),
            &["Cluster", "Namespace"],
            errors,
        );
        let path = path.child("namespace");
        match (own.scope.as_deref(), &own.namespace) {
            (Some("Cluster"), Some(_)) => errors.forbidden(&path, "`parameters.scope` is set to 'Cluster'"),
            (Some("Namespace"), None) => errors.required(&path, "`parameters.scope` is set to 'Namespace'"),
            _ => {}
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        let controller = |class: &Self| class.spec.as_ref().and_then(|spec| spec.controller.clone());
        meta::immutable(&SPEC.child("controller"), &controller(self), &controller(old), errors);
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Controller", "The controller of this class."),
            Column::text("Parameters", "The controller's parameters."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.as_ref();
        let parameters = spec.and_then(|spec| spec.parameters.as_ref()).map_or_else(
            || "<none>".to_owned(),
            |parameters| match parameters.api_group.as_deref() {
                Some(group) => format!("{}.{group}/{}", parameters.kind, parameters.name),
                None => format!("{}/{}", parameters.kind, parameters.name),
            },
        );
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(spec.and_then(|spec| spec.controller.as_deref())),
            Cell::from(parameters),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, check_update, create};

    const CLASS: &str = "{metadata: {name: nginx}, spec: {controller: example.com/nginx, parameters: {kind: Config, name: c}}}";

    #[test]
    fn a_class_keeps_its_controller_and_is_a_row() {
        check_invalid::<IngressClass>(
            "{metadata: {name: a}, spec: {controller: nginx}}",
            expect![[
                r#"spec.controller: Invalid value: "nginx": must be a domain-prefixed path (such as "acme.io/foo")"#
            ]],
        );
        let other = CLASS.replace("example.com/nginx", "example.com/other");
        check_update::<IngressClass>(
            CLASS,
            &other,
            Target::Main,
            expect![[
                r#"IngressClass.networking.k8s.io "nginx" is invalid: spec.controller: Invalid value: "example.com/other": field is immutable"#
            ]],
        );
        check_row::<IngressClass>(
            create::<IngressClass>(CLASS).unwrap().as_ref(),
            expect![[r#"
            Name: "nginx"
            Controller: "example.com/nginx"
            Parameters: "Config/c"
            Age: "0s""#]],
        );
    }
}
