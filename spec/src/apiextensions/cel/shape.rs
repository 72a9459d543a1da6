//! Static information about a value: its type and its maximum size.
//!
//! Where the schema sets no bound, the size is the largest that fits in a request, as in
//! `k8s.io/apiserver/pkg/cel/common`.

use std::fmt;

use super::super::structural::{Additional, Kind, Node};
use super::convert;

/// The maximum size of a request body.
pub(super) const REQUEST_BYTES: u64 = 3 << 20;
/// The maximum size without the enclosing quotes or brackets.
const CONTENT_BYTES: u64 = REQUEST_BYTES - 2;
/// Types nested deeper than this are treated as `dyn`.
const DEPTH_MAX: usize = 16;

/// Any type; it is only known at evaluation.
pub(super) const DYN: &str = "dyn";
pub(super) const OPTIONAL: &str = "optional_type";
/// An object's metadata, of which rules can access only the name fields.
const METADATA: &str = "metadata";

/// A type with a size.
#[derive(Clone, Debug)]
pub(super) struct Shape<'n> {
    /// The name of the type, as shown in messages.
    pub(super) name: &'static str,
    /// The items of a list, the keys and values of a map, the content of an optional value.
    pub(super) inner: Vec<Shape<'n>>,
    /// Bytes of a string, items of a list, or entries of a map; 1 if unknown.
    pub(super) size: u64,
    /// The schema of an object, and whether it also has the standard fields of a resource.
    object: Option<(&'n Node, bool)>,
}

impl<'n> Shape<'n> {
    /// A type without type parameters.
    pub(super) fn plain(name: &'static str) -> Shape<'n> {
        Shape { name, inner: Vec::new(), size: 1, object: None }
    }

    /// A parameterized type. A key type that has parameters becomes `dyn`, so a type's size is linear in its depth.
    pub(super) fn around(name: &'static str, mut inner: Vec<Shape<'n>>) -> Shape<'n> {
        if let [key, _] = inner.as_mut_slice()
            && !key.inner.is_empty()
        {
            *key = Shape::plain(DYN);
        }
        match std::iter::successors(inner.last(), |own| own.inner.last()).count() {
            ..DEPTH_MAX => Shape { inner, ..Shape::plain(name) },
            _ => Shape::plain(DYN),
        }
    }

    /// The shape of the values that a schema allows.
    pub(super) fn of(node: &'n Node) -> Shape<'n> {
        let fitting = |each: u64| node.size_max().unwrap_or(CONTENT_BYTES / each);
        let sized = |name, size| Shape::plain(name).sized(size);
        match (node.kind, &node.items, &node.additional) {
            _ if node.int_or_string => sized(DYN, text_bytes(node)),
            (Some(Kind::Boolean), ..) => sized("bool", 0),
            (Some(Kind::Integer), ..) => sized("int", 0),
            (Some(Kind::Number), ..) => sized("double", 0),
            (Some(Kind::String), ..) => match node.format() {
                Some("byte") => sized("bytes", fitting(1)),
                Some("duration") => Shape::plain("duration"),
                Some("date" | "date-time") => Shape::plain("timestamp"),
                _ => sized("string", text_bytes(node)),
            },
            // Each item needs a comma; each map entry also needs a short quoted key and a colon.
            (Some(Kind::Array), Some(items), _) => {
                Shape::around("list", vec![Shape::of(items)]).sized(fitting(items.bytes_min + 1))
            }
            (Some(Kind::Object), _, Additional::Of(values)) => {
                Shape::around("map", vec![sized("string", 0), Shape::of(values)])
                    .sized(fitting(values.bytes_min + 6))
            }
            (Some(Kind::Object), ..) => Shape { object: Some((node, node.embedded)), ..sized("object", 0) },
            _ => Shape::plain(DYN),
        }
    }

    /// The shape of the top-level objects of a schema.
    pub(super) fn of_root(node: &'n Node) -> Shape<'n> {
        Shape { object: Some((node, true)), ..Shape::of(node) }
    }

    pub(super) fn sized(self, size: u64) -> Shape<'n> {
        Shape { size, ..self }
    }

    /// Marks the shape as a computed result, for which Kubernetes does not track the sizes of items.
    pub(super) fn computed(mut self) -> Shape<'n> {
        self.inner.iter_mut().for_each(|inner| inner.size = 0);
        self
    }

    /// The shape of the field `name`.
    pub(super) fn field(&self, name: &str) -> Result<Shape<'n>, String> {
        let text = || Shape::plain("string");
        let found = match (self.name, self.inner.last(), self.object) {
            (DYN, ..) => Some(Shape::plain(DYN)),
            ("map", values, _) => values.cloned(),
            (OPTIONAL, Some(content), _) => Some(Shape::around(OPTIONAL, vec![content.field(name)?])),
            (METADATA, ..) => matches!(name, "name" | "generateName").then(text),
            (_, _, Some((node, is_resource))) => match (name, node.properties.get(&convert::unescaped(name)))
            {
                ("apiVersion" | "kind", _) if is_resource => Some(text()),
                // An embedded resource may declare more of its metadata than the names.
                (METADATA, Some(_)) if node.embedded => Some(Shape::plain(DYN)),
                (METADATA, _) if is_resource => Some(Shape::plain(METADATA)),
                (_, declared) => declared.map(Shape::of),
            },
            _ => return Err(format!("type '{self}' does not support field selection")),
        };
        found.ok_or_else(|| format!("undefined field '{name}'"))
    }

    /// The smallest shape that covers both; `None` if their types differ.
    pub(super) fn join(&self, other: &Shape<'n>) -> Option<Shape<'n>> {
        let may_be_null = |name| !matches!(name, "bool" | "bytes" | "double" | "int" | "string" | "uint");
        let joined = match (self.name, other.name) {
            (DYN, _) | (_, DYN) => Shape::plain(DYN),
            ("null", name) if may_be_null(name) => other.clone(),
            (name, "null") if may_be_null(name) => self.clone(),
            (one, another) if one != another => return None,
            _ => {
                let inner = self.inner.iter().zip(&other.inner).map(|(one, other)| one.join(other));
                Shape { inner: inner.collect::<Option<_>>()?, ..*self }
            }
        };
        Some(joined.sized(self.size.max(other.size)))
    }
}

/// A character has up to four bytes.
fn text_bytes(node: &Node) -> u64 {
    let bounded = node.size_max().map(|characters| characters.saturating_mul(4));
    bounded.or_else(|| node.longest_enum_value()).unwrap_or(CONTENT_BYTES)
}

impl fmt::Display for Shape<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.inner.as_slice() {
            [] => f.write_str(self.name),
            inner => write!(f, "{}({})", self.name, listed(inner)),
        }
    }
}

/// Formats types as a comma-separated list.
pub(super) fn listed(shapes: &[Shape<'_>]) -> String {
    shapes.iter().map(Shape::to_string).collect::<Vec<_>>().join(", ")
}
