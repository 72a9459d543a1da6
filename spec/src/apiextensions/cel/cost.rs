//! Estimates the cost and result size of a call from the maximum sizes of its operands, as Kubernetes does.
//!
//! Authors tune the bounds of their schemas until the estimates fit the budget, so the figures are Kubernetes'
//! (cel-go's `checker` and `k8s.io/apiserver/pkg/cel/library`). The actual cost of a call is metered by
//! [`super::meter`].

use cel::common::ast::{CallExpr, Expr, LiteralValue};

use super::shape::Shape;
use super::syntax;

/// Cost of a list literal, excluding its items.
pub(super) const NEW_LIST: u64 = 10;
/// Cost of a map literal, excluding its entries.
pub(super) const NEW_MAP: u64 = 30;
/// The pattern length assumed for a named format.
const FORMAT_PATTERN: u64 = 128;

/// The cost of a call, excluding its operands.
pub(super) fn of_call(call: &CallExpr, operands: &[Shape<'_>]) -> u64 {
    let Some(first) = operands.first() else { return 1 };
    let (own, other) = (first.size, operands.get(1).map_or(0, |second| second.size));
    match call.func_name.as_str() {
        "_&&_" | "_||_" | "_?_:_" => 0,
        "_==_" | "_!=_" => reading(own.min(other)),
        "_<_" | "_<=_" | "_>_" | "_>=_" if is_text(first) => reading(own.min(other)),
        "_+_" if is_text(first) => reading(own.saturating_add(other)),
        "@in" if operands.last().is_some_and(|among| among.name == "list") => other,
        "startsWith" | "endsWith" | "containsIP" | "containsCIDR" => reading(other),
        "contains" => reading(own).saturating_mul(reading(other)),
        "matches" | "find" | "findAll" if call.target.is_some() => matching(own.saturating_add(1), other),
        "validate" => matching(other, FORMAT_PATTERN),
        name @ ("bytes" | "string") if is_text(first) && first.name != name => reading(own),
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "format" | "strings.quote" | "url" | "ip"
        | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => reading(own),
        "replace" | "split" | "ip.isCanonical" => reading(own.saturating_mul(2)),
        "join" => reading(joined(first, other)),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" => match first.inner.first() {
            Some(item) if is_text(item) => own.saturating_mul(1 + reading(item.size)),
            Some(_) => own,
            None => reading(own),
        },
        "sets.contains" | "sets.intersects" => own.saturating_mul(other).saturating_add(1),
        "sets.equivalent" => own.saturating_mul(other).saturating_mul(2).saturating_add(1),
        _ => 1,
    }
}

/// Adds the estimated size to a call's result type.
pub(super) fn sized<'n>(call: &CallExpr, operands: &[Shape<'_>], result: Shape<'n>) -> Shape<'n> {
    let size = |index: usize| operands.get(index).map_or(0, |operand| operand.size);
    let size = match (call.func_name.as_str(), operands) {
        ("_[_]", _) => return result,
        ("_+_", _) if is_text(&result) || result.name == "list" => size(0).saturating_add(size(1)),
        ("lowerAscii" | "upperAscii" | "substring" | "trim" | "find" | "findAll", _) => size(0),
        ("split", _) => match call.args.get(1).map(|limit| &limit.expr) {
            Some(Expr::Literal(LiteralValue::Int(limit))) => limit.inner().unsigned_abs(),
            _ => size(0),
        },
        ("replace", _) => {
            let replaced = call.args.first().and_then(syntax::text).map_or(1, |text| text.len().max(1));
            size(0).max((size(0) / replaced as u64).saturating_mul(size(2)))
        }
        ("join", [list, ..]) => joined(list, size(1)),
        _ => result.size,
    };
    result.sized(size).computed()
}

fn is_text(shape: &Shape<'_>) -> bool {
    matches!(shape.name, "string" | "bytes")
}

fn reading(bytes: u64) -> u64 {
    bytes.div_ceil(10)
}

fn matching(text: u64, pattern: u64) -> u64 {
    reading(text).saturating_mul(pattern.div_ceil(4))
}

fn joined(list: &Shape<'_>, separator: u64) -> u64 {
    let item = list.inner.first().map_or(0, |item| item.size);
    list.size.saturating_mul(item.saturating_add(separator)).saturating_sub(separator)
}
