//! Configuration values, which `wasi:config` and Spin's variables both read.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::context::Context;

/// The configuration of one component.
pub struct Config {
    values: BTreeMap<String, String>,
    context: Arc<Context>,
}

/// Why a Spin variable has no value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    /// The name is not one that Spin allows.
    #[error(
        "invalid name: it must start with a lower-case letter, followed by lower-case letters, digits and '_'"
    )]
    InvalidName,
    /// The variable is not defined. Holds the name of the environment variable that would define it.
    #[error("not defined: set {0} in the container's env or envFrom")]
    Undefined(String),
}

impl Config {
    pub(crate) fn new(values: BTreeMap<String, String>, context: Arc<Context>) -> Self {
        Self { values, context }
    }

    /// Returns the value of `key`, or else that of the Spin variable of this name.
    pub fn get(&self, key: &str) -> Option<String> {
        self.values.get(key).or_else(|| self.values.get(&spin_name(key))).cloned()
    }

    /// Returns all keys and values.
    pub fn all(&self) -> Vec<(String, String)> {
        self.values.clone().into_iter().collect()
    }

    /// Returns the value of `SPIN_VARIABLE_<NAME>`, or else that of `name` itself.
    pub fn variable(&self, name: &str) -> Result<String, VariableError> {
        let is_valid = name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        let found = if is_valid {
            let prefixed = spin_name(name);
            let value = self.values.get(&prefixed).or_else(|| self.values.get(name));
            value.cloned().ok_or(VariableError::Undefined(prefixed))
        } else {
            Err(VariableError::InvalidName)
        };
        found.inspect_err(|error| self.context.report(format_args!("variable {name:?}"), error))
    }
}

fn spin_name(name: &str) -> String {
    format!("SPIN_VARIABLE_{}", name.to_ascii_uppercase())
}
