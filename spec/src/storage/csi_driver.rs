//! CSIDriver: the capabilities and requirements of a storage driver.
//!
//! Rules: `pkg/apis/storage/v1/defaults.go`, `pkg/apis/storage/validation` (ValidateCSIDriver); columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::storage::v1::CSIDriver;
use k8s_openapi::jiff::Timestamp;

use super::INERT;
use crate::core::workload::SPEC;
use crate::field_error::FieldErrors;
use crate::resource::{Declaration, Resource, Target};
use crate::table::{Cell, Column, ColumnType, age};
use crate::{defaults, meta, validation};

impl Resource for CSIDriver {
    fn declaration() -> Declaration {
        Declaration {
            has_generation: true,
            unconditional_update: false,
            delete_returns_object: true,
            inert: Some(INERT),
            ..Declaration::of::<Self>("csidriver")
        }
    }

    fn set_defaults(&mut self) {
        let spec = &mut self.spec;
        spec.attach_required.get_or_insert(true);
        for flag in [
            &mut spec.pod_info_on_mount,
            &mut spec.storage_capacity,
            &mut spec.requires_republish,
            &mut spec.se_linux_mount,
        ] {
            flag.get_or_insert(false);
        }
        defaults::text(&mut spec.fs_group_policy, "ReadWriteOnceWithFSType");
        if spec.volume_lifecycle_modes.as_ref().is_none_or(Vec::is_empty) {
            spec.volume_lifecycle_modes = Some(vec!["Persistent".to_owned()]);
        }
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let policy = SPEC.child("fsGroupPolicy");
        let known = &["File", "None", "ReadWriteOnceWithFSType"];
        validation::required_word(&policy, self.spec.fs_group_policy.as_ref(), known, errors);
        let modes = SPEC.child("volumeLifecycleModes");
        for mode in self.spec.volume_lifecycle_modes.iter().flatten() {
            validation::required_word(&modes, Some(mode), &["Ephemeral", "Persistent"], errors);
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        let (new, old) = (&self.spec, &old.spec);
        meta::immutable(&SPEC.child("attachRequired"), &new.attach_required, &old.attach_required, errors);
        let modes = SPEC.child("volumeLifecycleModes");
        meta::immutable(&modes, &new.volume_lifecycle_modes, &old.volume_lifecycle_modes, errors);
    }

    fn columns() -> Vec<Column> {
        let flag =
            |name, description| Column { cell_type: ColumnType::Boolean, ..Column::text(name, description) };
        vec![
            Column::NAME,
            flag("AttachRequired", "Whether volumes are attached before they are mounted."),
            flag("PodInfoOnMount", "Whether the driver receives pod information on mount."),
            flag("StorageCapacity", "Whether the driver reports storage capacity."),
            Column::text("TokenRequests", "Audiences of the tokens that the driver gets."),
            flag("RequiresRepublish", "Whether volumes are republished periodically."),
            Column::text("Modes", "Supported volume lifecycle modes."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = &self.spec;
        let tokens: Vec<&str> =
            spec.token_requests.iter().flatten().map(|request| request.audience.as_str()).collect();
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::Boolean(spec.attach_required.unwrap_or(true)),
            Cell::Boolean(spec.pod_info_on_mount.unwrap_or(false)),
            Cell::Boolean(spec.storage_capacity.unwrap_or(false)),
            Cell::from(if tokens.is_empty() { "<unset>".to_owned() } else { tokens.join(",") }),
            Cell::Boolean(spec.requires_republish.unwrap_or(false)),
            Cell::from(spec.volume_lifecycle_modes.as_ref().map_or("<none>".to_owned(), |own| own.join(","))),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, check_update, create};

    const DRIVER: &str = "{metadata: {name: secrets-store.csi.k8s.io}, \
         spec: {attachRequired: false, podInfoOnMount: true, volumeLifecycleModes: [Ephemeral]}}";

    #[test]
    fn a_driver_is_filled_in_and_checked_and_is_a_row() {
        check_row::<CSIDriver>(
            create::<CSIDriver>(DRIVER).unwrap().as_ref(),
            expect![[r#"
                Name: "secrets-store.csi.k8s.io"
                AttachRequired: false
                PodInfoOnMount: true
                StorageCapacity: false
                TokenRequests: "<unset>"
                RequiresRepublish: false
                Modes: "Ephemeral"
                Age: "0s""#]],
        );
        check_invalid::<CSIDriver>(
            "{metadata: {name: a}, spec: {fsGroupPolicy: Any, volumeLifecycleModes: [Eternal]}}",
            expect![[r#"
                spec.fsGroupPolicy: Unsupported value: "Any": supported values: "File", "None", "ReadWriteOnceWithFSType"
                spec.volumeLifecycleModes: Unsupported value: "Eternal": supported values: "Ephemeral", "Persistent""#]],
        );
        let other =
            DRIVER.replace("name:", "resourceVersion: '1', name:").replace("attachRequired: false, ", "");
        check_update::<CSIDriver>(
            DRIVER,
            &other,
            Target::Main,
            expect![[
                r#"CSIDriver.storage.k8s.io "secrets-store.csi.k8s.io" is invalid: spec.attachRequired: Invalid value: true: field is immutable"#
            ]],
        );
    }
}
