//! Validates a value against a schema, with upstream's messages.
//!
//! Follows `pkg/apiserver/validation` and `pkg/apiserver/schema/listtype`. On an update, unchanged values are not
//! checked (ratcheting), so a schema that became stricter does not block other changes.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Number, Value};

use super::prune::OWN_FIELDS;
use super::{Additional, Bounds, Edge, Kind, List, Node, format};
use crate::apiextensions::custom::read_metadata;
use crate::field_error::{FieldErrors, Path, Shown};
use crate::meta;

/// Validation stops after this many errors.
pub(in super::super) const ERRORS_MAX: usize = 100;

/// Collects validation errors.
pub(in super::super) struct Checker<'e> {
    errors: &'e mut FieldErrors,
}

impl<'e> Checker<'e> {
    pub(in super::super) fn new(errors: &'e mut FieldErrors) -> Checker<'e> {
        Checker { errors }
    }

    /// Checks a value; `old` is its previous value, if it can be correlated.
    pub(in super::super) fn value(
        &mut self,
        value: &Value,
        old: Option<&Value>,
        node: &Node,
        path: &Path<'_>,
    ) {
        if old == Some(value) || self.errors.len() >= ERRORS_MAX {
            return;
        }
        if value.is_null() && node.nullable {
            return;
        }
        if !has_type(value, node) {
            self.wrong_type(value, node, path);
            return;
        }
        self.own_checks(value, node, path);
        match value {
            Value::Object(fields) => self.fields(fields, old.and_then(Value::as_object), node, path),
            Value::Array(items) => self.items(items, old.and_then(Value::as_array), node, path),
            _ => {}
        }
        self.junctions(value, node, path);
    }

    /// Checks a top-level object and all its fields; `old` is the object before the update.
    pub(in super::super) fn root(&mut self, object: &Value, old: Option<&Value>, node: &Node) {
        let (Value::Object(fields), old) = (object, old.and_then(Value::as_object)) else { return };
        let is_lost =
            |name: &&String| !fields.contains_key(*name) && old.is_none_or(|old| old.contains_key(*name));
        for name in node.checks.required.iter().filter(is_lost) {
            self.errors.required(&Path::new(name), "");
        }
        for (name, value) in fields {
            if let Some(of_field) = node.field(name) {
                self.value(value, old.and_then(|old| old.get(name)), of_field, &Path::new(name));
            }
        }
        let unnamed = Path::new("<nil>");
        self.own_checks(object, node, &unnamed);
        self.junctions(object, node, &unnamed);
    }

    fn fields(
        &mut self,
        fields: &Map<String, Value>,
        old: Option<&Map<String, Value>>,
        node: &Node,
        path: &Path<'_>,
    ) {
        for name in node.checks.required.iter().filter(|name| !fields.contains_key(*name)) {
            self.errors.required(&path.child(name), "");
        }
        if node.embedded {
            for name in ["apiVersion", "kind"] {
                if fields.get(name).and_then(Value::as_str).unwrap_or_default().is_empty() {
                    self.errors.required(&path.child(name), "must not be empty");
                }
            }
            if let Some(metadata) = fields.get("metadata").filter(|metadata| !metadata.is_null())
                && old.and_then(|old| old.get("metadata")) != Some(metadata)
            {
                self.metadata(metadata, &path.child("metadata"));
            }
        }
        for (name, value) in fields {
            let old = old.and_then(|old| old.get(name));
            match (node.properties.get(name), &node.additional) {
                (Some(of_field), _) => self.value(value, old, of_field, &path.child(name)),
                (None, Additional::Of(values)) => self.value(value, old, values, &path.key(name)),
                (None, Additional::Forbidden) => {
                    if old != Some(value) && !(node.embedded && OWN_FIELDS.contains(&name.as_str())) {
                        self.errors.invalid(
                            path,
                            name,
                            &format!("{path}.{name} in body is a forbidden property"),
                        );
                    }
                }
                (None, Additional::Any | Additional::Unspecified) => {}
            }
            if self.errors.len() >= ERRORS_MAX {
                return;
            }
        }
    }

    /// Checks the metadata of an embedded object, which needs no name.
    fn metadata(&mut self, metadata: &Value, path: &Path<'_>) {
        let read = match read_metadata(metadata) {
            Ok(read) => read,
            Err(error) => return self.errors.invalid(path, measured(metadata), &error.to_string()),
        };
        let name = read.name.unwrap_or_default();
        for fault in meta::path_segment_faults(&name) {
            self.errors.invalid(&path.child("name"), &name, &fault);
        }
        meta::validate_labels(&read.labels.unwrap_or_default(), &path.child("labels"), self.errors);
        meta::validate_annotations(
            &read.annotations.unwrap_or_default(),
            &path.child("annotations"),
            self.errors,
        );
    }

    fn items(&mut self, items: &[Value], old: Option<&Vec<Value>>, node: &Node, path: &Path<'_>) {
        let (mut known, before) = (HashSet::new(), Predecessors::new(node, old));
        for (index, item) in items.iter().enumerate() {
            let path = path.index(index);
            let identity = match &node.list {
                List::Atomic => None,
                List::Set => Some(item.clone()),
                List::Map(keys) => Some(identity(item, keys)),
            };
            if let Some(identity) = &identity
                && !known.insert(identity.to_string())
            {
                self.errors.duplicate(&path, shown(identity));
            }
            let Some(of_items) = &node.items else { continue };
            self.value(item, before.of(item), of_items, &path);
        }
    }

    fn own_checks(&mut self, value: &Value, node: &Node, path: &Path<'_>) {
        let checks = &node.checks;
        if let Some(known) = &checks.one_of_values
            && !known.iter().any(|known| is_same(known, value))
        {
            let words: Vec<String> = known.iter().map(text).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            self.errors.not_supported(path, shown(value), &words);
        }
        if let Value::String(text) = value {
            self.text(text, node, path);
        }
        if let Some(bounds) = &checks.bounds {
            self.bounds(value, bounds, path);
        }
    }

    fn text(&mut self, text: &str, node: &Node, path: &Path<'_>) {
        if let Some(pattern) = &node.checks.pattern
            && !pattern.is_match(text)
        {
            self.errors.invalid(path, text, &format!("{path} in body should match '{pattern}'"));
        }
        if let Some(format) = &node.checks.format
            && !format::matches(format, text)
        {
            let detail = format!("{path} in body must be of type {format}: {}", shown_text(text));
            self.errors.invalid(path, text, &detail);
        }
    }

    fn bounds(&mut self, value: &Value, bounds: &Bounds, path: &Path<'_>) {
        let mut refuse = |detail: String| {
            self.errors.invalid(path, measured(value), &format!("{path} in body should {detail}"));
        };
        match value {
            Value::Number(number) => {
                let number = number.as_f64().unwrap_or(f64::NAN);
                if let Some((limit, edge)) = bounds.minimum
                    && (number < limit || edge == Edge::Outside && number == limit)
                {
                    let or_equal = if edge == Edge::Inside { " or equal to" } else { "" };
                    refuse(format!("be greater than{or_equal} {limit}"));
                }
                if let Some((limit, edge)) = bounds.maximum
                    && (number > limit || edge == Edge::Outside && number == limit)
                {
                    let or_equal = if edge == Edge::Inside { " or equal to" } else { "" };
                    refuse(format!("be less than{or_equal} {limit}"));
                }
                if let Some(factor) = bounds.multiple_of.filter(|factor| *factor > 0.0)
                    && !is_multiple(number, factor)
                {
                    refuse(format!("be a multiple of {factor}"));
                }
            }
            Value::String(text) => {
                let length = text.chars().count();
                if let Some(min) = bounds.length.min.filter(|min| length < *min) {
                    refuse(format!("be at least {min} chars long"));
                }
                if let Some(max) = bounds.length.max.filter(|max| length > *max) {
                    self.errors.too_long(path, max);
                }
            }
            Value::Array(items) => {
                if let Some(min) = bounds.items.min.filter(|min| items.len() < *min) {
                    refuse(format!("have at least {min} items"));
                }
                if let Some(max) = bounds.items.max.filter(|max| items.len() > *max) {
                    self.errors.too_many(path, items.len(), max);
                }
            }
            Value::Object(fields) => {
                if let Some(min) = bounds.properties.min.filter(|min| fields.len() < *min) {
                    refuse(format!("have at least {min} properties"));
                }
                if let Some(max) = bounds.properties.max.filter(|max| fields.len() > *max) {
                    self.errors.too_many(path, fields.len(), max);
                }
            }
            _ => {}
        }
    }

    fn junctions(&mut self, value: &Value, node: &Node, path: &Path<'_>) {
        let checks = &node.checks;
        let mut broken = 0;
        for part in &checks.all_of {
            let before = self.errors.len();
            self.value(value, None, part, path);
            broken += usize::from(self.errors.len() > before);
        }
        let holds = |part: &&Node| {
            let mut errors = FieldErrors::new();
            Checker::new(&mut errors).value(value, None, part, path);
            errors.is_empty()
        };
        let mut refuse = |detail: String| {
            self.errors.invalid(path, "", &format!("\"{path}\" must {detail}"));
        };
        if broken > 0 {
            let none = if broken == checks.all_of.len() { ". None validated" } else { "" };
            refuse(format!("validate all the schemas (allOf){none}"));
        }
        if !checks.any_of.is_empty() && !checks.any_of.iter().any(|part| holds(&part)) {
            refuse("validate at least one schema (anyOf)".to_owned());
        }
        if !checks.one_of.is_empty() {
            match checks.one_of.iter().filter(holds).count() {
                0 => refuse("validate one and only one schema (oneOf). Found none valid".to_owned()),
                1 => {}
                count => refuse(format!(
                    "validate one and only one schema (oneOf). Found {count} valid alternatives"
                )),
            }
        }
        if checks.not.as_deref().is_some_and(|part| holds(&part)) {
            refuse("not validate the schema (not)".to_owned());
        }
    }

    fn wrong_type(&mut self, value: &Value, node: &Node, path: &Path<'_>) {
        let wanted = match node.kind {
            _ if node.int_or_string => "integer,string",
            Some(kind) => kind.word(),
            None => "any",
        };
        let found = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let detail = format!("{path} in body must be of type {wanted}: {}", shown_text(found));
        self.errors.type_invalid(path, found, &detail);
    }
}

fn has_type(value: &Value, node: &Node) -> bool {
    if node.int_or_string {
        return value.is_string() || is_integer(value);
    }
    match node.kind {
        // A schema without a type accepts any value, and null matches no type.
        None => true,
        Some(Kind::Object) => value.is_object(),
        Some(Kind::Array) => value.is_array(),
        Some(Kind::String) => value.is_string(),
        Some(Kind::Boolean) => value.is_boolean(),
        Some(Kind::Number) => value.is_number(),
        Some(Kind::Integer) => is_integer(value),
    }
}

fn is_integer(value: &Value) -> bool {
    value.as_number().and_then(whole).is_some()
}

/// The number as an `i64`, if it is whole. As in Go's JSON, `1.0` counts.
pub(in super::super) fn whole(number: &Number) -> Option<i64> {
    let fits = |own: &f64| own.fract() == 0.0 && own.abs() < i64::MAX as f64;
    number.as_i64().or_else(|| number.as_f64().filter(fits).map(|own| own as i64))
}

/// JSON equality, under which `1` equals `1.0`.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

/// Whether `number` is a multiple of `factor` within floating-point error, so that `0.3` is a multiple of `0.1`.
fn is_multiple(number: f64, factor: f64) -> bool {
    let times = number / factor;
    (times - times.round()).abs() <= times.abs() * 2.0 * f64::EPSILON
}

/// The items of a list before an update. Only those of keyed lists can be correlated.
pub(in super::super) struct Predecessors<'a> {
    keys: &'a [String],
    items: HashMap<Value, &'a Value>,
}

