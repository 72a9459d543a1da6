//! Structural schemas: the compiled form of a CustomResourceDefinition's schema.
//!
//! [`compile`] validates a schema and builds a [`Node`]; [`prune`] drops unknown fields and fills in defaults;
//! [`check`] validates a value. Follows `k8s.io/apiextensions-apiserver/pkg/apiserver/schema`.

pub(super) mod check;
mod compile;
mod defaults;
pub(crate) mod format;
pub(super) mod prune;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::cel::Rule;
use super::path::Path as JsonPath;
use super::pattern::Pattern;

pub(super) use compile::{compile, inner};

/// The compiled schema of an object, of a field, or of a branch of `allOf` and the like.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) kind: Option<Kind>,
    pub(super) nullable: bool,
    /// The value is an integer or a string.
    pub(super) int_or_string: bool,
    /// Unknown fields are preserved.
    pub(super) preserve: bool,
    /// The object has `apiVersion`, `kind` and `metadata` of its own.
    pub(super) embedded: bool,
    pub(super) properties: BTreeMap<String, Node>,
    pub(super) additional: Additional,
    pub(super) items: Option<Box<Node>>,
    pub(super) default: Option<Value>,
    pub(super) list: List,
    /// Server-side apply owns the object as a whole.
    pub(super) is_atomic: bool,
    pub(super) rules: Vec<Rule>,
    /// Whether this node or one inside it has rules.
    pub(super) has_rules: bool,
    /// The length of the shortest valid value in JSON, as Kubernetes computes it.
    pub(super) bytes_min: u64,
    checks: Checks,
}

/// The JSON type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

/// The `additionalProperties` of an object.
#[derive(Debug, Default)]
pub(super) enum Additional {
    /// Not specified.
    #[default]
    Unspecified,
    /// Additional properties are rejected, not pruned.
    Forbidden,
    /// Any value is allowed.
    Any,
    /// Values must match this schema.
    Of(Box<Node>),
}

/// How the items of a list are identified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum List {
    /// Items have no identity.
    #[default]
    Atomic,
    /// By value.
    Set,
    /// By these fields.
    Map(Vec<String>),
}

/// Value constraints. Rarely used ones are boxed or empty.
#[derive(Debug, Default)]
struct Checks {
    required: Vec<String>,
    one_of_values: Option<Vec<Value>>,
    bounds: Option<Box<Bounds>>,
    pattern: Option<Arc<Pattern>>,
    format: Option<Box<str>>,
    all_of: Vec<Node>,
    any_of: Vec<Node>,
    one_of: Vec<Node>,
    not: Option<Box<Node>>,
}

/// Limits of size.
#[derive(Clone, Debug, Default, PartialEq)]
struct Bounds {
    minimum: Option<(f64, Edge)>,
    maximum: Option<(f64, Edge)>,
    multiple_of: Option<f64>,
    length: Range,
    items: Range,
    properties: Range,
}

/// Whether a bound is inclusive or exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edge {
    Inside,
    Outside,
}

/// A minimum and a maximum count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Range {
    min: Option<usize>,
    max: Option<usize>,
}

impl Kind {
    fn of(word: &str) -> Option<Kind> {
        Some(match word {
            "object" => Kind::Object,
            "array" => Kind::Array,
            "string" => Kind::String,
            "integer" => Kind::Integer,
            "number" => Kind::Number,
            "boolean" => Kind::Boolean,
            _ => return None,
        })
    }

    fn word(self) -> &'static str {
        match self {
            Kind::Object => "object",
            Kind::Array => "array",
            Kind::String => "string",
            Kind::Integer => "integer",
            Kind::Number => "number",
            Kind::Boolean => "boolean",
        }
    }
}

impl Node {
    /// Whether an object preserves unknown fields.
    pub(super) fn keeps_unknown(&self) -> bool {
        self.preserve || matches!(self.additional, Additional::Any | Additional::Forbidden)
    }

    /// The schema of an object's field; `None` if the field is unknown.
    pub(super) fn field(&self, name: &str) -> Option<&Node> {
        self.properties.get(name).or(match &self.additional {
            Additional::Of(values) => Some(values),
            Additional::Any | Additional::Forbidden | Additional::Unspecified => None,
        })
    }

    /// The schema at a path such as `.a['b']`.
    pub(super) fn below(&self, path: &str) -> Option<&Node> {
        JsonPath::parse(path).filter(JsonPath::is_plain)?.fields().try_fold(self, Node::field)
    }

    /// The string format.
    pub(super) fn format(&self) -> Option<&str> {
        self.checks.format.as_deref()
    }

    /// The maximum number of characters, items or properties.
    pub(super) fn size_max(&self) -> Option<u64> {
        let bounds = self.checks.bounds.as_ref()?;
        let range = match self.kind {
            Some(Kind::Array) => bounds.items,
            Some(Kind::Object) => bounds.properties,
            _ => bounds.length,
        };
        range.max.map(|max| max as u64)
    }

    /// The length in bytes of the longest string in `enum`, if there is one.
    pub(super) fn longest_enum_value(&self) -> Option<u64> {
        self.checks
            .one_of_values
            .iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(|word| word.len() as u64)
            .max()
    }

    /// The type name that rule errors show in place of the value.
    pub(super) fn word(&self) -> &'static str {
        match self.kind {
            _ if self.int_or_string => "integer",
            Some(kind) => kind.word(),
            None => "object",
        }
    }

    /// Whether the schema contains a default, so that a served object may have more fields than the stored one.
    pub(super) fn has_defaults(&self) -> bool {
        self.default.is_some() || self.inside().any(Node::has_defaults)
    }

    /// The child schemas.
    fn inside(&self) -> impl Iterator<Item = &Node> {
        let values = match &self.additional {
            Additional::Of(values) => Some(&**values),
            Additional::Any | Additional::Forbidden | Additional::Unspecified => None,
        };
        self.properties.values().chain(self.items.as_deref()).chain(values)
    }
}
