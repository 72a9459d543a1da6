//! Applies a MutatingAdmissionPolicy: apply configurations and JSON patches that CEL expressions build.

use std::borrow::Cow;

use isopod_auth::Access;
use isopod_spec::apiextensions::expressions::Evaluator;
use isopod_spec::apply::overlay;
use isopod_spec::patch::{self, PatchError, PatchType};
use isopod_spec::schema;
use isopod_spec::status::Status;
use isopod_storage::objects::chain::Review;
use serde_json::Value;

use crate::policy::{Bound, Mutation, Policy};
use crate::view::{Inputs, View, conditions_hold, with_defaults};

/// Returns whether the object changed; `None` if the binding does not apply. A delete has no object to change.
pub(crate) async fn run(
    bound: &Bound,
    review: &mut Review<'_>,
    access: &Access,
) -> Result<Option<bool>, Status> {
    let Some(found) = bound.matches(review).filter(|_| !review.object.is_null()) else { return Ok(None) };
    let original = View::new(review, access, &found).await?;
    let fail = |why: String| match bound.policy.fails_open {
        true => Ok(()),
        false => Err(Status { message: bound.denial("policy", &why), ..original.forbidden("") }),
    };
    let params = bound.params(original.review).await.or_else(|why| fail(why).map(|()| Vec::new()))?;
    let (mut object, mut applied) = (Value::clone(&original.object), false);
    for params in &params {
        let holds = conditions_hold(
            &bound.policy.conditions,
            &mut Evaluator::new(&Inputs { view: &original, params }, &bound.policy.variables),
        );
        if !holds.or_else(|why| fail(why).map(|()| false))? {
            continue;
        }
        applied = true;
        for mutation in &bound.policy.mutations {
            let mutated = mutate(
                &bound.policy,
                mutation,
                &Inputs { view: &original.with_object(Cow::Borrowed(&object)), params },
            );
            match mutated {
                Ok(mutated) => object = mutated,
                Err(why) => fail(why)?,
            }
            tokio::task::yield_now().await;
        }
    }
    let object = original.restore(object).await?;
    drop(original);
    let changed = object != review.object;
    review.object = object;
    Ok(applied.then_some(changed))
}

fn mutate(policy: &Policy, mutation: &Mutation, inputs: &Inputs<'_>) -> Result<Value, String> {
    let (view, mut evaluator) = (inputs.view, Evaluator::new(inputs, &policy.variables));
    let current = view.object.to_string();
    let mutated = match mutation {
        Mutation::ApplyConfiguration(expression) => {
            let config = evaluator.evaluate(expression)?;
            if !config.is_object() {
                return Err(format!("expression '{}' must evaluate to Object", expression.text()));
            }
            let schema = match view.body(view.kind) {
                Some((group, version, kind)) => schema::message(group, version, kind),
                None => view.kind.message(),
            };
            overlay(schema, &current, &config.to_string())
                .map_err(|why| format!("error applying patch: invalid ApplyConfiguration: {why}"))?
        }
        Mutation::JsonPatch(expression) => {
            let operations = evaluator.evaluate(expression)?.to_string();
            match patch::apply(PatchType::Json, None, &current, operations.as_bytes()) {
                Ok(patched) => patched,
                // A failed `test` operation means that the patch does not apply.
                Err(PatchError::Rejected(why)) if why.starts_with("testing value") => current,
                Err(error) => return Err(format!("JSON Patch: {error}")),
            }
        }
    };
    let mutated: Value = serde_json::from_str(&mutated).map_err(|error| error.to_string())?;
    if !view.body_is_object() {
        return Ok(mutated);
    }
    // A misspelled field would otherwise be dropped silently.
    let findings = view.kind.findings(mutated.to_string().as_bytes()).ok().flatten();
    if let Some(error) = findings.and_then(|findings| findings.strict_error()) {
        return Err(error);
    }
    with_defaults(view.kind, &mutated).map_err(|status| status.message)
}
