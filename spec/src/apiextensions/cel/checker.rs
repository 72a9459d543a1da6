//! Infers the type and estimated cost of an expression from the schema, in one pass over its tree.
//!
//! Where this checker has less information than Kubernetes', it is more permissive and estimates a lower cost, so it
//! accepts every rule that Kubernetes accepts.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, ListExpr, LiteralValue, MapExpr, operators,
};
use cel::parser::Expression;

use super::macros::{self, Macro};
use super::shape::{DYN, OPTIONAL, Shape, listed};
use super::signature::{self, Signature};
use super::syntax::{self, ACCUMULATOR};
use super::{cost, library};

/// The inferred type and estimated cost of an expression.
pub(super) struct Estimate<'n> {
    pub(super) shape: Shape<'n>,
    /// In the units of [`cost`].
    pub(super) cost: u64,
}

/// Checks an expression with these variables in scope. Returns the first error, with Kubernetes' message.
pub(super) fn check<'n>(
    expression: &Expression,
    variables: &[(&str, Shape<'n>)],
) -> Result<Estimate<'n>, String> {
    Checker { variables: variables.to_vec(), cost: 0 }.check_separately(expression)
}

struct Checker<'e, 'n> {
    /// Variables in scope, innermost last.
    variables: Vec<(&'e str, Shape<'n>)>,
    cost: u64,
}

type Checked<'n> = Result<Shape<'n>, String>;

impl<'e, 'n> Checker<'e, 'n> {
    fn count(&mut self, cost: u64) {
        self.cost = self.cost.saturating_add(cost);
    }

    /// Checks a subexpression that is evaluated repeatedly or conditionally. The caller accounts for its cost.
    fn check_separately(&mut self, expression: &'e Expression) -> Result<Estimate<'n>, String> {
        let outside = std::mem::take(&mut self.cost);
        let shape = self.shape(expression)?;
        Ok(Estimate { shape, cost: std::mem::replace(&mut self.cost, outside) })
    }

    fn shape(&mut self, expression: &'e Expression) -> Checked<'n> {
        match &expression.expr {
            Expr::Literal(value) => Ok(literal(value)),
            Expr::Ident(name) => self.variable(name),
            Expr::Select(select) => {
                let operand = self.shape(&select.operand)?;
                let field = operand.field(&select.field)?;
                self.count(u64::from(!select.test && !matches!(operand.name, DYN | OPTIONAL)));
                Ok(if select.test { Shape::plain("bool") } else { field })
            }
            Expr::List(list) => self.list(list),
            Expr::Map(map) => self.map(map),
            Expr::Comprehension(own) => self.comprehension(own),
            Expr::Call(call) => match (macros::find(call), &call.target) {
                (Some(found), Some(target)) => self.macro_call(found, target, call),
                _ => self.call(call),
            },
            Expr::Struct(own) => Err(undeclared(&own.type_name)),
            Expr::Unspecified => Err("an expression is missing".to_owned()),
        }
    }

    fn variable(&mut self, name: &str) -> Checked<'n> {
        let Some((_, shape)) = self.variables.iter().rfind(|(own, _)| *own == name).cloned() else {
            return if library::is_type(name) { Ok(Shape::plain("type")) } else { Err(undeclared(name)) };
        };
        self.count(1);
        Ok(shape)
    }

    fn list(&mut self, list: &'e ListExpr) -> Checked<'n> {
        self.count(cost::NEW_LIST);
        let items = list.elements.iter().enumerate();
        let items = self.common(items.map(|(index, item)| (item, list.optional_indices.contains(&index))))?;
        Ok(Shape::around("list", vec![items]).sized(list.elements.len() as u64).computed())
    }

    fn map(&mut self, map: &'e MapExpr) -> Checked<'n> {
        self.count(cost::NEW_MAP);
        let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) => Some(entry),
            EntryExpr::StructField(_) => None,
        });
        let keys = self.common(entries.clone().map(|entry| (&entry.key, false)))?;
        let values = self.common(entries.map(|entry| (&entry.value, entry.optional)))?;
        Ok(Shape::around("map", vec![keys, values]).sized(map.entries.len() as u64).computed())
    }

