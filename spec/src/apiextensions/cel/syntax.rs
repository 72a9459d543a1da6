//! Parses an expression into a normalized tree of bounded depth.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, ListExpr, LiteralValue, MapEntryExpr, MapExpr, StructExpr,
    StructFieldExpr, operators,
};
use cel::parser::{Expression, PrattParser};

use super::{convert, macros, signature};

/// Longer expressions are refused: hand-written ones have some hundred characters.
const BYTES_MAX: usize = 10_000;
/// Maximum bracket nesting. Each level uses parser stack.
const NESTING_MAX: u16 = 40;
/// Maximum tree depth; each link of `a + b + c` or `a.b.c` is a level too. Each level uses stack in every traversal.
const DEPTH_MAX: usize = 100;

/// The variable in which the parser's loop macros accumulate their result.
pub(super) const ACCUMULATOR: &str = "@result";

/// Parses an untrusted expression.
pub(super) fn parse(text: &str) -> Result<Expression, String> {
    if text.len() > BYTES_MAX {
        return Err(format!("must not be longer than {BYTES_MAX} bytes"));
    }
    let parser = PrattParser::new().enable_optional_syntax(true).max_recursion_depth(NESTING_MAX);
    let mut expression = parser.parse(text).map_err(|error| error.to_string())?;
    bound_depth(&mut expression)?;
    normalize(&mut expression);
    Ok(expression)
}

/// Rejects a tree that is too deep, and dismantles it, because a recursive drop would use as much stack as a traversal.
pub(super) fn bound_depth(expression: &mut Expression) -> Result<(), String> {
    fn fits(expression: &Expression, levels: usize) -> bool {
        levels > 0 && inner(expression).into_iter().all(|part| fits(part, levels - 1))
    }
    if fits(expression, DEPTH_MAX) {
        return Ok(());
    }
    let mut parts = vec![std::mem::take(expression)];
    while let Some(mut part) = parts.pop() {
        parts.extend(inner_mut(&mut part).into_iter().map(std::mem::take));
    }
    Err(format!("must not nest more than {DEPTH_MAX} operations"))
}

/// Joins qualified names such as `sets.contains` and `google.protobuf.Duration`, and maps `__namespace__` to
/// `namespace`.
fn normalize(expression: &mut Expression) {
    inner_mut(expression).into_iter().for_each(normalize);
    match &mut expression.expr {
        Expr::Select(select) => match name(&select.operand) {
            Some(package @ ("google" | "google.protobuf")) if !select.test => {
                expression.expr = Expr::Ident(format!("{package}.{}", select.field));
            }
            _ => select.field = convert::unreserved(&select.field).to_owned(),
        },
        Expr::Call(call) if call.func_name == operators::OPT_SELECT => {
            if let Some(field) = call.args.last_mut() {
                *field = literal(convert::unreserved(text(field).unwrap_or_default()));
            }
        }
        Expr::Call(call) => {
            let whole = call.target.as_deref().and_then(name).map(|own| format!("{own}.{}", call.func_name));
            if let Some(whole) = whole.filter(|whole| signature::is_known(whole)) {
                (call.func_name, call.target) = (whole, None);
                normalize_extreme(call);
            }
        }
        _ => {}
    }
}

/// Rewrites `math.greatest(a, b, c)` as a call of another function that takes one list.
fn normalize_extreme(call: &mut CallExpr) {
    call.func_name = match call.func_name.as_str() {
        "math.greatest" => "math.@max".to_owned(),
        "math.least" => "math.@min".to_owned(),
        _ => return,
    };
    if call.args.len() > 1 {
        call.args = vec![made(Expr::List(ListExpr::new(std::mem::take(&mut call.args))))];
    }
}

/// The first function that is not in the library.
pub(super) fn unknown_function(expression: &Expression) -> Option<&str> {
    match &expression.expr {
        Expr::Call(call) if !signature::is_known(&call.func_name) && macros::find(call).is_none() => {
            Some(&call.func_name)
        }
        _ => inner(expression).into_iter().find_map(unknown_function),
    }
}

/// The name, if the expression is an identifier.
pub(super) fn name(expression: &Expression) -> Option<&str> {
    match &expression.expr {
        Expr::Ident(name) => Some(name),
        _ => None,
    }
}

/// The string, if the expression is a string literal.
pub(super) fn text(expression: &Expression) -> Option<&str> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

/// A synthesized expression, without a source position.
pub(super) fn made(expr: Expr) -> Expression {
    Expression { id: 0, expr }
}

/// A string literal.
pub(super) fn literal(text: &str) -> Expression {
    made(Expr::Literal(LiteralValue::String(text.to_owned().into())))
}

/// A call of a global function.
pub(super) fn call(function: &str, args: Vec<Expression>) -> Expression {
    made(Expr::Call(CallExpr { func_name: function.to_owned(), target: None, args }))
}

/// The direct subexpressions of an expression, borrowed mutably or immutably.
macro_rules! parts {
    ($expression:ident $(, $mutable:tt)?) => {{
        let mut parts = Vec::new();
        match &$($mutable)? $expression.expr {
            Expr::Call(CallExpr { target, args, .. }) => {
                if let Some(target) = target {
                    parts.push(&$($mutable)? **target);
                }
                parts.extend(args);
            }
            Expr::Comprehension(own) => {
                let ComprehensionExpr { iter_range, accu_init, loop_cond, loop_step, result, .. } =
                    &$($mutable)? **own;
                parts.extend([iter_range, accu_init, loop_cond, loop_step, result]);
            }
            Expr::List(ListExpr { elements, .. }) => parts.extend(elements),
            Expr::Map(MapExpr { entries }) | Expr::Struct(StructExpr { entries, .. }) => {
                for entry in entries {
                    match &$($mutable)? entry.expr {
                        EntryExpr::StructField(StructFieldExpr { value, .. }) => parts.push(value),
                        EntryExpr::MapEntry(MapEntryExpr { key, value, .. }) => parts.extend([key, value]),
                    }
                }
            }
            Expr::Select(select) => parts.push(&$($mutable)? *select.operand),
            Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => {}
        }
        parts
    }};
}

/// The direct subexpressions of an expression. A call's target comes first.
pub(super) fn inner(expression: &Expression) -> Vec<&Expression> {
    parts!(expression)
}

/// Like [`inner`], but mutable.
pub(super) fn inner_mut(expression: &mut Expression) -> Vec<&mut Expression> {
    parts!(expression, mut)
}
