//! Converts object values to CEL values: typed by the schema, with field names escaped as identifiers.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString,
};
use cel::common::value::{CowVal, Val};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Map, Value};

use super::super::structural::{Kind, List, Node};
use super::library;
use super::shared::Shared;
use crate::duration::duration_nanos;

/// CEL's reserved words. As field names they may be written like `__if__`.
const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Sequences that are not valid in an identifier, and the names that replace them between double underscores.
const ESCAPES: [(&str, &str); 4] =
    [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

/// Converts a value to the CEL type that its schema specifies.
pub(super) fn convert(value: &Value, node: &Node) -> Box<dyn Val> {
    match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(truth) => Box::new(CelBool::from(*truth)),
        Value::Number(number) => match (node.kind, number.as_i64()) {
            (Some(Kind::Number), _) | (_, None) => {
                Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::NAN)))
            }
            (_, Some(number)) => Box::new(CelInt::from(number)),
        },
        Value::String(text) => {
            formatted(text, node).unwrap_or_else(|| Box::new(CelString::from(text.clone())))
        }
        Value::Array(items) => {
            let unknown = Node::default();
            let of_items = node.items.as_deref().unwrap_or(&unknown);
            let items: Vec<_> = items.iter().map(|item| convert(item, of_items)).collect();
            let list = match &node.list {
                List::Map(keys) => List::Map(keys.iter().map(|key| escaped(key)).collect()),
                other => other.clone(),
            };
            Box::new(Shared::new(CelList::from(items), list))
        }
        Value::Object(fields) => Box::new(Shared::new(object(fields, node), List::Atomic)),
    }
}

fn object(fields: &Map<String, Value>, node: &Node) -> CelMap<'static> {
    let unknown = Node::default();
    let entries = fields.iter().filter_map(|(name, value)| {
        let key = match node.properties.contains_key(name) {
            // A null field counts as absent.
            true if value.is_null() => return None,
            true => escaped(name),
            false => name.clone(),
        };
        Some((CelMapKey::from(key), convert(value, node.field(name).unwrap_or(&unknown))))
    });
    CelMap::from(entries.collect::<HashMap<_, _>>())
}

/// Converts a string whose format has its own CEL type.
fn formatted(text: &str, node: &Node) -> Option<Box<dyn Val>> {
    let (function, text) = match node.format()? {
        "byte" => return Some(Box::new(CelBytes::from(STANDARD.decode(text).ok()?))),
        // Normalized to UTC, so that its hour and day accessors use UTC.
        "date-time" => {
            ("timestamp", text.parse::<Timestamp>().map_or_else(|_| text.to_owned(), |at| at.to_string()))
        }
        "date" => ("timestamp", format!("{text}T00:00:00Z")),
        "duration" => ("duration", format!("{}ns", duration_nanos(text)?)),
        _ => return None,
    };
    let args = vec![CowVal::owned(CelString::from(text))];
    library::env().find_overload(function, &args)?(args).ok().map(CowVal::into_owned)
}

/// Escapes a field name for use in expressions: `a-b` becomes `a__dash__b`.
fn escaped(name: &str) -> String {
    let needed = ESCAPES.iter().filter(|(plain, _)| name.contains(plain));
    needed.fold(name.to_owned(), |name, (plain, escape)| name.replace(plain, escape))
}

/// The inverse of [`escaped`].
pub(super) fn unescaped(name: &str) -> String {
    ESCAPES.iter().rfold(name.to_owned(), |name, (plain, escape)| name.replace(escape, plain))
}

/// Maps `__namespace__` to `namespace`: expressions may use either.
pub(super) fn unreserved(name: &str) -> &str {
    let word = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    word.filter(|word| RESERVED.contains(word)).unwrap_or(name)
}
