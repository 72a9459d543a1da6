//! CSINode: which storage drivers a node has.
//!
//! Rules: `pkg/apis/storage/validation` (ValidateCSINode); columns: `pkg/printers/internalversion`.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::CSINode;
use k8s_openapi::jiff::Timestamp;

use super::INERT;
use crate::core::workload::SPEC;
use crate::field_error::FieldErrors;
use crate::resource::{Declaration, Resource};
use crate::table::{Cell, Column, age};

impl Resource for CSINode {
    fn declaration() -> Declaration {
        Declaration {
            unconditional_update: false,
            delete_returns_object: true,
            inert: Some(INERT),
            ..Declaration::of::<Self>("csinode")
        }
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let (drivers, mut names) = (SPEC.child("drivers"), BTreeSet::new());
        for (index, driver) in self.spec.drivers.iter().enumerate() {
            let path = drivers.index(index);
            for (field, value) in [("name", &driver.name), ("nodeID", &driver.node_id)] {
                if value.is_empty() {
                    errors.required(&path.child(field), "");
                }
            }
            if !names.insert(&driver.name) {
                errors.duplicate(&path.child("name"), &driver.name);
            }
        }
    }

    fn columns() -> Vec<Column> {
        vec![Column::NAME, Column::integer("Drivers", "Current number of pods."), Column::AGE]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(self.spec.drivers.len()),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::check_invalid;

    #[test]
    fn each_driver_is_there_once_and_has_names() {
        check_invalid::<CSINode>(
            "{metadata: {name: a}, spec: {drivers: [{name: d, nodeID: one}, {name: d, nodeID: ''}]}}",
            expect![[r#"
                spec.drivers[1].nodeID: Required value
                spec.drivers[1].name: Duplicate value: "d""#]],
        );
    }
}
