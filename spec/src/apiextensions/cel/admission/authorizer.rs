//! The `authorizer` library: `authorizer.group('apps').resource('deployments').check('create').allowed()`.
//!
//! A check under construction is a map, to which each method adds its argument.

use cel::common::value::Val;
use cel::{ExecutionError, Value as CelValue};
use serde_json::{Value, json};

use super::{Authorizer, Input};

/// The function that replaces every method call. Its operands are the method's name, its target and its arguments.
pub(super) const FUNCTION: &str = "@authorize";

/// The cost of a decision, which allows 100 in one budget.
const CHECK_STEPS: u64 = 100_000;

pub(super) fn is_method(name: &str, arguments: usize) -> bool {
    match name {
        "allowed" | "reason" | "errored" | "error" => arguments == 0,
        "group" | "resource" | "subresource" | "namespace" | "name" | "path" | "check" => arguments == 1,
        "fieldSelector" | "labelSelector" => arguments == 1,
        "serviceAccount" => arguments == 2,
        _ => false,
    }
}

/// The result of a method, and its cost in steps.
pub(super) fn call(check: &Authorizer, operands: &[CelValue]) -> Result<(Box<dyn Val>, u64), ExecutionError> {
    let misuse = |why: &str| ExecutionError::function_error("authorizer", why);
    let operands: Result<Vec<Value>, String> = operands.iter().map(super::json).collect();
    let operands = operands.map_err(|why| misuse(&why))?;
    let [Value::String(method), target @ Value::Object(_), arguments @ ..] = operands.as_slice() else {
        return Err(misuse("the method's target is not an authorizer, a check or a decision"));
    };
    if !arguments.iter().all(Value::is_string) {
        return Err(misuse("arguments must be strings"));
    }
    let (mut result, mut steps) = (target.clone(), 1);
    match (method.as_str(), arguments) {
        (field, []) => result = target.get(field).cloned().ok_or_else(|| misuse("call check() first"))?,
        ("check", [verb]) => {
            result["verb"] = verb.clone();
            result = json!({"allowed": check(&result), "reason": "", "errored": false, "error": ""});
            steps = CHECK_STEPS;
        }
        (field, [value]) => result[field] = value.clone(),
        (field, values) => result[field] = Value::from(values.to_vec()),
    }
    Ok((Input::from(&result).0, steps))
}
