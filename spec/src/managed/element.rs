//! One element of a field's path, and its two notations: `FieldsV1` and error messages.

use std::fmt::Write as _;

use serde_json::Value;

/// One step of a path. Fields sort before items, as upstream writes them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// A field of an object: `f:image`.
    Field(Box<str>),
    /// The item of a list whose key fields have these values, as compact JSON with sorted names:
    /// `k:{"containerPort":80,"protocol":"TCP"}`.
    Key(Box<str>),
    /// The item of a set that is this scalar, as JSON: `v:"finalizer"`.
    Value(Box<str>),
    /// The item at a position: `i:0`. Never generated here, but clients may send it.
    Index(u32),
}

impl Element {
    /// Parses a `FieldsV1` key; `None` if it is invalid.
    pub fn read(text: &str) -> Option<Element> {
        let (kind, rest) = text.split_once(':')?;
        match kind {
            "f" => Some(Element::Field(rest.into())),
            "k" => Some(Element::Key(rest.into())),
            "v" => Some(Element::Value(rest.into())),
            "i" => rest.parse().ok().map(Element::Index),
            _ => None,
        }
    }

    /// The canonical form, in which sets are compared; `None` if its JSON is invalid. Elements that this program wrote
    /// are already canonical.
    pub fn canonical(self) -> Option<Element> {
        match self {
            Element::Key(text) => {
                let keys: serde_json::Map<String, Value> = serde_json::from_str(&text).ok()?;
                Some(Element::Key(Value::Object(keys).to_string().into()))
            }
            Element::Value(text) => {
                let value: Value = serde_json::from_str(&text).ok()?;
                Some(Element::Value(value.to_string().into()))
            }
            other => Some(other),
        }
    }

    /// Appends its `FieldsV1` key as a JSON string.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        let (kind, text) = match self {
            Element::Field(name) => (b"\"f:", &**name),
            Element::Key(text) => (b"\"k:", &**text),
            Element::Value(text) => (b"\"v:", &**text),
            Element::Index(position) => {
                out.extend_from_slice(format!("\"i:{position}\"").as_bytes());
                return;
            }
        };
        write_name(kind, text, out);
    }

    /// The same for the field `name`.
    pub(crate) fn write_field(name: &str, out: &mut Vec<u8>) {
        write_name(b"\"f:", name, out);
    }

    /// Appends it to a human-readable path: `.image`, `[name="app"]`, `[="finalizer"]`.
    pub fn write_path(&self, path: &mut String) {
        let written = match self {
            Element::Field(name) => write!(path, ".{name}"),
            Element::Key(text) => {
                let keys: serde_json::Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
                let keys: Vec<String> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(path, "[{}]", keys.join(","))
            }
            Element::Value(text) => write!(path, "[={text}]"),
            Element::Index(position) => write!(path, "[{position}]"),
        };
        written.expect("a String can be written to");
    }
}

/// `kind` is the key's prefix, including the opening quote.
fn write_name(kind: &[u8], text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(kind);
    let is_plain = !text.bytes().any(|byte| byte < 0x20 || byte == b'"' || byte == b'\\');
    if is_plain {
        out.extend_from_slice(text.as_bytes());
        out.push(b'"');
    } else {
        let quoted = Value::from(text).to_string();
        out.extend_from_slice(&quoted.as_bytes()[1..]);
    }
}
