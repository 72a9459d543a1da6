//! CSIStorageCapacity: the capacity available for volumes of a class in a part of the cluster.
//!
//! Rules: `pkg/apis/storage/validation` (ValidateCSIStorageCapacity); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::storage::v1::CSIStorageCapacity;
use k8s_openapi::jiff::Timestamp;

use super::INERT;
use crate::field_error::{FieldErrors, Path};
use crate::quantity::{self, Amount};
use crate::resource::{Declaration, Resource, Target};
use crate::table::{Cell, Column};
use crate::{meta, selector};

impl Resource for CSIStorageCapacity {
    fn declaration() -> Declaration {
        Declaration {
            inert: Some(INERT),
            unconditional_update: false,
            ..Declaration::of::<Self>("csistoragecapacity")
        }
    }

    fn set_defaults(&mut self) {
        for amount in [&mut self.capacity, &mut self.maximum_volume_size].into_iter().flatten() {
            quantity::canonicalize(amount);
        }
    }

    fn validate(&self, errors: &mut FieldErrors) {
        if self.storage_class_name.is_empty() {
            errors.required(&Path::new("storageClassName"), "");
        }
        for (field, amount) in
            [("capacity", &self.capacity), ("maximumVolumeSize", &self.maximum_volume_size)]
        {
            if let Some(amount) = amount
                && Amount::parse(&amount.0).is_ok_and(|amount| amount.value() < 0)
            {
                errors.invalid(&Path::new(field), &amount.0, "must be greater than or equal to 0");
            }
        }
        if let Some(topology) = &self.node_topology {
            selector::validate(topology, &Path::new("nodeTopology"), errors);
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        meta::immutable(&Path::new("nodeTopology"), &self.node_topology, &old.node_topology, errors);
        let class = Path::new("storageClassName");
        meta::immutable(&class, &self.storage_class_name, &old.storage_class_name, errors);
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("StorageClassName", "The class of the volumes."),
            Column::text("Capacity", "Available capacity."),
        ]
    }

    fn cells(&self, _now: Timestamp) -> Vec<Cell> {
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(self.storage_class_name.as_str()),
            Cell::from(self.capacity.as_ref().map_or("<unset>", |amount| amount.0.as_str())),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn capacity_is_of_a_class_and_no_debt() {
        check_invalid::<CSIStorageCapacity>(
            "{metadata: {name: a}, storageClassName: '', capacity: -1Gi}",
            expect![[r#"
                storageClassName: Required value
                capacity: Invalid value: "-1Gi": must be greater than or equal to 0"#]],
        );
        check_row::<CSIStorageCapacity>(
            create::<CSIStorageCapacity>("{metadata: {name: a}, storageClassName: fast, capacity: 2048Mi}")
                .unwrap()
                .as_ref(),
            expect![[r#"
                Name: "a"
                StorageClassName: "fast"
                Capacity: "2Gi""#]],
        );
    }
}
