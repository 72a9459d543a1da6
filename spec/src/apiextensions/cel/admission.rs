//! CEL expressions of admission policies and of webhook match conditions.
//!
//! They use the libraries and the evaluation budget of CRD rules, but their inputs have no schema, so only names are
//! checked at compile time. Follows `k8s.io/apiserver/pkg/admission/plugin/cel`.

mod authorizer;
mod rewrite;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cel::common::types::{CelList, CelMap, CelOptional};
use cel::common::value::Val;
use cel::objects::Key;
use cel::{ExecutionError, Value as CelValue};
use k8s_openapi::api::admissionregistration::v1::Variable;
use serde_json::{Map, Value};

use super::super::structural::Node;
use super::convert::convert;
use super::evaluate::cause;
use super::meter::{Machine, Program};
use super::shared::Shared;

const WEBHOOK_INPUTS: &[&str] = &["object", "oldObject", "request", "authorizer"];
const POLICY_INPUTS: &[&str] = &["object", "oldObject", "request", "authorizer", "params", "namespaceObject"];

/// Nesting of a variable's value. Variables can wrap each other, and values are walked recursively.
const VALUE_DEPTH_MAX: usize = 64;

/// A compiled expression. One that does not compile is kept with its error, and fails when it is evaluated.
#[derive(Debug)]
pub struct Expression {
    text: String,
    compiled: Result<Compiled, String>,
}

#[derive(Debug)]
struct Compiled {
    program: Program,
    /// The inputs that it refers to.
    inputs: Vec<&'static str>,
    /// The variables that it refers to, by position.
    variables: Vec<usize>,
}

impl Expression {
    /// Compiles a webhook's match condition.
    pub fn of_webhook(text: &str) -> Expression {
        Expression { text: text.to_owned(), compiled: rewrite::compile(text, WEBHOOK_INPUTS, &[]) }
    }

    /// Compiles an expression of a policy, which may refer to `variables`.
    pub fn of_policy(text: &str, variables: &[Variable]) -> Expression {
        Expression { text: text.to_owned(), compiled: rewrite::compile(text, POLICY_INPUTS, variables) }
    }

    /// Compiles a policy's variables, each of which may refer to the earlier ones.
    pub fn of_variables(variables: &[Variable]) -> Vec<(String, Expression)> {
        let compile = |(index, variable): (usize, &Variable)| {
            (variable.name.clone(), Expression::of_policy(&variable.expression, &variables[..index]))
        };
        variables.iter().enumerate().map(compile).collect()
    }

    /// The source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The compile error, if any.
    pub fn error(&self) -> Option<&str> {
        self.compiled.as_ref().err().map(String::as_str)
    }
}

/// A value that expressions read. Cloning a list or an object copies a pointer.
#[derive(Debug)]
pub struct Input(Box<dyn Val>);

impl From<&Value> for Input {
    fn from(value: &Value) -> Input {
        Input(convert(value, &Node::default()))
    }
}

impl Clone for Input {
    fn clone(&self) -> Input {
        Input(self.0.clone_as_boxed())
    }
}

/// Decides an `authorizer` check. Its argument has a field for each method that built the check (`group`, `resource`,
/// `subresource`, `namespace`, `name`, `path`), `verb`, and `serviceAccount` as `[namespace, name]`.
pub type Authorizer = Box<dyn Fn(&Value) -> bool + Send + Sync>;

/// Provides the inputs of expressions on demand.
pub trait Environment {
    /// The input of this name. The `authorizer` input is an object with `requestResource`.
    fn input(&self, name: &str) -> Input;

    /// The function behind `authorizer`.
    fn authorizer(&self) -> Authorizer;
}

/// Evaluates expressions on one budget. Each variable is evaluated once, when an expression first refers to it.
pub struct Evaluator<'a> {
    machine: Machine,
    environment: &'a dyn Environment,
    bound: Vec<&'static str>,
    variables: &'a [(String, Expression)],
    outcomes: Vec<Option<Result<(), String>>>,
}