impl<'a> Predecessors<'a> {
    pub(in super::super) fn new(list: &'a Node, old: Option<&'a Vec<Value>>) -> Predecessors<'a> {
        let (keys, old): (&[String], &[Value]) = match (&list.list, old) {
            (List::Map(keys), Some(old)) => (keys, old),
            _ => (&[], &[]),
        };
        Predecessors { keys, items: old.iter().map(|item| (identity(item, keys), item)).collect() }
    }

    /// The previous value of an item.
    pub(in super::super) fn of(&self, item: &Value) -> Option<&'a Value> {
        self.items.get(&identity(item, self.keys)).copied()
    }
}

/// The key fields that identify a list item.
fn identity(item: &Value, keys: &[String]) -> Value {
    let keys = keys.iter().filter_map(|key| Some((key.clone(), item.get(key)?.clone())));
    Value::Object(keys.collect())
}

/// The value to show in an error about limits: lists and objects are shown by their size.
fn measured(value: &Value) -> Shown {
    match value {
        Value::Array(items) => items.len().into(),
        Value::Object(fields) => fields.len().into(),
        value => shown(value),
    }
}

fn shown(value: &Value) -> Shown {
    match value {
        Value::String(text) => Shown::from(text),
        value => Shown::json(value),
    }
}

fn shown_text(text: &str) -> String {
    crate::field_error::quote(text)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}
