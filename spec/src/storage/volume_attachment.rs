//! VolumeAttachment: a request to attach a volume to a node.
//!
//! Rules: `pkg/apis/storage/validation` (ValidateVolumeAttachment); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::jiff::Timestamp;

use super::INERT;
use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Shown};
use crate::meta;
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, ColumnType, age};

impl Resource for VolumeAttachment {
    fn declaration() -> Declaration {
        Declaration {
            unconditional_update: false,
            delete_returns_object: true,
            inert: Some(INERT),
            ..Declaration::of::<Self>("volumeattachment").subresources(&[Subresource::STATUS])
        }
    }

    fn prepare_create(&mut self) {
        self.status = None;
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        for (field, value) in [("attacher", &self.spec.attacher), ("nodeName", &self.spec.node_name)] {
            if value.is_empty() {
                errors.required(&SPEC.child(field), "");
            }
        }
        let (source, path) = (&self.spec.source, SPEC.child("source"));
        match (&source.persistent_volume_name, &source.inline_volume_spec) {
            (None, None) => {
                errors
                    .required(&path, "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
            }
            (Some(_), Some(_)) => {
                let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
                errors.invalid(&path, Shown::json(source), detail);
            }
            _ => {}
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        meta::immutable(&SPEC, &self.spec, &old.spec, errors);
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Attacher", "The driver that attaches it."),
            Column::text("PV", "The volume."),
            Column::text("Node", "The node."),
            Column { cell_type: ColumnType::Boolean, ..Column::text("Attached", "Whether it is attached.") },
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(self.spec.attacher.as_str()),
            Cell::from(self.spec.source.persistent_volume_name.as_deref()),
            Cell::from(self.spec.node_name.as_str()),
            Cell::Boolean(self.status.as_ref().is_some_and(|status| status.attached)),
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
    fn an_attachment_names_a_volume_and_a_node() {
        check_invalid::<VolumeAttachment>(
            "{metadata: {name: a}, spec: {attacher: d, nodeName: '', source: {}}}",
            expect![[r#"
                spec.nodeName: Required value
                spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName"#]],
        );
        let sound =
            "{metadata: {name: a}, spec: {attacher: d, nodeName: one, source: {persistentVolumeName: v}}}";
        check_row::<VolumeAttachment>(
            create::<VolumeAttachment>(sound).unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                Attacher: "d"
                PV: "v"
                Node: "one"
                Attached: false
                Age: "0s""#]],
        );
    }
}
