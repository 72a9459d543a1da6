//! Compiles an admission expression: rewrites constructs that the evaluator does not support, and resolves names.
//!
//! `variables.x` becomes an identifier, `Object{…}` and `JSONPatch{…}` become maps, `jsonpatch.escapeKey` becomes two
//! replacements, and the methods of `authorizer` become calls of one function.

use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, MapEntryExpr, MapExpr, StructExpr};
use cel::parser::Expression;
use k8s_openapi::api::admissionregistration::v1::Variable;

use super::super::super::pattern::Patterns;
use super::super::meter::Program;
use super::super::{convert, library, macros, signature, syntax};
use super::{Compiled, authorizer};

const VARIABLE_PREFIX: &str = "@variable";

pub(super) fn compile(
    text: &str,
    inputs: &[&'static str],
    declared: &[Variable],
) -> Result<Compiled, String> {
    let compile = || {
        let (mut expression, mut variables, mut used) = (syntax::parse(text)?, Vec::new(), Vec::new());
        rewrite(&mut expression, declared, &mut variables)?;
        macros::expand(&mut expression);
        syntax::bound_depth(&mut expression)?;
        resolve(&expression, inputs, &mut Vec::new(), &mut used)?;
        let program = Program::new(expression, &mut Patterns::default())?;
        Ok::<_, String>(Compiled { program, inputs: used, variables })
    };
    compile().map_err(|error| format!("compilation failed: {error}"))
}

/// The identifier that stands for the variable at this position.
pub(super) fn variable(position: usize) -> String {
    format!("{VARIABLE_PREFIX}{position}")
}

/// The reverse of [`variable`].
pub(super) fn position(identifier: &str) -> Option<usize> {
    identifier.strip_prefix(VARIABLE_PREFIX)?.parse().ok()
}

fn rewrite(expression: &mut Expression, declared: &[Variable], used: &mut Vec<usize>) -> Result<(), String> {
    let replacement = match &mut expression.expr {
        Expr::Select(select) if syntax::name(&select.operand) == Some("variables") => {
            let found = declared.iter().position(|variable| variable.name == select.field);
            let index = found.ok_or_else(|| format!("undefined field '{}'", select.field))?;
            used.push(index);
            Some(match select.test {
                true => Expr::Literal(LiteralValue::Boolean(true.into())),
                false => Expr::Ident(variable(index)),
            })
        }
        Expr::Struct(literal) => Some(map(std::mem::take(literal))?),
        Expr::Call(call) => {
            rewrite_call(call)?;
            None
        }
        _ => None,
    };
    if let Some(replacement) = replacement {
        expression.expr = replacement;
    }
    syntax::inner_mut(expression).into_iter().try_for_each(|part| rewrite(part, declared, used))
}

fn map(literal: StructExpr) -> Result<Expr, String> {
    let StructExpr { type_name, mut entries } = literal;
    if !matches!(type_name.as_str(), "JSONPatch" | "Object") && !type_name.starts_with("Object.") {
        return Err(format!("undeclared reference to '{type_name}'"));
    }
    for entry in &mut entries {
        if let EntryExpr::StructField(field) = &mut entry.expr {
            let key = syntax::literal(&convert::unescaped(convert::unreserved(&field.field)));
            let (value, optional) = (std::mem::take(&mut field.value), field.optional);
            entry.expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional });
        }
    }
    Ok(Expr::Map(MapExpr { entries }))
}

fn rewrite_call(call: &mut CallExpr) -> Result<(), String> {
    let on_jsonpatch = call.target.as_deref().and_then(syntax::name) == Some("jsonpatch");
    if on_jsonpatch && call.func_name == "escapeKey" && call.args.len() == 1 {
        let tildes = replace(call.args.remove(0), "~", "~0");
        *call = replace(syntax::made(Expr::Call(tildes)), "/", "~1");
    } else if call.target.is_some() && authorizer::is_method(&call.func_name, call.args.len()) {
        let mut args = vec![syntax::literal(&call.func_name)];
        args.extend(call.target.take().map(|target| *target));
        args.append(&mut call.args);
        *call = CallExpr { func_name: authorizer::FUNCTION.to_owned(), target: None, args };
    } else if !signature::is_known(&call.func_name) && macros::find(call).is_none() {
        return Err(format!("undeclared reference to '{}'", call.func_name));
    }
    Ok(())
}

fn replace(text: Expression, from: &str, to: &str) -> CallExpr {
    let args = vec![syntax::literal(from), syntax::literal(to)];
    CallExpr { func_name: "replace".to_owned(), target: Some(Box::new(text)), args }
}

/// Checks that every identifier is a loop variable, a type or an input, and collects the inputs.
fn resolve<'e>(
    expression: &'e Expression,
    inputs: &[&'static str],
    bound: &mut Vec<&'e str>,
    used: &mut Vec<&'static str>,
) -> Result<(), String> {
    match &expression.expr {
        Expr::Ident(name) if name.starts_with('@') || bound.contains(&name.as_str()) => {}
        Expr::Ident(name) => match inputs.iter().copied().find(|input| *input == name.as_str()) {
            Some(input) => used.push(input),
            None if library::is_type(name) => {}
            None => return Err(format!("undeclared reference to '{name}'")),
        },
        Expr::Comprehension(own) => {
            resolve(&own.iter_range, inputs, bound, used)?;
            resolve(&own.accu_init, inputs, bound, used)?;
            let outer = bound.len();
            bound.extend([own.iter_var.as_str(), own.accu_var.as_str()]);
            for part in [&own.loop_cond, &own.loop_step, &own.result] {
                resolve(part, inputs, bound, used)?;
            }
            bound.truncate(outer);
        }
        _ => {
            for part in syntax::inner(expression) {
                resolve(part, inputs, bound, used)?;
            }
        }
    }
    Ok(())
}
