//! Evaluates ValidatingAdmissionPolicies, and denies, warns or audits according to their bindings.

use isopod_auth::Access;
use isopod_spec::apiextensions::expressions::Evaluator;
use isopod_spec::status::{Cause, Reason, Status};
use isopod_storage::objects::chain::Review;
use serde_json::{Value, json};

use crate::matcher::Match;
use crate::policy::{Bound, Policy, Validation};
use crate::view::{Inputs, View, conditions_hold};

const SUBJECT: &str = "ValidatingAdmissionPolicy";
const AUDIT_KEY: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Kubernetes' limits on the results of `messageExpression` and `valueExpression`.
const MESSAGE_BYTES_MAX: usize = 5 << 10;
const ANNOTATION_BYTES_MAX: usize = 10 << 10;
/// Maximum number of failures listed in one audit annotation.
const AUDITED_MAX: usize = 50;

/// A validation that was false, or an error under `failurePolicy: Fail`.
struct Failure {
    index: usize,
    reason: Reason,
    message: String,
}

/// The accumulated results of the policies evaluated so far.
#[derive(Default)]
struct Outcome {
    denial: Option<Status>,
    audited: Vec<Value>,
}

/// Evaluates every matching policy, so that all warnings and annotations are reported, and returns the first denial.
pub(crate) async fn run(policies: &[Bound], review: &Review<'_>, access: &Access) -> Result<(), Status> {
    let (exact, mut outcome, mut evaluations) = (View::exact(review, access), Outcome::default(), 0);
    for bound in policies {
        let Some(found) = bound.matches(review) else { continue };
        let converted = match &found {
            Match::Exact => None,
            Match::Equivalent(_) => Some(View::new(review, access, &found).await?),
        };
        let view = converted.as_ref().unwrap_or(&exact);
        let params = bound.params(review).await.unwrap_or_else(|why| {
            if !bound.policy.fails_open {
                outcome.denial.get_or_insert_with(|| denial(bound, view, Reason::Invalid, &why));
            }
            Vec::new()
        });
        for params in &params {
            if evaluations > 0 {
                // Each evaluation is bounded, but their number is not.
                tokio::task::yield_now().await;
            }
            evaluations += 1;
            for failure in evaluate(&bound.policy, &Inputs { view, params }) {
                outcome.act(bound, view, &failure);
            }
        }
    }
    if !outcome.audited.is_empty() {
        review.objects.notes().annotate(AUDIT_KEY, Value::from(outcome.audited).to_string());
    }
    outcome.denial.map_or(Ok(()), Err)
}

impl Outcome {
    fn act(&mut self, bound: &Bound, view: &View<'_>, failure: &Failure) {
        let (policy, binding, message) = (&bound.policy.name, &bound.binding.name, &failure.message);
        for action in &bound.binding.actions {
            match action.as_str() {
                "Deny" if self.denial.is_none() => {
                    self.denial = Some(denial(bound, view, failure.reason, message))
                }
                "Warn" => {
                    let warning = format!(
                        "Validation failed for {SUBJECT} '{policy}' with binding '{binding}': {message}"
                    );
                    view.review.objects.notes().warn(warning);
                }
                "Audit" if self.audited.len() < AUDITED_MAX => self.audited.push(json!({
                    "message": message,
                    "policy": policy,
                    "binding": binding,
                    "expressionIndex": failure.index,
                    "validationActions": bound.binding.actions,
                })),
                _ => {}
            }
        }
    }
}

fn denial(bound: &Bound, view: &View<'_>, reason: Reason, why: &str) -> Status {
    let code = match reason {
        Reason::Forbidden => 403,
        Reason::Unauthorized => 401,
        Reason::RequestEntityTooLarge => 413,
        _ => 422,
    };
    let message = bound.denial(SUBJECT, why);
    let mut status = Status { code, reason, ..view.forbidden(&message) };
    status.details_mut().causes.push(Cause { message, ..Cause::default() });
    status
}

/// Evaluates a policy with one parameter object, and records its audit annotations.
fn evaluate(policy: &Policy, inputs: &Inputs<'_>) -> Vec<Failure> {
    let mut evaluator = Evaluator::new(inputs, &policy.variables);
    let error =
        |index, message| (!policy.fails_open).then_some(Failure { index, reason: Reason::Invalid, message });
    match conditions_hold(&policy.conditions, &mut evaluator) {
        Ok(true) => {}
        Ok(false) => return Vec::new(),
        Err(why) => return error(0, why).into_iter().collect(),
    }
    let mut failures = Vec::new();
    for (index, validation) in policy.validations.iter().enumerate() {
        match evaluator.test(&validation.rule) {
            Ok(true) => {}
            Ok(false) => failures.push(Failure {
                index,
                reason: validation.reason,
                message: message(validation, &mut evaluator),
            }),
            Err(why) => failures.extend(error(index, why)),
        }
    }
    for (key, expression) in &policy.annotations {
        match evaluator.evaluate(expression) {
            Ok(Value::Null) => {}
            Ok(Value::String(value)) if value.trim().is_empty() => {}
            Ok(Value::String(mut value)) => {
                value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
                inputs.view.review.objects.notes().annotate(&format!("{}/{key}", policy.name), value);
            }
            Ok(_) => failures.extend(error(
                0,
                format!("valueExpression '{}' must evaluate to a string or null", expression.text()),
            )),
            Err(why) => failures.extend(error(0, why)),
        }
    }
    failures
}

/// The result of `messageExpression` if it is one line, else `message`, else the rule.
fn message(validation: &Validation, evaluator: &mut Evaluator<'_>) -> String {
    let computed =
        validation.message_expression.as_ref().and_then(|expression| evaluator.evaluate(expression).ok());
    let computed = computed.as_ref().and_then(Value::as_str).map(str::trim);
    let computed =
        computed.filter(|text| (1..=MESSAGE_BYTES_MAX).contains(&text.len()) && !text.contains('\n'));
    match computed.or(validation.message.as_deref().map(str::trim)) {
        Some(message) if !message.is_empty() => message.to_owned(),
        _ => format!("failed expression: {}", validation.rule.text().trim()),
    }
}