impl<'a> Evaluator<'a> {
    /// An evaluator with a full budget. `variables` come from [`Expression::of_variables`].
    pub fn new(environment: &'a dyn Environment, variables: &'a [(String, Expression)]) -> Evaluator<'a> {
        let outcomes = vec![None; variables.len()];
        Evaluator { machine: Machine::new(), environment, bound: Vec::new(), variables, outcomes }
    }

    /// The value of an expression as JSON. The error is Kubernetes' message.
    pub fn evaluate(&mut self, expression: &Expression) -> Result<Value, String> {
        let compiled = expression.compiled.as_ref().map_err(|error| format!("compilation error: {error}"))?;
        self.evaluate_variables(&compiled.variables);
        let value = self.run(compiled).and_then(|value| {
            CelValue::try_from(&*value).map_err(|error| cause(&error)).and_then(|value| json(&value))
        });
        value.map_err(|error| format!("expression '{}' resulted in error: {error}", expression.text))
    }

    /// The value of an expression that must be a bool.
    pub fn test(&mut self, expression: &Expression) -> Result<bool, String> {
        let value = self.evaluate(expression)?;
        value.as_bool().ok_or_else(|| format!("expression '{}' must evaluate to bool", expression.text))
    }

    /// Evaluates these variables and those that they refer to. A failed one stays unbound, so that it only fails the
    /// expressions that reach it.
    fn evaluate_variables(&mut self, wanted: &[usize]) {
        let (variables, mut queue, mut needed) = (self.variables, wanted.to_vec(), Vec::new());
        while let Some(index) = queue.pop() {
            let Some(outcome @ None) = self.outcomes.get_mut(index) else { continue };
            *outcome = Some(Ok(()));
            needed.push(index);
            queue.extend(variables[index].1.compiled.iter().flat_map(|compiled| &compiled.variables));
        }
        needed.sort_unstable();
        for index in needed {
            let (name, expression) = &variables[index];
            let value = match &expression.compiled {
                Ok(compiled) => self.run(compiled),
                Err(error) => Err(error.clone()),
            };
            let error = match value {
                Ok(value) if fits(&*value, VALUE_DEPTH_MAX) => {
                    self.machine.bind(&rewrite::variable(index), value);
                    continue;
                }
                Ok(_) => format!("its value is nested more than {VALUE_DEPTH_MAX} levels deep"),
                Err(error) => error,
            };
            self.outcomes[index] =
                Some(Err(format!("composited variable {name:?} fails to evaluate: {error}")));
        }
    }

    fn run(&mut self, compiled: &Compiled) -> Result<Box<dyn Val>, String> {
        for &name in &compiled.inputs {
            if self.bound.contains(&name) {
                continue;
            }
            self.bound.push(name);
            self.machine.bind(name, self.environment.input(name).0);
            if name == "authorizer" {
                let check = self.environment.authorizer();
                self.machine.define(authorizer::FUNCTION, move |operands| authorizer::call(&check, operands));
            }
        }
        self.machine.evaluate(&compiled.program).map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &ExecutionError) -> String {
        if self.machine.is_spent() {
            return "operation cancelled: actual cost limit exceeded".to_owned();
        }
        let variable = match error {
            ExecutionError::UndeclaredReference(name) => rewrite::position(name),
            _ => None,
        };
        match variable.and_then(|index| self.outcomes.get(index)) {
            Some(Some(Err(failure))) => failure.clone(),
            _ => cause(error),
        }
    }
}

/// Whether the value nests at most `levels` deep. Inputs are bounded by the JSON parser.
fn fits(value: &dyn Val, levels: usize) -> bool {
    if value.downcast_ref::<Shared>().is_some() {
        true
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        levels > 0 && list.inner().iter().all(|item| fits(&**item, levels - 1))
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        levels > 0 && map.inner().iter().all(|(_, item)| fits(&**item, levels - 1))
    } else if let Some(optional) = value.downcast_ref::<CelOptional>() {
        levels > 0 && optional.inner().is_none_or(|item| fits(item, levels - 1))
    } else {
        true
    }
}

fn json(value: &CelValue) -> Result<Value, String> {
    Ok(match value {
        CelValue::Null => Value::Null,
        CelValue::Bool(truth) => Value::from(*truth),
        CelValue::Int(number) => Value::from(*number),
        CelValue::UInt(number) => Value::from(*number),
        CelValue::Float(number) => Value::from(*number),
        CelValue::String(text) => Value::from(text.as_str()),
        CelValue::Bytes(bytes) => Value::from(STANDARD.encode(bytes.as_slice())),
        CelValue::List(items) => Value::Array(items.iter().map(json).collect::<Result<_, _>>()?),
        CelValue::Map(map) => {
            let mut fields = Map::new();
            for (key, item) in map.map.iter() {
                let Key::String(name) = key else { return Err("map keys must be strings".to_owned()) };
                fields.insert(name.as_str().to_owned(), json(item)?);
            }
            Value::Object(fields)
        }
        _ => return Err("the result has no JSON form; convert it with string() or orValue()".to_owned()),
    })
}
