//! PriorityLevelConfiguration: the concurrency of a priority level.
//!
//! Rules: `pkg/apis/flowcontrol/v1/defaults.go`, `pkg/apis/flowcontrol/validation`
//! (ValidatePriorityLevelConfiguration); columns: `pkg/printers/internalversion`.

use k8s_openapi::api::flowcontrol::v1::{
    LimitedPriorityLevelConfiguration, PriorityLevelConfiguration, PriorityLevelConfigurationStatus,
    QueuingConfiguration,
};
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, keep_unwritten};
use crate::defaults;
use crate::field_error::{FieldErrors, Path};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::validation;

const EXEMPT: &str = "Exempt";
const LIMITED: &str = "Limited";
const QUEUE: &str = "Queue";

const SHARES_DEFAULT: i32 = 30;
const QUEUES_DEFAULT: i32 = 64;
const HAND_SIZE_DEFAULT: i32 = 8;
const QUEUE_LENGTH_DEFAULT: i32 = 50;
/// More queues than this do not improve fairness.
const QUEUES_MAX: i64 = 10_000_000;

impl Resource for PriorityLevelConfiguration {
    fn declaration() -> Declaration {
        Declaration {
            has_generation: true,
            inert: Some("PriorityLevelConfiguration has no effect yet: requests are queued by caller"),
            ..Declaration::of::<Self>("prioritylevelconfiguration").subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        if let Some(exempt) = &mut spec.exempt {
            exempt.nominal_concurrency_shares.get_or_insert(0);
            exempt.lendable_percent.get_or_insert(0);
        }
        if let Some(limited) = &mut spec.limited {
            limited.nominal_concurrency_shares.get_or_insert(SHARES_DEFAULT);
            limited.lendable_percent.get_or_insert(0);
            let queuing = limited.limit_response.as_mut().and_then(|response| response.queuing.as_mut());
            if let Some(queuing) = queuing {
                defaults::nonzero(&mut queuing.queues, QUEUES_DEFAULT);
                defaults::nonzero(&mut queuing.hand_size, HAND_SIZE_DEFAULT);
                defaults::nonzero(&mut queuing.queue_length_limit, QUEUE_LENGTH_DEFAULT);
            }
        }
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(PriorityLevelConfigurationStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn generation_moves(&self, old: &Self) -> bool {
        self.spec != old.spec
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let Some(spec) = &self.spec else { return };
        validation::required_word(&SPEC.child("type"), Some(&spec.type_), &[EXEMPT, LIMITED], errors);
        match (spec.type_.as_str(), &spec.limited, &spec.exempt) {
            (EXEMPT, Some(_), _) => {
                errors.forbidden(&SPEC.child("limited"), "must be nil if the type is not Limited");
            }
            (LIMITED, _, Some(_)) => {
                errors.forbidden(&SPEC.child("exempt"), "must be nil if the type is Limited");
            }
            (LIMITED, None, _) => {
                errors.required(&SPEC.child("limited"), "must not be empty when type is Limited");
            }
            (LIMITED, Some(limited), _) => validate_limited(&SPEC.child("limited"), limited, errors),
            _ => {}
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Type", "Whether its requests are limited."),
            Column::text("NominalConcurrencyShares", "Its share of the concurrency limit."),
            Column::text("Queues", "Number of queues."),
            Column::text("HandSize", "Number of queues that a flow may use."),
            Column::text("QueueLengthLimit", "Maximum length of a queue."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let spec = self.spec.as_ref();
        let limited = spec.and_then(|spec| spec.limited.as_ref());
        let response = limited.and_then(|limited| limited.limit_response.as_ref());
        let queuing = response.and_then(|response| response.queuing.as_ref());
        let shown = |number: Option<i32>| {
            Cell::from(number.map_or_else(|| "<none>".to_owned(), |number| number.to_string()))
        };
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(spec.map(|spec| spec.type_.as_str())),
            shown(limited.and_then(|limited| limited.nominal_concurrency_shares)),
            shown(queuing.and_then(|queuing| queuing.queues)),
            shown(queuing.and_then(|queuing| queuing.hand_size)),
            shown(queuing.and_then(|queuing| queuing.queue_length_limit)),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

fn validate_limited(path: &Path<'_>, limited: &LimitedPriorityLevelConfiguration, errors: &mut FieldErrors) {
    let shares = limited.nominal_concurrency_shares.map(i64::from);
    validation::nonnegative(&path.child("nominalConcurrencyShares"), shares, errors);
    let lendable = i64::from(limited.lendable_percent.unwrap_or_default());
    validation::within(&path.child("lendablePercent"), lendable, 0, 100, errors);
    let borrowed = limited.borrowing_limit_percent.map(i64::from);
    validation::nonnegative(&path.child("borrowingLimitPercent"), borrowed, errors);
    let path = path.child("limitResponse");
    let response = limited.limit_response.as_ref();
    let word = response.map(|response| &response.type_);
    validation::required_word(&path.child("type"), word, &[QUEUE, "Reject"], errors);
    let queues = word.is_some_and(|word| word == QUEUE);
    match response.and_then(|response| response.queuing.as_ref()) {
        None if queues => {
            errors.required(&path.child("queuing"), "must not be empty if limitResponse.type is Queue");
        }
        Some(_) if !queues => {
            errors.forbidden(&path.child("queuing"), "must be nil if limitResponse.type is not Queue");
        }
        Some(queuing) => validate_queuing(&path.child("queuing"), queuing, errors),
        None => {}
    }
}

fn validate_queuing(path: &Path<'_>, queuing: &QueuingConfiguration, errors: &mut FieldErrors) {
    let number = |number: Option<i32>| i64::from(number.unwrap_or_default());
    let (queues, hand) = (number(queuing.queues), number(queuing.hand_size));
    validation::within(&path.child("queues"), queues, 1, QUEUES_MAX, errors);
    if hand <= 0 {
        errors.invalid(&path.child("handSize"), hand, "must be positive");
    } else if hand > queues {
        let detail = format!("should not be greater than queues ({queues})");
        errors.invalid(&path.child("handSize"), hand, &detail);
    }
    let length = number(queuing.queue_length_limit);
    if length <= 0 {
        errors.invalid(&path.child("queueLengthLimit"), length, "must be positive");
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn a_level_is_checked_and_is_a_row() {
        check_invalid::<PriorityLevelConfiguration>(
            "{metadata: {name: a}, spec: {type: Limited, limited: {lendablePercent: 101, limitResponse:
              {type: Queue, queuing: {queues: 4, handSize: 8}}}}}",
            expect![[r#"
                spec.limited.lendablePercent: Invalid value: 101: must be between 0 and 100, inclusive
                spec.limited.limitResponse.queuing.handSize: Invalid value: 8: should not be greater than queues (4)"#]],
        );
        check_invalid::<PriorityLevelConfiguration>(
            "{metadata: {name: a}, spec: {type: Exempt, limited: {limitResponse: {type: Reject}}}}",
            expect!["spec.limited: Forbidden: must be nil if the type is not Limited"],
        );
        let level = "{metadata: {name: a}, spec: {type: Limited, limited: {limitResponse: {type: Queue,
            queuing: {}}}}}";
        check_row::<PriorityLevelConfiguration>(
            create::<PriorityLevelConfiguration>(level).unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                Type: "Limited"
                NominalConcurrencyShares: "30"
                Queues: "64"
                HandSize: "8"
                QueueLengthLimit: "50"
                Age: "0s""#]],
        );
    }
}
