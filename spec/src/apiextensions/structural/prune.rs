//! Prunes unknown fields and fills in defaults.
//!
//! Follows `pkg/apiserver/schema/{pruning,defaulting}`.

use serde_json::{Map, Value};

use super::Node;
use crate::apiextensions::custom::{read_metadata, unknown_metadata};

/// Fields of every object, and of an embedded one, that are kept whatever the schema says.
pub(super) const OWN_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Drops unknown fields, and calls `dropped` with the path of each.
pub(in super::super) fn prune(value: &mut Value, node: &Node, dropped: &mut dyn FnMut(&str)) {
    Pruner { path: String::new(), dropped }.value(value, node, false);
}

/// The same for the fields of a top-level object, whose metadata is stored separately.
pub(in super::super) fn prune_fields(
    fields: &mut Map<String, Value>,
    node: &Node,
    dropped: &mut dyn FnMut(&str),
) {
    Pruner { path: String::new(), dropped }.fields(fields, node, true, false);
}

struct Pruner<'d> {
    path: String,
    dropped: &'d mut dyn FnMut(&str),
}

impl Pruner<'_> {
    /// `is_preserved` is true for an item of a list that preserves unknown fields.
    fn value(&mut self, value: &mut Value, node: &Node, is_preserved: bool) {
        match value {
            Value::Object(fields) => self.fields(fields, node, node.embedded, is_preserved),
            Value::Array(items) => {
                if let Some(of_items) = &node.items {
                    for (index, item) in items.iter_mut().enumerate() {
                        self.inside(&format!("[{index}]"), item, of_items, is_preserved || node.preserve);
                    }
                }
            }
            _ => {}
        }
    }

    fn fields(&mut self, fields: &mut Map<String, Value>, node: &Node, has_own: bool, is_preserved: bool) {
        // Metadata that cannot be decoded is left for validation to reject.
        if node.embedded
            && let Some(metadata) = fields.get_mut("metadata").filter(|metadata| metadata.is_object())
            && let Ok(known) = read_metadata(metadata).and_then(serde_json::to_value)
        {
            unknown_metadata(metadata)
                .for_each(|name| (self.dropped)(&format!("{}.metadata.{name}", self.path)));
            *metadata = known;
        }
        let keeps_all = is_preserved || node.keeps_unknown();
        let mut unknown = Vec::new();
        for (name, value) in fields.iter_mut() {
            let is_own = has_own && OWN_FIELDS.contains(&name.as_str());
            match node.field(name) {
                Some(of_field) if !(is_own && name == "metadata") => {
                    let step = if self.path.is_empty() { name.clone() } else { format!(".{name}") };
                    self.inside(&step, value, of_field, false);
                }
                Some(_) => {}
                None if keeps_all || is_own => {}
                None => unknown.push(name.clone()),
            }
        }
        for name in unknown {
            fields.remove(&name);
            let path = if self.path.is_empty() { name } else { format!("{}.{name}", self.path) };
            (self.dropped)(&path);
        }
    }

    fn inside(&mut self, step: &str, value: &mut Value, node: &Node, is_preserved: bool) {
        let length = self.path.len();
        self.path.push_str(step);
        self.value(value, node, is_preserved);
        self.path.truncate(length);
    }
}

/// Maximum bytes of JSON that defaults add to one object. Nested defaults multiply; an object that reaches this limit
/// is too large to be stored.
const FILLED_BYTES_MAX: usize = 3 << 19;

/// Fills in the defaults of an object's fields. Null in a non-nullable field counts as absent.
pub(in super::super) fn fill(fields: &mut Map<String, Value>, node: &Node) {
    Filler { bytes: 0 }.fields(fields, node);
}

struct Filler {
    /// Bytes added so far.
    bytes: usize,
}

impl Filler {
    fn value(&mut self, value: &mut Value, node: &Node) {
        if value.is_null()
            && !node.nullable
            && let Some(default) = self.default("", node)
        {
            *value = default;
        }
        match (value, &node.items) {
            (Value::Object(fields), _) => self.fields(fields, node),
            (Value::Array(items), Some(of_items)) => {
                items.iter_mut().for_each(|item| self.value(item, of_items))
            }
            _ => {}
        }
    }

    fn fields(&mut self, fields: &mut Map<String, Value>, node: &Node) {
        let may_be_null = |of_field: &Node| of_field.nullable || of_field.default.is_some();
        fields.retain(|name, value| !value.is_null() || node.field(name).is_none_or(may_be_null));
        for (name, of_field) in &node.properties {
            if !fields.contains_key(name)
                && let Some(default) = self.default(name, of_field)
            {
                fields.insert(name.clone(), default);
            }
        }
        for (name, value) in fields.iter_mut() {
            if let Some(of_field) = node.field(name) {
                self.value(value, of_field);
            }
        }
    }

    fn default(&mut self, name: &str, node: &Node) -> Option<Value> {
        let default = node.default.as_ref().filter(|_| self.bytes <= FILLED_BYTES_MAX)?;
        self.bytes += name.len() + least_bytes(default);
        Some(default.clone())
    }
}

/// A lower bound of the value's JSON length, including the comma or bracket that follows it.
fn least_bytes(value: &Value) -> usize {
    2 + match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(least_bytes).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() + 3 + least_bytes(value)).sum(),
        _ => 0,
    }
}
