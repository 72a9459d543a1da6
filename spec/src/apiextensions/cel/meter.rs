//! Evaluation with a cost budget.
//!
//! The `cel` crate does no accounting, so a [`Program`] is an expression instrumented with cost checks ([`tolls`]):
//! functions that charge the budget for the next operation on a value ([`call_cost`]) and return the value. Once the
//! budget is exhausted they all fail, and no loop starts. The budget therefore bounds time and memory for any rule and
//! object.

pub(super) mod call_cost;
mod patterns;
mod tolls;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cel::common::ast::{CallExpr, Expr};
use cel::common::types::{CelInt, CelString};
use cel::common::value::{CowVal, Val};
use cel::parser::Expression;
use cel::{Context, ExecutionError, FunctionContext, Value as CelValue};

use super::super::pattern::{Pattern, Patterns};
use super::library::value::Own;
use super::library::{self, Outcome};
use super::{macros, syntax};

/// Step budget for all rules on one object. A step takes tens of nanoseconds and allocates at most tens of bytes.
const STEPS_MAX: u64 = 10_000_000;

/// A compiled and instrumented expression.
#[derive(Debug)]
pub(super) struct Program {
    expression: Expression,
    /// The fixed cost, excluding what the cost checks charge.
    steps: u64,
    /// The literal patterns, by the names of the variables that replace them.
    patterns: Vec<(String, Arc<Pattern>)>,
    /// Whether the expression refers to `oldSelf`.
    pub(super) reads_old: bool,
}

/// Runs programs until their shared budget is exhausted.
pub(super) struct Machine {
    budget: Arc<Budget>,
    context: Context<'static, 'static>,
}

/// The remaining steps. Used by one thread, but atomic because the evaluator requires `Send + Sync` functions.
struct Budget(AtomicU64);

/// A function in the form that the evaluator calls.
type Function = Box<dyn for<'b, 'v> Fn(&mut FunctionContext<'b, 'v>) -> Outcome<'b, 'v> + Send + Sync>;
type CostCheck = for<'b, 'v> fn(&Budget, &mut FunctionContext<'b, 'v>) -> Outcome<'b, 'v>;

const COST_CHECKS: [(&str, CostCheck); 7] = [
    (tolls::READ, |budget, call| budget.pass(call, call_cost::reading)),
    (tolls::COPY, |budget, call| budget.pass(call, call_cost::copying)),
    (tolls::ACCESS, |budget, call| budget.pass(call, call_cost::accessing)),
    (tolls::SEARCH, |budget, call| budget.pass(call, call_cost::searching)),
    (tolls::LOOP, looping),
    (tolls::EXPENSIVE, expensive_call),
    (tolls::PATTERN, patterns::call),
];

impl Program {
    /// Fails if a pattern in the expression is invalid, or if macro expansion makes it too deep.
    pub(super) fn new(mut expression: Expression, known: &mut Patterns) -> Result<Program, String> {
        let reads_old = expression.references().has_variable("oldSelf");
        macros::expand(&mut expression);
        syntax::bound_depth(&mut expression)?;
        let mut patterns = Vec::new();
        patterns::extract(&mut expression, known, &mut patterns)?;
        tolls::put(&mut expression);
        let expression = syntax::call(tolls::READ, vec![expression]);
        Ok(Program { steps: tolls::steps(&expression), expression, patterns, reads_old })
    }
}

impl Machine {
    pub(super) fn new() -> Machine {
        let budget = Arc::new(Budget(AtomicU64::new(STEPS_MAX)));
        let mut context = Context::with_env(library::env());
        for (name, cost_check) in COST_CHECKS {
            let budget = Arc::clone(&budget);
            let function: Function = Box::new(move |call| cost_check(&budget, call));
            context.add_function(name, function).expect("the library has no such names");
        }
        Machine { budget, context }
    }

    /// Whether the budget is exhausted. If so, the last program's result is meaningless.
    pub(super) fn is_spent(&self) -> bool {
        self.budget.0.load(Ordering::Relaxed) == 0
    }

    /// Charges the budget for building an input value.
    pub(super) fn charge_input(&self, value: Box<dyn Val>) -> Box<dyn Val> {
        // If this exceeds the budget, the next run fails.
        let _ = self.budget.take(call_cost::reading(&*value));
        value
    }

    /// Evaluates a program with these as `self` and `oldSelf`.
    pub(super) fn run(
        &self,
        program: &Program,
        own: Box<dyn Val>,
        old: Option<Box<dyn Val>>,
    ) -> Result<CelValue, ExecutionError> {
        self.budget.take(program.steps)?;
        let mut scope = self.context.new_inner_scope();
        for (name, value) in std::iter::once(("self", own)).chain(old.map(|old| ("oldSelf", old))) {
            self.budget.take(call_cost::copying(&*value))?;
            scope.add_variable_as_val(name, value);
        }
        for (name, pattern) in &program.patterns {
            scope.add_variable_as_val(name, Box::new(Own(Arc::clone(pattern))));
        }
        CelValue::resolve(&program.expression, &scope)
    }

