//! IPAddress: records the owner of a Service address.
//!
//! Rules: `pkg/apis/networking/validation` (ValidateIPAddress); columns: `pkg/printers/internalversion`.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::IPAddress;
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::SPEC;
use crate::field_error::{FieldErrors, Path};
use crate::meta;
use crate::resource::{Declaration, NameRule, Resource, Target};
use crate::table::{Cell, Column, age};

impl Resource for IPAddress {
    fn declaration() -> Declaration {
        Declaration {
            inert: Some("IPAddress has no effect: Service addresses are allocated with the Services"),
            name_rule: NameRule::PathSegment,
            ..Declaration::of::<Self>("ipaddress").short_names(&["ip"])
        }
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        let canonical = name.parse::<IpAddr>().is_ok_and(|address| address.to_string() == name);
        if !canonical {
            let detail = "must be a valid IP address in canonical form";
            errors.invalid(&Path::new("metadata").child("name"), name, detail);
        }
        let (parent, path) = (&self.spec.parent_ref, SPEC.child("parentRef"));
        for (field, value) in [("resource", &parent.resource), ("name", &parent.name)] {
            if value.is_empty() {
                errors.required(&path.child(field), "");
            }
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        meta::immutable(&SPEC.child("parentRef"), &self.spec.parent_ref, &old.spec.parent_ref, errors);
    }

    fn columns() -> Vec<Column> {
        vec![Column::NAME, Column::text("ParentRef", "The object that owns the address."), Column::AGE]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let parent = &self.spec.parent_ref;
        let group = parent.group.iter().filter(|group| !group.is_empty()).map(String::as_str);
        let parts = [parent.resource.as_str(), parent.namespace.as_deref().unwrap_or_default(), &parent.name];
        let parts: Vec<&str> = group.chain(parts.into_iter().filter(|part| !part.is_empty())).collect();
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(parts.join("/")),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn an_address_is_its_own_name() {
        check_invalid::<IPAddress>(
            "{metadata: {name: a}, spec: {parentRef: {resource: services, name: ''}}}",
            expect![[r#"
                metadata.name: Invalid value: "a": must be a valid IP address in canonical form
                spec.parentRef.name: Required value"#]],
        );
        let address = "{metadata: {name: 10.43.0.1}, \
                       spec: {parentRef: {resource: services, namespace: default, name: kubernetes}}}";
        check_row::<IPAddress>(
            create::<IPAddress>(address).unwrap().as_ref(),
            expect![[r#"
                Name: "10.43.0.1"
                ParentRef: "services/default/kubernetes"
                Age: "0s""#]],
        );
    }
}
