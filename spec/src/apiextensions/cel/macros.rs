//! Macros that bind variables and that the parser does not expand: two-variable loops, `sortBy`, and the macros on
//! optional values. Each is declared by its signature and an equivalent expression.

use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, ListExpr, LiteralValue};
use cel::parser::Expression;

use super::syntax::{self, inner_mut, made};

/// `TARGET.name(VARIABLE…, [FILTER,] BODY)`.
pub(super) struct Macro {
    name: &'static str,
    /// Number of variables. One is bound to each item; two are bound to each index or key and its value.
    pub(super) variables: usize,
    /// The result type, given the types of the target, the first variable and the body.
    pub(super) signature: &'static str,
    /// Kubernetes' cost per iteration, excluding the filter and the body.
    pub(super) turn: u64,
    /// The equivalent expression. `with(e)` is `e` with the variables bound from `_entry`. Names that begin with `_`
    /// cannot be written in a rule.
    expansion: &'static str,
}

const fn two(name: &'static str, signature: &'static str, turn: u64, expansion: &'static str) -> Macro {
    Macro { name, variables: 2, signature, turn, expansion }
}

const fn one(name: &'static str, signature: &'static str, expansion: &'static str) -> Macro {
    Macro { name, variables: 1, signature, turn: 1, expansion }
}

const TEST: &str = "(dyn, dyn, bool) bool";

static MACROS: [Macro; 10] = [
    two("all", TEST, 3, "TARGET._entries().all(_entry, with(BODY))"),
    two("exists", TEST, 4, "TARGET._entries().exists(_entry, with(BODY))"),
    two("existsOne", TEST, 2, "TARGET._entries().exists_one(_entry, with(BODY))"),
    two("exists_one", TEST, 2, "TARGET._entries().exists_one(_entry, with(BODY))"),
    two(
        "transformList",
        "(dyn, dyn, A) list(A)",
        12,
        "TARGET._entries().map(_entry, with(FILTER), with(BODY))",
    ),
    two(
        "transformMap",
        "(dyn, A, B) map(A, B)",
        3,
        "_merged(TARGET._entries().map(_entry, with(FILTER), {_entry[0]: with(BODY)}))",
    ),
    two(
        "transformMapEntry",
        "(dyn, dyn, map(A, B)) map(A, B)",
        2,
        "_merged(TARGET._entries().map(_entry, with(FILTER), with(BODY)))",
    ),
    one(
        "sortBy",
        "(list(A), dyn, dyn) list(A)",
        "[TARGET].map(_list, _list._sortByAssociatedKeys(_list.map(_entry, with(BODY))))[0]",
    ),
    one("optMap", "(optional_type(A), dyn, B) optional_type(B)", "[?TARGET].map(_entry, with(BODY)).first()"),
    one(
        "optFlatMap",
        "(optional_type(A), dyn, optional_type(B)) optional_type(B)",
        "[?TARGET].map(_entry, with(BODY)).unwrapOpt().first()",
    ),
];

/// The macro that a call invokes, if any.
pub(super) fn find(call: &CallExpr) -> Option<&'static Macro> {
    let found = MACROS.iter().find(|own| own.name == call.func_name && call.target.is_some())?;
    let (variables, rest) = call.args.split_at_checked(found.variables)?;
    let fits = rest.len() == 1 || rest.len() == 2 && found.expansion.contains("FILTER");
    (fits && variables.iter().all(|variable| syntax::name(variable).is_some())).then_some(found)
}

/// Replaces each macro call with its expansion.
pub(super) fn expand(expression: &mut Expression) {
    inner_mut(expression).into_iter().for_each(expand);
    let Expr::Call(call) = &mut expression.expr else { return };
    let Some(found) = find(call) else { return };
    let mut rest = call.args.split_off(found.variables);
    let mut parts = Parts {
        variables: call.args.iter().filter_map(syntax::name).map(str::to_owned).collect(),
        target: *call.target.take().unwrap_or_default(),
        body: rest.pop().unwrap_or_default(),
        filter: rest.pop().unwrap_or_else(|| truth(true)),
    };
    *expression = parts.fill(found.expansion);
}

/// The arguments of a macro call.
struct Parts {
    variables: Vec<String>,
    target: Expression,
    filter: Expression,
    body: Expression,
}

impl Parts {
    fn fill(&mut self, template: &str) -> Expression {
        let mut expression = syntax::parse(template).expect("expansions are well formed");
        self.put(&mut expression);
        expression
    }

    fn put(&mut self, expression: &mut Expression) {
        inner_mut(expression).into_iter().for_each(|part| self.put(part));
        match &mut expression.expr {
            Expr::Ident(name) => match name.as_str() {
                "TARGET" => *expression = std::mem::take(&mut self.target),
                "FILTER" => *expression = std::mem::take(&mut self.filter),
                "BODY" => *expression = std::mem::take(&mut self.body),
                _ => hide(name),
            },
            Expr::Call(call) if call.func_name == "with" => {
                let values: &[&str] =
                    if self.variables.len() == 1 { &["_entry"] } else { &["_entry[0]", "_entry[1]"] };
                let bindings = self.variables.clone().into_iter().zip(values);
                let inside = call.args.pop().unwrap_or_default();
                *expression =
                    bindings.fold(inside, |inside, (name, value)| bind(name, self.fill(value), inside));
            }
            Expr::Call(call) => hide(&mut call.func_name),
            Expr::Comprehension(own) => hide(&mut own.iter_var),
            _ => {}
        }
    }
}

fn hide(name: &mut String) {
    if name.strip_prefix('_').is_some_and(|rest| rest.starts_with(char::is_alphabetic)) {
        name.replace_range(..1, "@");
    }
}

/// Binds a variable with a loop of zero iterations, because CEL has no other binding construct.
fn bind(name: String, value: Expression, inside: Expression) -> Expression {
    made(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: made(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: String::new(),
        iter_var2: None,
        accu_var: name,
        accu_init: value,
        loop_cond: truth(false),
        loop_step: truth(false),
        result: inside,
    })))
}

fn truth(value: bool) -> Expression {
    made(Expr::Literal(LiteralValue::Boolean(value.into())))
}
