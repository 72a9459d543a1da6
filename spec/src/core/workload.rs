//! Code shared by the kinds that run pods from a template: names, a selector, a matching template, a replica count, and
//! a status that only `/status` writes.
//!
//! Follows `pkg/apis/apps/validation` (ValidatePodTemplateSpecForReplicaSet and the status checks) and the strategies
//! of `pkg/registry/apps`.

use k8s_openapi::ListableResource;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::jiff::Timestamp;

use crate::core::pod::{container_names, images, template_warnings, validate_template};
use crate::field_error::{FieldErrors, Path, Shown};
use crate::meta;
use crate::resource::{Declaration, KnownScope, Subresource, Target};
use crate::selector::{self, Selector};
use crate::table::{Cell, Column, age};
use crate::validation;

pub(crate) const SPEC: Path<'_> = Path::new("spec");
pub(crate) const STATUS: Path<'_> = Path::new("status");

/// The declaration of a workload kind.
pub(crate) fn declaration<T>(singular: &str, short_names: &[&str], below: &[Subresource]) -> Declaration
where
    T: ListableResource,
    T::Scope: KnownScope,
{
    Declaration {
        has_generation: true,
        ..Declaration::of::<T>(singular).short_names(short_names).in_category_all().subresources(below)
    }
}

/// Restores the part that an update through `target` does not write: the spec for a status update, else the status.
/// Both arguments are `(new, old)` pairs.
pub(crate) fn keep_unwritten<S: Clone, T: Clone>(target: Target, spec: (&mut S, &S), status: (&mut T, &T)) {
    match target {
        Target::Status => spec.0.clone_from(spec.1),
        _ => status.0.clone_from(status.1),
    }
}

/// The selector is immutable, because it determines which pods the object owns.
pub(crate) fn selector_is_immutable(
    target: Target,
    new: Option<&LabelSelector>,
    old: Option<&LabelSelector>,
    errors: &mut FieldErrors,
) {
    if target == Target::Main {
        meta::immutable(&SPEC.child("selector"), &new, &old, errors);
    }
}

/// Checks that numeric spec fields are not negative.
pub(crate) fn numbers<const N: usize>(fields: [(&str, Option<i32>); N], errors: &mut FieldErrors) {
    for (field, value) in fields {
        validation::nonnegative(&SPEC.child(field), value.map(i64::from), errors);
    }
}

/// Pod counts in a status. None may be negative, none of `parts` may exceed `replicas`, and `available` may not exceed
/// `ready`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts<'a> {
    pub(crate) replicas: i32,
    pub(crate) parts: &'a [(&'a str, Option<i32>)],
    pub(crate) ready: Option<i32>,
    pub(crate) available: Option<i32>,
}

impl Counts<'_> {
    /// Reports the counts that are inconsistent.
    pub(crate) fn validate(&self, errors: &mut FieldErrors) {
        let fields = [("readyReplicas", self.ready), ("availableReplicas", self.available)];
        for (field, value) in [("replicas", Some(self.replicas))].iter().chain(self.parts).chain(&fields) {
            let (path, value) = (STATUS.child(field), value.unwrap_or(0));
            validation::nonnegative(&path, Some(value.into()), errors);
            if value > self.replicas {
                errors.invalid(&path, value, "cannot be greater than status.replicas");
            }
        }
        let available = self.available.unwrap_or(0);
        if available > self.ready.unwrap_or(0) {
            let detail = "cannot be greater than readyReplicas";
            errors.invalid(&STATUS.child("availableReplicas"), available, detail);
        }
    }
}

/// The selector must not be empty, and must match the template's pods.
pub(crate) fn selector_and_template(
    chosen: &LabelSelector,
    template: Option<&PodTemplateSpec>,
    errors: &mut FieldErrors,
) {
    let path = SPEC.child("selector");
    selector::validate(chosen, &path, errors);
    if Selector::of(Some(chosen)).is_everything() {
        errors.required(&path, "");
    }
    let path = SPEC.child("template");
    match template {
        None => errors.required(&path, ""),
        Some(template) => {
            fits(chosen, template, &path, errors);
            validate_template(template, &path, errors);
            runs_indefinitely(template, &path, errors);
        }
    }
}

/// The selector must match the template's labels.
pub(crate) fn fits(
    chosen: &LabelSelector,
    template: &PodTemplateSpec,
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    let selector = Selector::of(Some(chosen));
    let labels = template.metadata.as_ref().and_then(|meta| meta.labels.as_ref());
    if selector.is_everything() || !selector.matches(labels) {
        let metadata = path.child("metadata");
        let shown = labels.map_or_else(|| Shown::json(&()), Shown::json);
        errors.invalid(&metadata.child("labels"), shown, "`selector` does not match template `labels`");
    }
}

/// The pods must run indefinitely: `restartPolicy: Always` and no deadline.
fn runs_indefinitely(template: &PodTemplateSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let Some(spec) = &template.spec else { return };
    let path = path.child("spec");
    if let Some(policy) = spec.restart_policy.as_ref().filter(|policy| *policy != "Always") {
        errors.not_supported(&path.child("restartPolicy"), policy, &["Always"]);
    }
    if spec.active_deadline_seconds.is_some() {
        let detail = "activeDeadlineSeconds in ReplicaSet is not Supported";
        errors.forbidden(&path.child("activeDeadlineSeconds"), detail);
    }
}

/// Warnings about the template.
pub(crate) fn warnings(template: Option<&PodTemplateSpec>) -> Vec<String> {
    template.map(|template| template_warnings(template, &SPEC.child("template"))).unwrap_or_default()
}

/// Appends [`template_columns`] and the selector column.
pub(crate) fn columns(mut own: Vec<Column>) -> Vec<Column> {
    own.extend(template_columns());
    own.push(Column::text("Selector", "The pod selector.").wide());
    own
}

/// The columns of kinds that maintain a number of identical pods.
pub(crate) fn replica_columns() -> Vec<Column> {
    columns(vec![
        Column::NAME,
        Column::integer("Desired", "Desired number of pods."),
        Column::integer("Current", "Current number of pods."),
        Column::integer("Ready", "Number of ready pods."),
        Column::AGE,
    ])
}

/// The cells of [`replica_columns`]. `counts` are desired, current and ready.
pub(crate) fn replica_cells(meta: &ObjectMeta, counts: [Option<i32>; 3], now: Timestamp) -> Vec<Cell> {
    let counts = counts.map(|count| Cell::from(count.unwrap_or(0)));
    let mut cells = vec![Cell::from(meta.name.as_deref())];
    cells.extend(counts);
    cells.push(Cell::from(age(meta.creation_timestamp.as_ref(), now)));
    cells
}

/// The wide columns that describe a template.
pub(crate) fn template_columns() -> [Column; 2] {
    [
        Column::text("Containers", "Names of the containers.").wide(),
        Column::text("Images", "Images of the containers.").wide(),
    ]
}

/// The cells of [`columns`].
pub(crate) fn cells(
    mut own: Vec<Cell>,
    template: Option<&PodTemplateSpec>,
    chosen: Option<&LabelSelector>,
) -> Vec<Cell> {
    own.extend(template_cells(template));
    own.push(Cell::from(selector::format_for_table(chosen)));
    own
}

/// The cells of [`template_columns`].
pub(crate) fn template_cells(template: Option<&PodTemplateSpec>) -> [Cell; 2] {
    let spec = template.and_then(|template| template.spec.as_ref());
    [Cell::from(container_names(spec)), Cell::from(images(spec))]
}