    /// The common type of a literal's elements. The flag is true for an element with a `?` prefix.
    fn common(&mut self, parts: impl Iterator<Item = (&'e Expression, bool)>) -> Checked<'n> {
        let any = || Shape::plain(DYN);
        let mut common: Option<Shape<'n>> = None;
        for (part, is_optional) in parts {
            let mut shape = self.shape(part)?;
            if is_optional {
                shape = shape.inner.pop().unwrap_or_else(any);
            }
            common = Some(common.as_ref().unwrap_or(&shape).join(&shape).unwrap_or_else(any));
        }
        Ok(common.unwrap_or_else(any))
    }

    fn call(&mut self, call: &'e CallExpr) -> Checked<'n> {
        let (mut operands, mut costs) = (Vec::new(), Vec::new());
        for operand in call.target.as_deref().into_iter().chain(&call.args) {
            let estimate = self.check_separately(operand)?;
            operands.push(estimate.shape);
            costs.push(estimate.cost);
        }
        if let (operators::CONDITIONAL, &[condition, one, other]) =
            (call.func_name.as_str(), costs.as_slice())
        {
            costs = vec![condition, one.max(other)];
        }
        costs.into_iter().for_each(|cost| self.count(cost));
        let is_accumulator = |index: usize| call.args.get(index).and_then(syntax::name) == Some(ACCUMULATOR);
        let result = signature::result(call, &operands).ok_or_else(|| no_overload(call, &operands))?;
        let result = match (call.func_name.as_str(), operands.as_slice()) {
            (operators::OPT_SELECT, [operand, _]) => {
                let field = operand.field(call.args.last().and_then(syntax::text).unwrap_or_default())?;
                if operand.name == OPTIONAL { field } else { Shape::around(OPTIONAL, vec![field]) }
            }
            // The empty list that `map` and `filter` start with takes the type of the items appended to it.
            (operators::ADD, [_, added]) if is_accumulator(0) => added.clone(),
            (operators::CONDITIONAL, [_, longer, _]) if is_accumulator(2) => longer.clone(),
            _ => result,
        };
        self.count(cost::of_call(call, &operands));
        Ok(cost::sized(call, &operands, result))
    }

    fn comprehension(&mut self, own: &'e ComprehensionExpr) -> Checked<'n> {
        let (range, start) = (self.shape(&own.iter_range)?, self.shape(&own.accu_init)?);
        let [key, item] = members(&range)?;
        let outside = self.variables.len();
        self.variables.push((&own.accu_var, start));
        self.variables.push((&own.iter_var, if range.name == "map" { key } else { item }));
        let (condition, step) =
            (self.check_separately(&own.loop_cond)?, self.check_separately(&own.loop_step)?);
        self.count(condition.cost.saturating_add(step.cost).saturating_mul(range.size));
        self.variables.push((&own.accu_var, loop_result(step.shape, &range)));
        let result = self.shape(&own.result);
        self.variables.truncate(outside);
        result
    }

    fn macro_call(&mut self, found: &Macro, target: &'e Expression, call: &'e CallExpr) -> Checked<'n> {
        let range = self.shape(target)?;
        let members = members(&range)?;
        let bound = &members[members.len() - found.variables..];
        let (names, parts) = call.args.split_at(found.variables);
        let outside = self.variables.len();
        self.variables.extend(names.iter().filter_map(syntax::name).zip(bound.iter().cloned()));
        let (mut turn, mut body) = (found.turn, Shape::plain(DYN));
        for part in parts {
            let estimate = self.check_separately(part)?;
            (turn, body) = (turn.saturating_add(estimate.cost), estimate.shape);
        }
        self.variables.truncate(outside);
        self.count(turn.saturating_mul(range.size).saturating_add(1));
        let operands = [range, bound[0].clone(), body];
        let result = Signature::read(found.signature).result(&operands);
        Ok(loop_result(result.ok_or_else(|| no_overload(call, &operands))?, &operands[0]))
    }
}

/// The index or key type and the element type of a loop's range.
fn members<'n>(range: &Shape<'n>) -> Result<[Shape<'n>; 2], String> {
    match (range.name, range.inner.as_slice()) {
        (DYN, _) => Ok([Shape::plain(DYN), Shape::plain(DYN)]),
        (_, [item]) => Ok([Shape::plain("int").sized(0), item.clone()]),
        (_, [key, value]) => Ok([key.clone(), value.clone()]),
        _ => Err(format!(
            "expression of type '{range}' cannot be range of a comprehension (must be list, map, or dynamic)"
        )),
    }
}

/// The result of a loop: a list or map that it builds has one item per iteration.
fn loop_result<'n>(result: Shape<'n>, range: &Shape<'_>) -> Shape<'n> {
    if result.inner.is_empty() { result } else { result.sized(range.size).computed() }
}

fn literal<'n>(value: &LiteralValue) -> Shape<'n> {
    match value {
        LiteralValue::Boolean(_) => Shape::plain("bool"),
        LiteralValue::Bytes(bytes) => Shape::plain("bytes").sized(bytes.len() as u64),
        LiteralValue::Double(_) => Shape::plain("double"),
        LiteralValue::Int(_) => Shape::plain("int"),
        LiteralValue::Null => Shape::plain("null"),
        LiteralValue::String(text) => Shape::plain("string").sized(text.chars().count() as u64),
        LiteralValue::UInt(_) => Shape::plain("uint"),
    }
}

fn undeclared(name: &str) -> String {
    format!("undeclared reference to '{name}'")
}

fn no_overload(call: &CallExpr, operands: &[Shape<'_>]) -> String {
    let applied = match operands {
        [target, args @ ..] if call.target.is_some() => format!("{target}.({})", listed(args)),
        args => format!("({})", listed(args)),
    };
    format!("found no matching overload for '{}' applied to '{applied}'", call.func_name)
}
