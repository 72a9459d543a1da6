//! `matches`, `find` and `findAll`. A literal pattern is compiled with the definition. A pattern that comes from the
//! object is compiled on each call and charged to the budget.

use std::sync::Arc;

use cel::common::ast::Expr;
use cel::common::types::{CelBool, CelList, CelString};
use cel::common::value::{CowVal, Val};
use cel::parser::Expression;
use cel::{ExecutionError, FunctionContext};

use super::super::library::Outcome;
use super::super::library::value::{Own, content};
use super::super::syntax::{self, inner_mut};
use super::{Budget, call_cost, number, text};
use crate::apiextensions::pattern::{Pattern, Patterns};

/// Each takes a string and a pattern; `findAll` also takes a maximum number of matches.
pub(super) const FUNCTIONS: [&str; 3] = ["matches", "find", "findAll"];

/// Bytes of compiled pattern that are produced per step.
const COMPILED_PER_STEP: usize = 4;
/// For every this many bytes of compiled pattern, each input byte can cost one more step.
const MATCHED_PER_STEP: usize = 4 << 10;

content!(Arc<Pattern>, "pattern");

/// Compiles the literal patterns and replaces them with variables.
pub(super) fn extract(
    expression: &mut Expression,
    known: &mut Patterns,
    found: &mut Vec<(String, Arc<Pattern>)>,
) -> Result<(), String> {
    let takes_one = matches!(&expression.expr, Expr::Call(call) if FUNCTIONS.contains(&&*call.func_name));
    for (position, part) in inner_mut(expression).into_iter().enumerate() {
        match syntax::text(part).filter(|_| takes_one && position == 1) {
            Some(text) => {
                let name = format!("@{}", found.len());
                found.push((
                    name.clone(),
                    known.compile(text).map_err(|why| format!("invalid pattern: {why}"))?,
                ));
                part.expr = Expr::Ident(name);
            }
            None => extract(part, known, found)?,
        }
    }
    Ok(())
}

/// Calls the function that the first operand names.
pub(super) fn call<'b, 'v>(budget: &Budget, call: &mut FunctionContext<'b, 'v>) -> Outcome<'b, 'v> {
    let (function, subject) = (text(&call.args, 0)?, text(&call.args, 1)?);
    let pattern = match call.args.get(2).and_then(|own| own.downcast_ref::<Own<Arc<Pattern>>>()) {
        Some(compiled) => Arc::clone(&compiled.0),
        None => Arc::new(compile(budget, function, text(&call.args, 2)?)?),
    };
    budget.take((subject.len() * (pattern.bytes / MATCHED_PER_STEP)) as u64)?;
    let copy = |found: &str| CelString::from(found.to_owned());
    match function {
        "matches" => Ok(CowVal::owned(CelBool::from(pattern.is_match(subject)))),
        "find" => {
            Ok(CowVal::owned(copy(pattern.find_all(subject).next().map_or("", |found| found.as_str()))))
        }
        _ => {
            let mut all: Vec<Box<dyn Val>> = Vec::new();
            for (_, found) in (0..number(&call.args, 3).unwrap_or(u64::MAX)).zip(pattern.find_all(subject)) {
                // Each search may have scanned to the end of the string.
                budget.take(call_cost::ITEM + call_cost::of_bytes(subject.len() - found.start()))?;
                all.push(Box::new(copy(found.as_str())));
            }
            Ok(CowVal::owned(CelList::from(all)))
        }
    }
}

fn compile(budget: &Budget, function: &str, text: &str) -> Result<Pattern, ExecutionError> {
    /// Lower than the limit for a definition's patterns, because this one is compiled for each object.
    const BYTES_MAX: usize = 1 << 20;
    let compiled = Pattern::compile(text, BYTES_MAX);
    let bytes = compiled.as_ref().map_or(BYTES_MAX, |pattern| pattern.bytes);
    budget.take((bytes / COMPILED_PER_STEP + text.len()) as u64)?;
    compiled.map_err(|why| ExecutionError::function_error(function, format!("invalid pattern: {why}")))
}
