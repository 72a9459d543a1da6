//! Encodes the OpenAPI v2 document as gnostic's `openapi.v2.Document`, the only form in which client-go reads it.
//!
//! The tables hold the field numbers of `OpenAPIv2.proto`. Validation keywords such as `minimum`, which client-go does
//! not read, are only in the JSON form.

use serde_json::Value;

use self::Shape::{Any, Bool, List, Message, Named, Text, Wrapped};

/// How a JSON value is encoded in a field.
enum Shape {
    Text,
    Bool,
    /// Any value, as YAML text in an `Any`.
    Any,
    /// An object, by the table that the function chooses for it.
    Message(fn(&Value) -> Table),
    /// An array, as a repeated field.
    List(&'static Shape),
    /// An object with arbitrary keys, as repeated name and value pairs.
    Named(&'static Shape),
    /// A message whose field of this number holds the value.
    Wrapped(u64, &'static Shape),
}

/// JSON name, field number and shape. The name `x-` stands for all extensions, and the empty name for the object itself.
type Table = &'static [(&'static str, u64, Shape)];

const SCHEMA: Shape = Message(schema);
const PARAMETERS: Shape = List(&Wrapped(1, &Message(parameter)));
const OPERATION: Shape = Message(operation);

const DOCUMENT: Table = &[
    ("swagger", 1, Text),
    ("info", 2, Message(|_| &[("title", 1, Text), ("version", 2, Text)])),
    ("paths", 8, Wrapped(2, &Named(&Message(path_item)))),
    ("definitions", 9, Wrapped(1, &Named(&SCHEMA))),
];

fn path_item(_: &Value) -> Table {
    const FIELDS: Table = &[
        ("get", 2, OPERATION),
        ("put", 3, OPERATION),
        ("post", 4, OPERATION),
        ("delete", 5, OPERATION),
        ("options", 6, OPERATION),
        ("head", 7, OPERATION),
        ("patch", 8, OPERATION),
        ("parameters", 9, PARAMETERS),
    ];
    FIELDS
}

fn operation(_: &Value) -> Table {
    const RESPONSE: Table = &[("description", 1, Text), ("schema", 2, Wrapped(1, &SCHEMA))];
    const FIELDS: Table = &[
        ("tags", 1, List(&Text)),
        ("description", 3, Text),
        ("operationId", 5, Text),
        ("produces", 6, List(&Text)),
        ("consumes", 7, List(&Text)),
        ("parameters", 8, PARAMETERS),
        ("responses", 9, Wrapped(1, &Named(&Wrapped(1, &Message(|_| RESPONSE))))),
        ("schemes", 10, List(&Text)),
        ("x-", 13, Any),
    ];
    FIELDS
}

fn parameter(parameter: &Value) -> Table {
    const BODY: Table = &[
        ("description", 1, Text),
        ("name", 2, Text),
        ("in", 3, Text),
        ("required", 4, Bool),
        ("schema", 5, SCHEMA),
    ];
    const QUERY: Table = &[
        ("required", 1, Bool),
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", 6, Text),
    ];
    const PATH: Table = &[
        ("required", 1, Bool),
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", 5, Text),
    ];
    const IN_BODY: Table = &[("", 1, Message(|_| BODY))];
    const IN_QUERY: Table = &[("", 2, Wrapped(3, &Message(|_| QUERY)))];
    const IN_PATH: Table = &[("", 2, Wrapped(4, &Message(|_| PATH)))];
    match parameter["in"].as_str() {
        Some("body") => IN_BODY,
        Some("path") => IN_PATH,
        _ => IN_QUERY,
    }
}

fn schema(_: &Value) -> Table {
    const ALLOWED: Table = &[("", 2, Bool)];
    const TYPED: Table = &[("", 1, SCHEMA)];
    const FIELDS: Table = &[
        ("$ref", 1, Text),
        ("format", 2, Text),
        ("description", 4, Text),
        ("default", 5, Any),
        ("required", 19, List(&Text)),
        ("enum", 20, List(&Any)),
        ("additionalProperties", 21, Message(|value| if value.is_boolean() { ALLOWED } else { TYPED })),
        ("type", 22, Wrapped(1, &Text)),
        ("items", 23, Wrapped(1, &SCHEMA)),
        ("properties", 25, Wrapped(1, &Named(&SCHEMA))),
        ("x-", 31, Any),
    ];
    FIELDS
}

/// Encodes the JSON form of the document.
pub(super) fn encode(document: &Value) -> Vec<u8> {
    message(DOCUMENT, document)
}

fn message(table: Table, object: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, number, shape) in table {
        match *name {
            "" => field(&mut out, *number, shape, object),
            "x-" => entries(object)
                .filter(|(name, _)| name.starts_with("x-"))
                .for_each(|entry| pair(&mut out, *number, shape, entry)),
            name => object.get(name).into_iter().for_each(|value| field(&mut out, *number, shape, value)),
        }
    }
    out
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn field(out: &mut Vec<u8>, number: u64, shape: &Shape, value: &Value) {
    match shape {
        Text => delimited(out, number, value.as_str().unwrap_or_default().as_bytes()),
        Bool => {
            varint(out, number << 3);
            out.push(u8::from(*value == true));
        }
        // JSON is YAML.
        Any => field(out, number, &Wrapped(2, &Text), &value.to_string().into()),
        Message(table) => delimited(out, number, &message(table(value), value)),
        List(item) => {
            value.as_array().into_iter().flatten().for_each(|value| field(out, number, item, value))
        }
        Named(shape) => entries(value).for_each(|entry| pair(out, number, shape, entry)),
        Wrapped(inner, shape) => {
            let mut wrapper = Vec::new();
            field(&mut wrapper, *inner, shape, value);
            delimited(out, number, &wrapper);
        }
    }
}

fn pair(out: &mut Vec<u8>, number: u64, shape: &Shape, (name, value): (&String, &Value)) {
    let mut pair = Vec::new();
    delimited(&mut pair, 1, name.as_bytes());
    field(&mut pair, 2, shape, value);
    delimited(out, number, &pair);
}

fn delimited(out: &mut Vec<u8>, number: u64, content: &[u8]) {
    varint(out, number << 3 | 2);
    varint(out, content.len() as u64);
    out.extend_from_slice(content);
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
