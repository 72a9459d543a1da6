//! Validates a schema's rules when a definition is written, so that a misspelled field or an unbounded loop is reported
//! to its author and not to its first user.
//!
//! Limits and messages are those of `pkg/apis/apiextensions/validation` upstream.

use std::cmp::Reverse;

use super::super::structural::{Additional, List, Node};
use super::shape::{DYN, OPTIONAL, REQUEST_BYTES, Shape};
use super::{RULES, Rule, checker, evaluate, syntax};
use crate::field_error::{FieldErrors, Path};

/// Cost limit of one expression, summed over all places in an object where it is evaluated.
const EXPRESSION_COST_MAX: u64 = 10_000_000;
/// Cost limit of all expressions of a schema.
const SCHEMA_COST_MAX: u64 = 100_000_000;
/// How many of the most expensive expressions are named when the total cost is too high.
const MOST_EXPENSIVE_SHOWN: usize = 4;

/// Validates the rules of a schema that has no other errors.
pub(in super::super) fn validate(root: &Node, path: &Path<'_>, errors: &mut FieldErrors) {
    let mut validator =
        Validator { errors, defaults: evaluate::Evaluation::new(), total: 0, expensive: Vec::new() };
    validator.node(root, &Shape::of_root(root), path, Place { times: Some(1), unkeyed_list: None });
    let Validator { total, mut expensive, .. } = validator;
    if total > SCHEMA_COST_MAX {
        expensive.sort_by_key(|(cost, _)| Reverse(*cost));
        for (_, field) in expensive.iter().take(MOST_EXPENSIVE_SHOWN) {
            let detail =
                "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.forbidden(&Path::new(field), detail);
        }
        let what = format!("{RULES} estimated rule cost total for entire OpenAPIv3 schema");
        errors.forbidden(path, &over_budget(&what, total, SCHEMA_COST_MAX));
    }
}

/// How the enclosing lists and maps affect a node's rules.
#[derive(Clone, Copy)]
struct Place<'p> {
    /// Maximum number of occurrences of the value in an object, if the schema bounds it.
    times: Option<u64>,
    /// The outermost enclosing list whose items cannot be correlated with those of the old object.
    unkeyed_list: Option<&'p Path<'p>>,
}

struct Validator<'e> {
    errors: &'e mut FieldErrors,
    defaults: evaluate::Evaluation,
    total: u64,
    /// Expressions that use at least 1% of the schema's budget, with their field paths.
    expensive: Vec<(u64, String)>,
}

impl Validator<'_> {
    fn node(&mut self, node: &Node, shape: &Shape<'_>, path: &Path<'_>, place: Place<'_>) {
        if !node.has_rules {
            return;
        }
        let rules = path.child(RULES);
        for rule in &node.rules {
            let path = rules.index(rule.index);
            declaration(rule, node, &path, place, self.errors);
            self.rule(rule, shape, &path, place.times.unwrap_or(REQUEST_BYTES / (node.bytes_min + 1)));
        }
        let properties = path.child("properties");
        for (name, field) in &node.properties {
            self.node(field, &Shape::of(field), &properties.key(name), place);
        }
        let times = place.times.zip(node.size_max()).map(|(outer, own)| outer.saturating_mul(own));
        if let Some(items) = &node.items {
            let unkeyed_list = place.unkeyed_list.or((!matches!(node.list, List::Map(_))).then_some(path));
            self.node(items, &Shape::of(items), &path.child("items"), Place { times, unkeyed_list });
        }
        if let Additional::Of(values) = &node.additional {
            self.node(
                values,
                &Shape::of(values),
                &path.child("additionalProperties"),
                Place { times, ..place },
            );
        }
        if let Some(default) = node.default.as_ref().filter(|_| self.errors.is_empty()) {
            self.defaults.value(node, default, None, &path.child("default"), self.errors);
        }
    }

    fn rule(&mut self, rule: &Rule, own: &Shape<'_>, path: &Path<'_>, times: u64) {
        let old =
            if rule.is_old_optional() { Shape::around(OPTIONAL, vec![own.clone()]) } else { own.clone() };
        let variables = [("self", own.clone()), ("oldSelf", old)];
        let message = rule.message.as_ref().and(rule.declared.message_expression.as_ref());
        for (field, text, subject, wanted, times) in [
            ("rule", Some(&rule.declared.rule), "cel expression", "bool", times),
            ("messageExpression", message, "messageExpression", "string", 1),
        ] {
            let Some(text) = text else { continue };
            let path = path.child(field);
            match syntax::parse(text).and_then(|expression| checker::check(&expression, &variables)) {
                Err(why) => self.errors.invalid(&path, text, &format!("compilation failed: {why}")),
                Ok(found) if ![wanted, DYN].contains(&found.shape.name) => {
                    self.errors.invalid(&path, text, &format!("{subject} must evaluate to a {wanted}"));
                }
                Ok(found) => self.count(found.cost.saturating_mul(times), field, &path),
            }
        }
    }

    fn count(&mut self, cost: u64, field: &str, path: &Path<'_>) {
        self.total = self.total.saturating_add(cost);
        if cost >= SCHEMA_COST_MAX / 100 {
            self.expensive.push((cost, path.to_string()));
        }
        if cost > EXPRESSION_COST_MAX {
            self.errors
                .forbidden(path, &over_budget(&format!("estimated {field} cost"), cost, EXPRESSION_COST_MAX));
        }
    }
}

/// Validates the fields of a rule other than its expressions.
fn declaration(rule: &Rule, node: &Node, path: &Path<'_>, place: Place<'_>, errors: &mut FieldErrors) {
    let declared = &rule.declared;
    let has_breaks = |text: &str| text.trim().contains(['\n', '\r']);
    let field = path.child("message");
    match declared.message.as_deref().unwrap_or_default() {
        "" if has_breaks(&declared.rule) && declared.message_expression.is_none() => {
            errors.required(&field, "message must be specified if rule contains line breaks");
        }
        "" => {}
        text if text.trim().is_empty() => errors.invalid(&field, text, "must be non-empty if specified"),
        text if has_breaks(text) => errors.invalid(&field, text, "must not contain line breaks"),
        _ => {}
    }
    if let Some(text) = declared.field_path.as_deref().filter(|text| node.below(text).is_none()) {
        errors.invalid(&path.child("fieldPath"), text, "must be a valid path");
    }
    match (rule.is_transition(), place.unkeyed_list, declared.optional_old_self) {
        (true, Some(list), _) => {
            let detail =
                format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            errors.invalid(&path.child("rule"), &declared.rule, &detail);
        }
        (false, _, Some(set)) => {
            errors.invalid(
                &path.child("optionalOldSelf"),
                set,
                "may not be set if oldSelf is not used in rule",
            );
        }
        _ => {}
    }
}

fn over_budget(what: &str, cost: u64, budget: u64) -> String {
    let factor = match cost as f64 / budget as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{what} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}
