//! Evaluates a schema's rules on an object, and builds the errors for those that fail.

use cel::{ExecutionError, Value as CelValue};
use serde_json::Value;

use super::super::path::Path as JsonPath;
use super::super::structural::Node;
use super::super::structural::check::{ERRORS_MAX, Predecessors};
use super::convert::convert;
use super::meter::{Machine, Program};
use super::{Reason, Rule, library};
use crate::field_error::{FieldErrors, Path};

/// A longer `messageExpression` result is ignored, and evaluation errors are truncated to this length.
const MESSAGE_BYTES_MAX: usize = 5 << 10;

/// Evaluates all rules of a schema on an object; `old` is the object before an update.
pub(in super::super) fn check(node: &Node, object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    if !node.has_rules {
        return;
    }
    let evaluation = Evaluation::new();
    evaluation.own(node, object, old, &Path::new("<nil>"), errors);
    for (name, value) in object.as_object().into_iter().flatten() {
        if let Some(of_field) = node.field(name) {
            evaluation.value(of_field, value, old.and_then(|old| old.get(name)), &Path::new(name), errors);
        }
    }
}

/// Rules that are evaluated on one budget.
pub(super) struct Evaluation(Machine);

impl Evaluation {
    pub(super) fn new() -> Evaluation {
        Evaluation(Machine::new())
    }

    /// Evaluates the rules of a node and its descendants.
    pub(super) fn value(
        &self,
        node: &Node,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        errors: &mut FieldErrors,
    ) {
        if !node.has_rules || value.is_null() || self.0.is_spent() || errors.len() >= ERRORS_MAX {
            return;
        }
        let old = old.filter(|old| !old.is_null());
        self.own(node, value, old, path, errors);
        match (value, &node.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    let Some(of_field) = node.field(name) else { continue };
                    let path =
                        if node.properties.contains_key(name) { path.child(name) } else { path.key(name) };
                    self.value(of_field, value, old.and_then(|old| old.get(name)), &path, errors);
                }
            }
            (Value::Array(items), Some(of_items)) if of_items.has_rules => {
                let before =
                    (old != Some(value)).then(|| Predecessors::new(node, old.and_then(Value::as_array)));
                for (index, item) in items.iter().enumerate() {
                    let was = before.as_ref().map_or(Some(item), |before| before.of(item));
                    self.value(of_items, item, was, &path.index(index), errors);
                }
            }
            _ => {}
        }
    }

    fn own(
        &self,
        node: &Node,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        errors: &mut FieldErrors,
    ) {
        // Ratcheting: an unchanged value was already checked, or predates the rule. Transition rules still run, because
        // they may require a change.
        let is_changed = !node.rules.is_empty() && old != Some(value);
        let applies = |rule: &&Rule| match rule.is_transition() {
            true => old.is_some() || rule.is_old_optional(),
            false => is_changed,
        };
        let (mut own, mut was) = (None, None);
        for rule in node.rules.iter().filter(applies) {
            let mut run = |program: &Program| {
                let charge_input = |value| self.0.charge_input(convert(value, node));
                let own = own.get_or_insert_with(|| charge_input(value)).clone_as_boxed();
                let old = old.filter(|_| program.reads_old);
                let was = old.map(|old| was.get_or_insert_with(|| charge_input(old)).clone_as_boxed());
                self.0.run(
                    program,
                    own,
                    if rule.is_old_optional() { Some(library::optional(was)) } else { was },
                )
            };
            let detail = match run(&rule.condition) {
                Ok(CelValue::Bool(true)) if !self.0.is_spent() => continue,
                _ if self.0.is_spent() => {
                    let detail = "validation failed due to running out of cost budget, no further validation rules will be run";
                    return errors.invalid(path, node.word(), detail);
                }
                Ok(CelValue::Bool(_)) => {
                    let made = rule.message.as_ref().and_then(|program| run(program).ok());
                    broken(rule, node, &message(rule, made), path, errors);
                    continue;
                }
                Ok(_) => format!("rule must evaluate to a bool: {}", rule.declared.rule.trim()),
                Err(error) => format!("{} evaluating rule: {}", cause(&error), rule.declared.rule.trim()),
            };
            errors.invalid(path, node.word(), &detail);
        }
    }
}

pub(super) fn cause(error: &ExecutionError) -> String {
    let mut text = match error {
        ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
        ExecutionError::DivisionByZero(_) => "division by zero".to_owned(),
        ExecutionError::FunctionError { function, message } => format!("{function}: {message}"),
        other => other.to_string(),
    };
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

/// The result of `messageExpression` if it is a single line, else `message`, else the rule itself.
fn message(rule: &Rule, made: Option<CelValue>) -> String {
    let is_line = |text: &str| (1..=MESSAGE_BYTES_MAX).contains(&text.len()) && !text.contains('\n');
    match (made, rule.declared.message.as_deref().map(str::trim)) {
        (Some(CelValue::String(text)), _) if is_line(text.trim()) => text.trim().to_owned(),
        (_, Some(message)) if !message.is_empty() => message.to_owned(),
        _ => format!("failed rule: {}", rule.declared.rule.trim()),
    }
}

fn broken(rule: &Rule, node: &Node, message: &str, path: &Path<'_>, errors: &mut FieldErrors) {
    let below = rule.declared.field_path.as_deref().and_then(JsonPath::parse);
    let below = below.map(|below| below.dotted()).unwrap_or_default();
    let child = path.child(&below);
    let place = if below.is_empty() { path } else { &child };
    match rule.reason {
        Reason::Invalid => errors.invalid(place, node.word(), message),
        Reason::Forbidden => errors.forbidden(place, message),
        Reason::Required => errors.required(place, message),
        Reason::Duplicate => errors.duplicate(place, node.word()),
    }
}
