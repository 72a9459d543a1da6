//! Where the tolls stand in an expression: before everything that takes longer for larger values. What does not is paid
//! for by the loop around it, for all its turns at once.

use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use cel::parser::Expression;

use super::super::syntax::{self, ACCUMULATOR, inner, inner_mut};
use super::{call_cost, patterns};

/// All of the value is read.
pub(super) const READ: &str = "@read";
/// It is copied.
pub(super) const COPY: &str = "@copy";
/// It is asked for its size or for one of its items.
pub(super) const GLANCE: &str = "@glance";
/// Something is looked for in it.
pub(super) const SEARCH: &str = "@search";
/// A loop goes over the second operand; each turn has as many steps as the first says.
pub(super) const LOOP: &str = "@loop";
/// Stands in for a function that can take more than the reading of its operands; its name comes before them.
pub(super) const DEAR: &str = "@dear";
/// The same for a function of patterns.
pub(super) const PATTERN: &str = "@pattern";

/// Puts the tolls in.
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
        Expr::Select(select) => before(&mut select.operand, GLANCE),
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
        // The evaluator has to know the steps of its own loops again, or it would copy the list in every turn.
        ADD if call.args.first().and_then(syntax::name) == Some(ACCUMULATOR) => return,
        CONDITIONAL | LOGICAL_AND | LOGICAL_OR | LOGICAL_NOT | NOT_STRICTLY_FALSE => {
            // What should have been a truth may have been made for nothing.
            return call
                .args
                .iter_mut()
                .filter(|operand| is_pick(operand))
                .for_each(|own| before(own, GLANCE));
        }
        INDEX | OPT_INDEX | OPT_SELECT | "size" => [GLANCE, READ],
        IN => [READ, SEARCH],
        "hasValue" | "value" | "or" | "orValue" | "optional.of" | "dyn" | "type" => [COPY, COPY],
        _ => [READ, READ],
    };
    for (index, operand) in call.target.as_deref_mut().into_iter().chain(&mut call.args).enumerate() {
        before(operand, if index == 0 { first } else { others });
    }
    let stand_in = match name {
        _ if call_cost::is_dear(name) => DEAR,
        _ if patterns::FUNCTIONS.contains(&name) => PATTERN,
        _ => return,
    };
    let ahead = std::iter::once(syntax::literal(name)).chain(call.target.take().map(|target| *target));
    call.args.splice(..0, ahead);
    call.func_name = stand_in.to_owned();
}

/// Whether it takes a part of a value, which may be a copy.
fn is_pick(expression: &Expression) -> bool {
    match &expression.expr {
        Expr::Select(select) => !select.test,
        Expr::Call(call) => {
            [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT].contains(&&*call.func_name)
        }
        _ => false,
    }
}

fn before(operand: &mut Expression, cost_check: &str) {
    // Literals are among the steps, and what a loop has gathered was paid for item by item.
    if !matches!(operand.expr, Expr::Literal(_)) && syntax::name(operand) != Some(ACCUMULATOR) {
        *operand = syntax::call(cost_check, vec![std::mem::take(operand)]);
    }
}

/// What it takes to go through all of an expression once.
pub(super) fn steps(expression: &Expression) -> u64 {
    let own = match &expression.expr {
        Expr::Literal(value) => call_cost::reading(&*value.to_val()),
        Expr::Ident(name) => call_cost::of_bytes(name.len()),
        Expr::Select(select) => call_cost::of_bytes(select.field.len()),
        _ => 1,
    };
    own + inner(expression).into_iter().map(steps).sum::<u64>()
}
