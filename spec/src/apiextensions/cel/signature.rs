//! Function signatures from `signatures.txt`, and overload resolution.

use std::collections::HashMap;
use std::sync::LazyLock;

use cel::common::ast::CallExpr;

use super::shape::{DYN, Shape};

/// The type variables.
const VARIABLES: [&str; 2] = ["A", "B"];

/// One overload.
#[derive(Debug)]
pub(super) struct Signature {
    operands: Vec<Shape<'static>>,
    result: Shape<'static>,
}

/// Overloads by function name, each with whether it is a method of its first operand.
static FUNCTIONS: LazyLock<HashMap<&str, Vec<(bool, Signature)>>> = LazyLock::new(|| {
    let mut functions: HashMap<_, Vec<_>> = HashMap::new();
    let lines = include_str!("signatures.txt").lines().filter(|line| !line.starts_with("//"));
    for (names, overloads) in lines.filter_map(|line| line.split_once(": ")) {
        for name in names.split(' ') {
            let overloads = overloads.split("; ").map(|own| (name.starts_with('.'), Signature::read(own)));
            functions.entry(name.trim_start_matches('.')).or_default().extend(overloads);
        }
    }
    functions
});

/// Whether rules may use a function.
pub(super) fn is_known(name: &str) -> bool {
    FUNCTIONS.contains_key(name)
}

/// The result type of a call; `None` if no overload accepts these operands.
pub(super) fn result<'n>(call: &CallExpr, operands: &[Shape<'n>]) -> Option<Shape<'n>> {
    let overloads = FUNCTIONS.get(call.func_name.as_str())?.iter();
    overloads
        .filter(|(is_method, _)| *is_method == call.target.is_some())
        .filter_map(|(_, signature)| signature.result(operands))
        .reduce(|one, other| one.join(&other).unwrap_or_else(|| Shape::plain(DYN)))
}

impl Signature {
    /// Parses a signature such as `(list(A), int) A`.
    pub(super) fn read(mut text: &'static str) -> Signature {
        Signature { operands: read_type(&mut text).inner, result: read_type(&mut text) }
    }

    /// The result type for these operands, if the overload accepts them.
    pub(super) fn result<'n>(&self, operands: &[Shape<'n>]) -> Option<Shape<'n>> {
        let mut bound = Bound::default();
        (self.operands.len() == operands.len() && bound.take(&self.operands, operands))
            .then(|| bound.fill(&self.result))
    }
}

fn read_type(rest: &mut &'static str) -> Shape<'static> {
    let text = rest.trim_start_matches([',', ' ']);
    let (name, after) = text.split_at(text.find(['(', ',', ')']).unwrap_or(text.len()));
    let mut shape = Shape::plain(name);
    *rest = after;
    if let Some(inside) = rest.strip_prefix('(') {
        *rest = inside;
        while !rest.is_empty() && !rest.starts_with(')') {
            shape.inner.push(read_type(rest));
        }
        *rest = rest.strip_prefix(')').expect("signatures close their brackets");
    }
    shape
}

/// The bindings of the type variables in one call.
#[derive(Default)]
struct Bound<'n>([Option<Shape<'n>>; VARIABLES.len()]);

impl<'n> Bound<'n> {
    fn take(&mut self, wanted: &[Shape<'static>], given: &[Shape<'n>]) -> bool {
        wanted.iter().zip(given).all(|(wanted, given)| match variable(wanted) {
            Some(index) => {
                let bound = &mut self.0[index];
                *bound = bound.as_ref().map_or_else(|| Some(given.clone()), |own| own.join(given));
                bound.is_some()
            }
            None if wanted.name == DYN => true,
            None if given.name == DYN => self.take(&wanted.inner, &[Shape::plain(DYN), Shape::plain(DYN)]),
            None => {
                wanted.name.split('|').any(|name| name == given.name)
                    && self.take(&wanted.inner, &given.inner)
            }
        })
    }

    fn fill(&self, shape: &Shape<'static>) -> Shape<'n> {
        match variable(shape) {
            Some(index) => self.0[index].clone().unwrap_or_else(|| Shape::plain(DYN)),
            None => Shape::around(shape.name, shape.inner.iter().map(|inner| self.fill(inner)).collect()),
        }
    }
}

fn variable(shape: &Shape<'_>) -> Option<usize> {
    VARIABLES.iter().position(|name| *name == shape.name)
}