    /// Binds a variable for all later calls of [`Machine::evaluate`].
    pub(super) fn bind(&mut self, name: &str, value: Box<dyn Val>) {
        self.context.add_variable_as_val(name, value);
    }

    /// Adds a function, which returns its result and its cost in steps.
    pub(super) fn define<F>(&mut self, name: &str, body: F)
    where
        F: Fn(&[CelValue]) -> Result<(Box<dyn Val>, u64), ExecutionError> + Send + Sync + 'static,
    {
        let budget = Arc::clone(&self.budget);
        let function: Function = Box::new(move |call| {
            budget.take(0)?;
            let mut operands = Vec::new();
            for operand in &call.args {
                operands.push(CelValue::try_from(&**operand)?);
            }
            let (value, steps) = body(&operands)?;
            budget.take(steps)?;
            Ok(CowVal::Owned(value))
        });
        self.context.add_function(name, function).expect("the library has no such name");
    }

    /// Evaluates a program on the bound variables.
    pub(super) fn evaluate(&self, program: &Program) -> Result<Box<dyn Val>, ExecutionError> {
        self.budget.take(program.steps)?;
        let mut scope = self.context.new_inner_scope();
        for (name, pattern) in &program.patterns {
            scope.add_variable_as_val(name, Box::new(Own(Arc::clone(pattern))));
        }
        CelValue::resolve_val(&program.expression, &scope).map(CowVal::into_owned)
    }
}

impl Budget {
    fn take(&self, steps: u64) -> Result<(), ExecutionError> {
        let left = self.0.load(Ordering::Relaxed).saturating_sub(steps);
        self.0.store(left, Ordering::Relaxed);
        if left == 0 { Err(ExecutionError::function_error("cost", "cost budget exceeded")) } else { Ok(()) }
    }

    /// Charges the cost of the last operand and returns it.
    fn pass<'b, 'v>(
        &self,
        call: &mut FunctionContext<'b, 'v>,
        price: impl Fn(&dyn Val) -> u64,
    ) -> Outcome<'b, 'v> {
        // Computing the cost is work too, so fail first if the budget is exhausted.
        self.take(0)?;
        let value = call.args.pop().ok_or(ExecutionError::MissingArgumentOrTarget)?;
        self.take(price(&*value))?;
        Ok(value)
    }
}

fn looping<'b, 'v>(budget: &Budget, call: &mut FunctionContext<'b, 'v>) -> Outcome<'b, 'v> {
    let turn = number(&call.args, 0).unwrap_or(1);
    budget.pass(call, |range| call_cost::looping(range, turn))
}

/// Calls the function named by the first operand with the remaining operands, if the budget allows it.
fn expensive_call<'b, 'v>(budget: &Budget, call: &mut FunctionContext<'b, 'v>) -> Outcome<'b, 'v> {
    let func_name = text(&call.args, 0)?.to_owned();
    let operands = call.args.split_off(1);
    budget.take(call_cost::of_expensive(&func_name, &operands))?;
    // The `cel` crate resolves methods only in expressions, so the call is built as one.
    let (mut scope, mut args) = (call.ptx.new_inner_scope(), Vec::new());
    for (index, operand) in operands.into_iter().enumerate() {
        scope.add_variable_as_val(index.to_string(), operand.into_owned());
        args.push(syntax::made(Expr::Ident(index.to_string())));
    }
    let target = (!func_name.contains('.') && !args.is_empty()).then(|| Box::new(args.remove(0)));
    let expression = syntax::made(Expr::Call(CallExpr { func_name, target, args }));
    Ok(CowVal::Owned(CelValue::resolve_val(&expression, &scope)?.into_owned()))
}

/// The operand at `position`, which must be a string.
fn text<'a>(operands: &'a [CowVal<'_, '_>], position: usize) -> Result<&'a str, ExecutionError> {
    let operand = operands.get(position).ok_or(ExecutionError::MissingArgumentOrTarget)?;
    let other = || ExecutionError::UnexpectedType {
        got: operand.get_type().name().to_owned(),
        want: "string".to_owned(),
    };
    operand.downcast_ref::<CelString>().map(CelString::inner).ok_or_else(other)
}

/// The operand at `position`, if it is a non-negative number.
fn number(operands: &[CowVal<'_, '_>], position: usize) -> Option<u64> {
    u64::try_from(*operands.get(position)?.downcast_ref::<CelInt>()?.inner()).ok()
}
