//! ServiceCIDR: a range of addresses for Services.
//!
//! Rules: `pkg/apis/networking/validation` (ValidateServiceCIDR); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRStatus};
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Shown};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::{meta, validation};

impl Resource for ServiceCIDR {
    fn declaration() -> Declaration {
        Declaration {
            inert: Some(
                "ServiceCIDR has no effect yet: Service addresses come from the cluster's configured range",
            ),
            ..Declaration::of::<Self>("servicecidr").subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        self.spec.get_or_insert_default();
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(ServiceCIDRStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let ranges = self.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default();
        let path = SPEC.child("cidrs");
        match ranges.len() {
            0 => errors.required(&path, "at least one CIDR required"),
            1 | 2 => {}
            _ => errors.invalid(&path, Shown::json(ranges), "may only hold up to 2 values"),
        }
        for (index, range) in ranges.iter().enumerate() {
            validation::cidr(&path.index(index), range, errors);
        }
    }

    fn validate_update(&self, old: &Self, target: Target, errors: &mut FieldErrors) {
        if target == Target::Main {
            meta::immutable(&SPEC, &self.spec, &old.spec, errors);
        }
    }

    fn columns() -> Vec<Column> {
        vec![Column::NAME, Column::text("CIDRs", "The ranges."), Column::AGE]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let ranges = self.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default();
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(ranges.join(",")),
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
    fn ranges_are_ranges() {
        check_invalid::<ServiceCIDR>(
            "{metadata: {name: a}, spec: {cidrs: [10.0.0.0/33]}}",
            expect![[
                r#"spec.cidrs[0]: Invalid value: "10.0.0.0/33": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"#
            ]],
        );
        check_row::<ServiceCIDR>(
            create::<ServiceCIDR>("{metadata: {name: a}, spec: {cidrs: [10.0.0.0/16, 'fd00::/64']}}")
                .unwrap()
                .as_ref(),
            expect![[r#"
                Name: "a"
                CIDRs: "10.0.0.0/16,fd00::/64"
                Age: "0s""#]],
        );
    }
}
