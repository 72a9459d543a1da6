//! Compiles a JSON schema to a [`Node`], and reports all its errors.
//!
//! Follows `pkg/apiserver/schema/{convert,validation}.go`: types are declared outside of `allOf` and the like, which
//! hold only value constraints, so that every field's type is declared in one place.

use std::sync::Arc;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

use super::super::cel;
use super::super::pattern::{Pattern, Patterns};
use super::{Additional, Bounds, Checks, Edge, Kind, List, Node, Range, rules};
use crate::field_error::{FieldErrors, Path};

/// Maximum number of nodes in one schema. The largest real schemas have a few thousand.
const NODES_MAX: usize = 50_000;

/// Compiles the schema of a version. The result is usable only if there were no errors.
pub(in super::super) fn compile(
    schema: &JSONSchemaProps,
    path: &Path<'_>,
    patterns: &mut Patterns,
    errors: &mut FieldErrors,
) -> Node {
    let mut compiler = Compiler { errors, nodes: 0, patterns };
    let mut root = compiler.node(schema, path, Place::Root);
    if matches!(root.additional, Additional::Forbidden) {
        // Unknown fields of the object itself are pruned, not checked.
        root.additional = Additional::Unspecified;
    }
    if compiler.nodes > NODES_MAX {
        compiler.errors.too_many(path, compiler.nodes, NODES_MAX);
    }
    if errors.is_empty() {
        super::defaults::check(&root, path, errors);
    }
    root
}

/// The schemas directly inside a schema.
pub(in super::super) fn inner(schema: &JSONSchemaProps) -> Vec<&JSONSchemaProps> {
    let items = match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => Some(&**items),
        _ => None,
    };
    let values = match &schema.additional_properties {
        Some(JSONSchemaPropsOrBool::Schema(values)) => Some(&**values),
        _ => None,
    };
    schema.properties.iter().flatten().map(|(_, field)| field).chain(items).chain(values).collect()
}

/// The position of a schema within its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The schema of the top-level object.
    Root,
    /// The schema of a field, a list item or a map value.
    Inside,
    /// Inside `allOf`, `anyOf`, `oneOf` or `not`, where only value constraints are allowed.
    Checks,
}

struct Compiler<'e> {
    errors: &'e mut FieldErrors,
    nodes: usize,
    patterns: &'e mut Patterns,
}

