//! Encodes JSON as Kubernetes' protobuf, as Go clients do: plain fields are present even when zero.

use base64::Engine as _;
use k8s_openapi::jiff::Timestamp;
use k8s_pb::apimachinery::pkg::runtime;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::Value;

use crate::resource::Kind;
use crate::schema::{self, Field, Form, MessageRef, Type, Wire};

/// Upper bound of the protobuf tags.
const TAG_MAX: u32 = 200;

/// The protobuf request body for the JSON object `tree`.
pub(crate) fn protobuf_body(kind: &Kind, tree: &Value) -> Vec<u8> {
    let message = schema::message(&kind.group, &kind.version, &kind.kind).unwrap();
    let type_meta =
        runtime::TypeMeta { api_version: Some(kind.api_version().into()), kind: Some(kind.kind.clone()) };
    let raw = Some(encoded(message, tree));
    let unknown = runtime::Unknown { type_meta: Some(type_meta), raw, ..Default::default() };
    [b"k8s\0".to_vec(), unknown.encode_to_vec()].concat()
}

fn encoded(message: MessageRef<'_>, tree: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for tag in 1..=TAG_MAX {
        match message.wire(tag) {
            Some(Wire::Field(position)) => field(message, &message.fields()[position], tag, tree, &mut out),
            Some(Wire::Inline(id)) => bytes(tag, &encoded(message.get(id), tree), &mut out),
            None => {}
        }
    }
    out
}

fn field(message: MessageRef<'_>, field: &Field, tag: u32, tree: &Value, out: &mut Vec<u8>) {
    let given = match message.form() {
        Form::Object => tree.get(&*field.name),
        // Selects the field that matches the value's type.
        Form::Union => Some(tree).filter(|tree| match field.kind {
            Type::Message(_) => tree.is_object(),
            Type::List(_) => tree.is_array(),
            _ => tree.is_boolean(),
        }),
    };
    match (&field.kind, given) {
        (Type::List(items), Some(Value::Array(given))) => {
            given.iter().for_each(|item| value(message, items, tag, item, out));
        }
        (Type::Map(values), Some(Value::Object(given))) => {
            for (key, item) in given {
                let mut entry = Vec::new();
                bytes(1, key.as_bytes(), &mut entry);
                value(message, values, 2, item, &mut entry);
                bytes(tag, &entry, out);
            }
        }
        (kind, Some(given)) => value(message, kind, tag, given, out),
        (Type::String | Type::Bytes, None) if !field.pointer => bytes(tag, b"", out),
        (Type::Int32 | Type::Int64 | Type::Bool, None) if !field.pointer => varint(tag, 0, out),
        // `metadata`, `spec` and `status` are not pointers in Go.
        (Type::Message(id), None) if message.kind().is_some() && field.name.starts_with(['m', 's']) => {
            bytes(tag, &encoded(message.get(*id), &Value::Null), out);
        }
        _ => {}
    }
}

fn value(message: MessageRef<'_>, kind: &Type, tag: u32, given: &Value, out: &mut Vec<u8>) {
    let text = given.as_str().unwrap_or_default();
    let number = given.as_i64().unwrap_or_default().cast_unsigned();
    let mut inner = Vec::new();
    match kind {
        Type::Int32 | Type::Int64 => return varint(tag, number, out),
        Type::Bool => return varint(tag, given.as_bool().unwrap().into(), out),
        Type::Double => {
            encode_key(tag, WireType::SixtyFourBit, out);
            return out.extend(given.as_f64().unwrap().to_le_bytes());
        }
        Type::String => inner.extend(text.as_bytes()),
        Type::Bytes => inner.extend(base64::engine::general_purpose::STANDARD.decode(text).unwrap()),
        Type::Message(id) => inner = encoded(message.get(*id), given),
        Type::Quantity => {
            bytes(1, given.as_str().map_or(given.to_string(), str::to_owned).as_bytes(), &mut inner)
        }
        Type::IntOrString => {
            varint(1, given.is_string().into(), &mut inner);
            varint(2, number, &mut inner);
            bytes(3, text.as_bytes(), &mut inner);
        }
        Type::Time | Type::MicroTime => {
            let time: Timestamp = text.parse().unwrap();
            varint(1, time.as_second().cast_unsigned(), &mut inner);
            varint(2, time.subsec_nanosecond().cast_unsigned().into(), &mut inner);
        }
        Type::FieldsV1 | Type::RawExtension | Type::Json => {
            bytes(1, given.to_string().as_bytes(), &mut inner);
        }
        Type::List(items) => {
            given.as_array().unwrap().iter().for_each(|item| value(message, items, 1, item, &mut inner));
        }
        Type::Duration | Type::Map(_) => panic!("no manifest has such a field"),
    }
    bytes(tag, &inner, out);
}

fn varint(tag: u32, number: u64, out: &mut Vec<u8>) {
    encode_key(tag, WireType::Varint, out);
    encode_varint(number, out);
}

fn bytes(tag: u32, content: &[u8], out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(content.len() as u64, out);
    out.extend_from_slice(content);
}
