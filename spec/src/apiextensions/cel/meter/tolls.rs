//! Inserts cost checks into an expression, before every operation whose cost depends on the size of a value.
//! Constant-cost operations are charged by the enclosing loop, for all its iterations at once.

use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use cel::parser::Expression;

use super::super::syntax::{self, ACCUMULATOR, inner, inner_mut};
use super::{call_cost, patterns};

/// Charges for reading the whole value.
pub(super) const READ: &str = "@read";
/// Charges for copying the value.
pub(super) const COPY: &str = "@copy";
/// Charges for a size or index operation.
pub(super) const ACCESS: &str = "@glance";
/// Charges for a search in the value.
pub(super) const SEARCH: &str = "@search";
/// Charges for a loop over the second operand; the first is the number of steps per iteration.
pub(super) const LOOP: &str = "@loop";
/// Wraps a function that can cost more than reading its operands. The function's name is the first operand.
pub(super) const EXPENSIVE: &str = "@dear";
/// The same for a regular expression function.
pub(super) const PATTERN: &str = "@pattern";

/// Inserts the cost checks.
pub(super) fn put(expression: &mut Expression) {
    inner_mut(expression).into_iter().for_each(put);
    match &mut expression.expr {
        Expr::Call(call) => put_in_call(call),
        Expr::Comprehension(own) => {
            let turn =
                steps(&own.loop_cond) + steps(&own.loop_step) + call_cost::of_bytes(own.iter_var.len());
            let turn = syntax::made(Expr::Literal(LiteralValue::Int(turn.cast_signed().into())));
            own.iter_range = syntax::call(LOOP, vec![turn, std::mem::take(&mut own.iter_range)]);
            before(&mut own.accu_init, COPY);
            before(&mut own.result, COPY);
        }
        Expr::Select(select) => before(&mut select.operand, ACCESS),
        _ => inner_mut(expression).into_iter().for_each(|item| before(item, COPY)),
    }
}

fn put_in_call(call: &mut CallExpr) {
    use operators::{
        ADD, CONDITIONAL, IN, INDEX, LOGICAL_AND, LOGICAL_NOT, LOGICAL_OR, NOT_STRICTLY_FALSE, OPT_INDEX,
        OPT_SELECT,
    };
    let name = call.func_name.as_str();
    let [first, others] = match name {
        // The evaluator must still recognize its own loop steps, or it would copy the list on every iteration.
        ADD if call.args.first().and_then(syntax::name) == Some(ACCUMULATOR) => return,
        CONDITIONAL | LOGICAL_AND | LOGICAL_OR | LOGICAL_NOT | NOT_STRICTLY_FALSE => {
            // An operand that is not a bool may have been copied only to be discarded.
            return call
                .args
                .iter_mut()
                .filter(|operand| is_selection(operand))
                .for_each(|own| before(own, ACCESS));
        }
        INDEX | OPT_INDEX | OPT_SELECT | "size" => [ACCESS, READ],
        IN => [READ, SEARCH],
        "hasValue" | "value" | "or" | "orValue" | "optional.of" | "dyn" | "type" => [COPY, COPY],
        _ => [READ, READ],
    };
    for (index, operand) in call.target.as_deref_mut().into_iter().chain(&mut call.args).enumerate() {
        before(operand, if index == 0 { first } else { others });
    }
    let stand_in = match name {
        _ if call_cost::is_expensive(name) => EXPENSIVE,
        _ if patterns::FUNCTIONS.contains(&name) => PATTERN,
        _ => return,
    };
    let ahead = std::iter::once(syntax::literal(name)).chain(call.target.take().map(|target| *target));
    call.args.splice(..0, ahead);
    call.func_name = stand_in.to_owned();
}

/// Whether the expression selects a field or an item, which may copy it.
fn is_selection(expression: &Expression) -> bool {
    match &expression.expr {
        Expr::Select(select) => !select.test,
        Expr::Call(call) => {
            [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT].contains(&&*call.func_name)
        }
        _ => false,
    }
}

fn before(operand: &mut Expression, cost_check: &str) {
    // Literals are part of the fixed cost, and a loop's accumulator was charged item by item.
    if !matches!(operand.expr, Expr::Literal(_)) && syntax::name(operand) != Some(ACCUMULATOR) {
        *operand = syntax::call(cost_check, vec![std::mem::take(operand)]);
    }
}

/// The fixed cost of one pass over an expression.
pub(super) fn steps(expression: &Expression) -> u64 {
    let own = match &expression.expr {
        Expr::Literal(value) => call_cost::reading(&*value.to_val()),
        Expr::Ident(name) => call_cost::of_bytes(name.len()),
        Expr::Select(select) => call_cost::of_bytes(select.field.len()),
        _ => 1,
    };
    own + inner(expression).into_iter().map(steps).sum::<u64>()
}