impl Compiler<'_> {
    fn node(&mut self, schema: &JSONSchemaProps, path: &Path<'_>, place: Place) -> Node {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Node::default();
        }
        rules::check(schema, path, place, self.errors);
        let inside = if place == Place::Checks { Place::Checks } else { Place::Inside };
        let rules = schema.x_kubernetes_validations.as_deref().unwrap_or_default();
        let rules = if place == Place::Checks {
            Vec::new()
        } else {
            cel::parse(rules, path, self.patterns, self.errors)
        };
        let mut node = Node {
            kind: schema.type_.as_deref().and_then(Kind::of),
            nullable: schema.nullable.unwrap_or(false),
            int_or_string: schema.x_kubernetes_int_or_string.unwrap_or(false),
            preserve: schema.x_kubernetes_preserve_unknown_fields.unwrap_or(false),
            embedded: schema.x_kubernetes_embedded_resource.unwrap_or(false),
            properties: self.properties(schema, path, inside),
            additional: self.additional(schema, path, inside),
            items: self.items(schema, path, inside),
            default: schema.default.clone().map(|mut default| {
                crate::apiextensions::custom::make_whole(&mut default.0);
                default.0
            }),
            list: match schema.x_kubernetes_list_type.as_deref() {
                Some("set") => List::Set,
                Some("map") => List::Map(schema.x_kubernetes_list_map_keys.clone().unwrap_or_default()),
                _ => List::Atomic,
            },
            is_atomic: schema.x_kubernetes_map_type.as_deref() == Some("atomic"),
            rules,
            has_rules: false,
            bytes_min: 0,
            checks: self.checks(schema, path),
        };
        node.has_rules = !node.rules.is_empty() || node.inside().any(|inside| inside.has_rules);
        node.bytes_min = bytes_min(&node);
        node
    }

    fn properties(
        &mut self,
        schema: &JSONSchemaProps,
        path: &Path<'_>,
        place: Place,
    ) -> std::collections::BTreeMap<String, Node> {
        let path = path.child("properties");
        let all = schema.properties.iter().flatten();
        all.map(|(name, schema)| (name.clone(), self.node(schema, &path.key(name), place))).collect()
    }

    fn additional(&mut self, schema: &JSONSchemaProps, path: &Path<'_>, place: Place) -> Additional {
        let path = path.child("additionalProperties");
        match &schema.additional_properties {
            None => Additional::Unspecified,
            Some(JSONSchemaPropsOrBool::Bool(false)) => Additional::Forbidden,
            Some(JSONSchemaPropsOrBool::Bool(true)) => Additional::Any,
            Some(JSONSchemaPropsOrBool::Schema(schema)) => {
                Additional::Of(Box::new(self.node(schema, &path, place)))
            }
        }
    }

    fn items(&mut self, schema: &JSONSchemaProps, path: &Path<'_>, place: Place) -> Option<Box<Node>> {
        match schema.items.as_ref()? {
            JSONSchemaPropsOrArray::Schema(items) => {
                Some(Box::new(self.node(items, &path.child("items"), place)))
            }
            JSONSchemaPropsOrArray::Schemas(_) => {
                self.errors.forbidden(&path.child("items"), "items must be a schema object and not an array");
                None
            }
        }
    }

    fn checks(&mut self, schema: &JSONSchemaProps, path: &Path<'_>) -> Checks {
        let mut several = |schemas: &Option<Vec<JSONSchemaProps>>, field: &str| -> Vec<Node> {
            let path = path.child(field);
            let all = schemas.iter().flatten().enumerate();
            all.map(|(index, schema)| self.node(schema, &path.index(index), Place::Checks)).collect()
        };
        let all_of = several(&schema.all_of, "allOf");
        let any_of = several(&schema.any_of, "anyOf");
        let one_of = several(&schema.one_of, "oneOf");
        let not = schema.not.as_deref();
        let not = not.map(|not| Box::new(self.node(not, &path.child("not"), Place::Checks)));
        let values = schema.enum_.as_ref().map(|all| all.iter().map(|value| value.0.clone()).collect());
        let bounds = bounds(schema);
        Checks {
            required: schema.required.clone().unwrap_or_default(),
            one_of_values: values,
            bounds: (bounds != Bounds::default()).then(|| Box::new(bounds)),
            pattern: self.pattern(schema, path),
            format: schema.format.as_deref().map(Into::into),
            all_of,
            any_of,
            one_of,
            not,
        }
    }

    fn pattern(&mut self, schema: &JSONSchemaProps, path: &Path<'_>) -> Option<Arc<Pattern>> {
        let text = schema.pattern.as_deref().filter(|text| !text.is_empty())?;
        match self.patterns.compile(text) {
            Ok(pattern) => Some(pattern),
            Err(error) => {
                let detail = format!("must be a valid regular expression, but isn't: {error}");
                self.errors.invalid(&path.child("pattern"), text, &detail);
                None
            }
        }
    }
}

fn bytes_min(node: &Node) -> u64 {
    let shortest = match (node.kind, node.format()) {
        (Some(Kind::Boolean), _) => "true",
        (Some(Kind::String), Some("duration")) => r#""0""#,
        (Some(Kind::String), Some("date")) => r#""2000-01-01""#,
        (Some(Kind::String), Some("date-time")) => r#""2000-01-01T00:00:00""#,
        (Some(Kind::String | Kind::Array | Kind::Object), _) => "{}",
        (Some(Kind::Integer | Kind::Number) | None, _) => "0",
    };
    let required = node.checks.required.iter().filter_map(|name| node.properties.get_key_value(name));
    let written = required.filter(|(_, field)| field.default.is_none());
    let fields = written.map(|(name, field)| (name.len() + r#""":,"#.len()) as u64 + field.bytes_min);
    // Capped so that repeatedly required fields cannot overflow it.
    (shortest.len() as u64 + fields.sum::<u64>()).min(u32::MAX.into())
}

fn bounds(schema: &JSONSchemaProps) -> Bounds {
    let edge = |outside: Option<bool>| if outside == Some(true) { Edge::Outside } else { Edge::Inside };
    let count = |number: Option<i64>| number.and_then(|number| usize::try_from(number).ok());
    Bounds {
        minimum: schema.minimum.map(|limit| (limit, edge(schema.exclusive_minimum))),
        maximum: schema.maximum.map(|limit| (limit, edge(schema.exclusive_maximum))),
        multiple_of: schema.multiple_of,
        length: Range { min: count(schema.min_length), max: count(schema.max_length) },
        items: Range { min: count(schema.min_items), max: count(schema.max_items) },
        properties: Range { min: count(schema.min_properties), max: count(schema.max_properties) },
    }
}
