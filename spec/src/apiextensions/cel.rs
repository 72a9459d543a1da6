//! Rules in the Common Expression Language: `x-kubernetes-validations`.
//!
//! The `cel` crate parses and evaluates, but has no type checking or cost accounting. When a definition is written,
//! [`validate`] checks its rules against its schema: their types ([`checker`]) and their estimated cost ([`cost`]).
//! When an object is written, [`evaluate`] runs them, and [`meter`] aborts a rule that exceeds the runtime budget.
//! Follows `pkg/apiserver/schema/cel` upstream.

pub mod admission;
mod checker;
mod convert;
mod cost;
mod evaluate;
mod library;
mod macros;
mod meter;
mod shape;
mod shared;
mod signature;
mod syntax;
#[cfg(test)]
mod tests;
mod validate;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSONSchemaProps, ValidationRule};

pub(super) use self::evaluate::check;
use self::meter::Program;
pub(super) use self::validate::validate;
use super::pattern::Patterns;
use super::structural;
use crate::field_error::{FieldErrors, Path};

/// The schema field that holds the rules.
const RULES: &str = "x-kubernetes-validations";

/// A compiled rule.
#[derive(Debug)]
pub(super) struct Rule {
    declared: ValidationRule,
    /// Index among the declared rules.
    index: usize,
    condition: Program,
    message: Option<Program>,
    reason: Reason,
}

/// The error type that a failed rule reports.
#[derive(Clone, Copy, Debug)]
enum Reason {
    Invalid,
    Forbidden,
    Required,
    Duplicate,
}

const REASONS: [(&str, Reason); 4] = [
    ("FieldValueDuplicate", Reason::Duplicate),
    ("FieldValueForbidden", Reason::Forbidden),
    ("FieldValueInvalid", Reason::Invalid),
    ("FieldValueRequired", Reason::Required),
];

impl Rule {
    /// Whether the rule refers to `oldSelf`, and so does not apply to new objects.
    fn is_transition(&self) -> bool {
        self.condition.reads_old
    }

    /// Whether a transition rule also runs on new objects, with an optional `oldSelf`.
    fn is_old_optional(&self) -> bool {
        self.declared.optional_old_self == Some(true)
    }
}

/// Parses the rules of a node. Rules that use unsupported functions are skipped, and the definition's author gets a
/// warning.
pub(super) fn parse(
    rules: &[ValidationRule],
    path: &Path<'_>,
    patterns: &mut Patterns,
    errors: &mut FieldErrors,
) -> Vec<Rule> {
    let path = path.child(RULES);
    let rules = rules.iter().enumerate();
    rules.filter_map(|(index, rule)| parse_one(rule, index, &path.index(index), patterns, errors)).collect()
}

fn parse_one(
    rule: &ValidationRule,
    index: usize,
    path: &Path<'_>,
    patterns: &mut Patterns,
    errors: &mut FieldErrors,
) -> Option<Rule> {
    if rule.rule.trim().is_empty() {
        errors.required(&path.child("rule"), "rule is not specified");
        return None;
    }
    let word = rule.reason.as_deref().unwrap_or("FieldValueInvalid");
    let Some(&(_, reason)) = REASONS.iter().find(|(known, _)| *known == word) else {
        errors.not_supported(&path.child("reason"), word, &REASONS.map(|(known, _)| known));
        return None;
    };
    let mut program = |field: &str, text: &str| {
        let refuse = |why| errors.invalid(&path.child(field), text, &format!("compilation failed: {why}"));
        compile(text, patterns).map_err(refuse).ok().flatten()
    };
    let condition = program("rule", &rule.rule)?;
    let message = rule.message_expression.as_deref().filter(|text| !text.trim().is_empty());
    let message = message.and_then(|text| program("messageExpression", text));
    Some(Rule { declared: rule.clone(), index, condition, message, reason })
}

/// Returns `None` if the expression uses an unsupported function.
fn compile(text: &str, patterns: &mut Patterns) -> Result<Option<Program>, String> {
    let expression = syntax::parse(text)?;
    match syntax::unknown_function(&expression) {
        Some(_) => Ok(None),
        None => Program::new(expression, patterns).map(Some),
    }
}

/// The rules of a schema that are not evaluated, each with the unsupported function that it uses.
pub(super) fn not_evaluated(schema: &JSONSchemaProps) -> Vec<(String, String)> {
    let own = schema.x_kubernetes_validations.iter().flatten().filter_map(|rule| {
        let function = syntax::unknown_function(&syntax::parse(&rule.rule).ok()?)?.to_owned();
        Some((rule.rule.clone(), function))
    });
    own.chain(structural::inner(schema).into_iter().flat_map(not_evaluated)).collect()
}
