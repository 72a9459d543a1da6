//! LimitRange: default resources and resource bounds for the containers of a namespace.
//!
//! Rules: `pkg/apis/core/v1/defaults.go`, `pkg/apis/core/validation` (ValidateLimitRange).

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem};
use k8s_openapi::jiff::Timestamp;

use super::pod::validate_amounts;
use crate::core::workload::SPEC;
use crate::field_error::{FieldErrors, Path};
use crate::quantity::{self, Amount};
use crate::resource::{Declaration, Resource};
use crate::table::{Cell, Column, name_and_creation};
use crate::validation;

impl Resource for LimitRange {
    fn declaration() -> Declaration {
        Declaration {
            create_on_update: true,
            ..Declaration::of::<Self>("limitrange").short_names(&["limits"])
        }
    }

    fn set_defaults(&mut self) {
        self.spec.get_or_insert_default().limits.iter_mut().for_each(default_item);
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let (list, mut types) = (SPEC.child("limits"), validation::Unique::default());
        for (index, item) in self.spec.iter().flat_map(|spec| &spec.limits).enumerate() {
            validate_item(item, &list.index(index), errors);
            types.note(&list.index(index).child("type"), &item.type_, errors);
        }
    }

    fn columns() -> Vec<Column> {
        vec![Column::NAME, Column::CREATED_AT]
    }

    fn cells(&self, _now: Timestamp) -> Vec<Cell> {
        name_and_creation(&self.metadata)
    }
}

/// For containers, the default limit defaults to the maximum, and the default request to the default limit.
fn default_item(item: &mut LimitRangeItem) {
    let maps = [
        &mut item.max,
        &mut item.min,
        &mut item.default,
        &mut item.default_request,
        &mut item.max_limit_request_ratio,
    ];
    maps.into_iter().flatten().flatten().for_each(|(_, amount)| quantity::canonicalize(amount));
    if item.type_ != "Container" {
        return;
    }
    for (from, into) in [(item.max.clone(), &mut item.default)] {
        for (name, amount) in from.into_iter().flatten() {
            into.get_or_insert_default().entry(name).or_insert(amount);
        }
    }
    let asked = item.default.clone().into_iter().flatten().chain(item.min.clone().into_iter().flatten());
    for (name, amount) in asked {
        item.default_request.get_or_insert_default().entry(name).or_insert(amount);
    }
}

fn validate_item(item: &LimitRangeItem, path: &Path<'_>, errors: &mut FieldErrors) {
    let known = &["Container", "PersistentVolumeClaim", "Pod"];
    // A domain-qualified type is for another controller to enforce.
    if !item.type_.contains('/') {
        validation::required_word(&path.child("type"), Some(&item.type_), known, errors);
    }
    if item.type_ == "Pod" {
        for (field, is_set) in
            [("default", item.default.is_some()), ("defaultRequest", item.default_request.is_some())]
        {
            if is_set {
                errors.forbidden(&path.child(field), "may not be specified when `type` is 'Pod'");
            }
        }
    }
    // In ascending order.
    let bounds = [
        ("min", "min", &item.min),
        ("defaultRequest", "default request", &item.default_request),
        ("default", "default", &item.default),
        ("max", "max", &item.max),
    ];
    for (position, (field, what, amounts)) in bounds.into_iter().enumerate() {
        let (path, Some(amounts)) = (path.child(field), amounts) else { continue };
        if matches!(item.type_.as_str(), "Container" | "Pod") {
            validate_amounts(amounts, &path, errors);
        }
        for (name, own) in amounts {
            let mut greater = bounds[position + 1..]
                .iter()
                .filter_map(|(_, what, all)| Some((what, all.as_ref()?.get(name)?)));
            if let Some((other, limit)) =
                greater.rfind(|(_, limit)| Amount::try_from(own).ok() > Amount::try_from(*limit).ok())
            {
                errors.invalid(
                    &path.key(name),
                    &own.0,
                    &format!("{what} value {} is greater than {other} value {}", own.0, limit.0),
                );
            }
        }
    }
    for (name, ratio) in item.max_limit_request_ratio.iter().flatten() {
        if Amount::try_from(ratio).is_ok_and(|ratio| ratio < Amount::units(1)) {
            errors.invalid(
                &path.child("maxLimitRequestRatio").key(name),
                &ratio.0,
                &format!("ratio {} is less than 1", ratio.0),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_stored};

    #[test]
    fn a_range_gives_what_it_allows_at_most() {
        check_stored::<LimitRange>(
            "{metadata: {name: a}, spec: {limits: [{type: Container, max: {cpu: 1000m}, min: {memory: 1Mi}}]}}",
            expect![[r#"
                metadata:
                  name: a
                spec:
                  limits:
                  - default:
                      cpu: "1"
                    defaultRequest:
                      cpu: "1"
                      memory: 1Mi
                    max:
                      cpu: "1"
                    min:
                      memory: 1Mi
                    type: Container
            "#]],
        );
        check_invalid::<LimitRange>(
            "{metadata: {name: a}, spec: {limits: [{type: Pod, default: {cpu: 1}, min: {cpu: 2}, max: {cpu: 1}}, {type: House}]}}",
            expect![[r#"
                spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'
                spec.limits[0].min[cpu]: Invalid value: "2": min value 2 is greater than max value 1
                spec.limits[1].type: Unsupported value: "House": supported values: "Container", "PersistentVolumeClaim", "Pod""#]],
        );
    }
}
