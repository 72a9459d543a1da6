//! VolumeAttributesClass: the attributes of a volume that can change after it is created.
//!
//! Rules: `pkg/apis/storage/validation` (ValidateVolumeAttributesClass); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use k8s_openapi::jiff::Timestamp;

use super::INERT;
use crate::field_error::{FieldErrors, Path};
use crate::meta;
use crate::resource::{Declaration, Resource, Target};
use crate::table::{Cell, Column, age};

impl Resource for VolumeAttributesClass {
    fn declaration() -> Declaration {
        Declaration {
            delete_returns_object: true,
            inert: Some(INERT),
            ..Declaration::of::<Self>("volumeattributesclass").short_names(&["vac"])
        }
    }

    fn validate(&self, errors: &mut FieldErrors) {
        if self.driver_name.is_empty() {
            errors.required(&Path::new("driverName"), "");
        }
        if self.parameters.as_ref().is_none_or(|own| own.is_empty()) {
            errors.required(&Path::new("parameters"), "must contain at least one key/value pair");
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        meta::immutable(&Path::new("driverName"), &self.driver_name, &old.driver_name, errors);
        meta::immutable(&Path::new("parameters"), &self.parameters, &old.parameters, errors);
    }

    fn columns() -> Vec<Column> {
        vec![Column::NAME, Column::text("DriverName", "The CSI driver."), Column::AGE]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(self.driver_name.as_str()),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_update};

    #[test]
    fn qualities_are_there_and_stay() {
        check_invalid::<VolumeAttributesClass>(
            "{metadata: {name: gold}, driverName: ''}",
            expect![[r#"
                driverName: Required value
                parameters: Required value: must contain at least one key/value pair"#]],
        );
        let gold = "{metadata: {name: gold}, driverName: d, parameters: {iops: '100'}}";
        check_update::<VolumeAttributesClass>(
            gold,
            &gold.replace("100", "200"),
            Target::Main,
            expect![[
                r#"VolumeAttributesClass.storage.k8s.io "gold" is invalid: parameters: Invalid value: {"iops":"200"}: field is immutable"#
            ]],
        );
    }
}
