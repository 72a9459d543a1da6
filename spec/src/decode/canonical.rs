//! The canonical JSON of built-in kinds: the form that Kubernetes' Go types produce.
//!
//! In Go, `readOnly: false`, `args: []` and an absent field are the same, and a Go client that reads an object and
//! writes it back changes one into the other. The Rust types distinguish them, so without normalization before decoding
//! such a write would roll out a Deployment or be rejected as a change of an immutable field.

use std::borrow::Cow;

use super::cursor::{Cursor, Fault, Start};
use crate::quantity::Amount;
use crate::schema::{Field, Form, MessageRef, Type};

/// The JSON of an object without the empty values that Go omits, and with those that it always writes. Invalid JSON is
/// returned unchanged, for the decoder to report.
pub fn canonical<'j>(json: &'j [u8], root: MessageRef<'_>) -> Cow<'j, [u8]> {
    let Ok(text) = std::str::from_utf8(json) else { return Cow::Borrowed(json) };
    let mut writer = Writer { cursor: Cursor::new(text), out: String::with_capacity(text.len() + 64) };
    let is_written = writer.cursor.start() == Ok(Start::Object)
        && writer.object(root, 0).and_then(|()| writer.cursor.end()).is_ok();
    if is_written { Cow::Owned(writer.out.into_bytes()) } else { Cow::Borrowed(json) }
}

struct Writer<'j> {
    cursor: Cursor<'j>,
    out: String,
}

impl Writer<'_> {
    fn object(&mut self, message: MessageRef<'_>, depth: usize) -> Result<(), Fault> {
        self.out.push('{');
        // One bit per field: no built-in message has more than 64.
        let (mut inside, mut written) = (self.cursor.enter(depth)?, 0_u128);
        while let Some(key) = self.cursor.key(&mut inside)? {
            let Some(position) = message.position(key.unescape().as_bytes()) else {
                self.cursor.skip(depth + 1)?;
                continue;
            };
            let (field, before_key) = (&message.fields()[position], self.out.len());
            self.key(&field.name);
            let before_value = self.out.len();
            if self.cursor.start()? == Start::Null && !field.always {
                self.copy(depth + 1)?;
            } else {
                self.value(message, &field.kind, depth + 1)?;
            }
            let value = &self.out[before_value..];
            if !is_left_out(field, value) || depth <= 1 && clears_managed_fields(field, value) {
                written |= 1 << position;
            } else if written & 1 << position == 0 {
                self.out.truncate(before_key);
            } else {
                // For a duplicate field, the last value wins.
                self.out.replace_range(before_value.., "null");
            }
        }
        self.close(message, written);
        Ok(())
    }

    /// Closes an object, after adding the always-present fields that were not written.
    fn close(&mut self, message: MessageRef<'_>, written: u128) {
        for (position, field) in message.fields().iter().enumerate() {
            if field.always && written & 1 << position == 0 {
                self.key(&field.name);
                self.empty(message, &field.kind);
            } else if field.required && field.kind == Type::Time && written & 1 << position == 0 {
                // Go's zero time. The types here cannot be decoded without a value.
                self.key(&field.name);
                self.out.push_str(r#""0001-01-01T00:00:00Z""#);
            }
        }
        self.out.push('}');
    }

    /// Writes a value that cannot be omitted, such as a list or map item. Null becomes the zero value.
    fn value(&mut self, within: MessageRef<'_>, kind: &Type, depth: usize) -> Result<(), Fault> {
        match (kind, self.cursor.start()?) {
            (_, Start::Null) => {
                self.cursor.literal()?;
                self.empty(within, kind);
            }
            (Type::Message(id), Start::Object) => match within.get(*id) {
                union if union.form() == Form::Union => {
                    match union.fields().iter().find(|form| matches!(form.kind, Type::Message(_))) {
                        Some(form) => self.value(within, &form.kind, depth)?,
                        None => self.copy(depth)?,
                    }
                }
                message => self.object(message, depth)?,
            },
            (Type::Quantity, Start::String | Start::Number) => {
                let before = self.out.len();
                self.copy(depth)?;
                if let Ok(amount) = Amount::parse(self.out[before..].trim_matches(['"', ' '])) {
                    self.out.replace_range(before.., &format!("\"{amount}\""));
                }
            }
            (Type::Map(values), Start::Object) => {
                self.out.push('{');
                let mut inside = self.cursor.enter(depth)?;
                while let Some(key) = self.cursor.key(&mut inside)? {
                    self.key(key.raw);
                    self.value(within, values, depth + 1)?;
                }
                self.out.push('}');
            }
            (Type::List(items), Start::Array) => {
                self.out.push('[');
                let mut inside = self.cursor.enter(depth)?;
                while self.cursor.item(&mut inside)? {
                    self.separate();
                    self.value(within, items, depth + 1)?;
                }
                self.out.push(']');
            }
            _ => self.copy(depth)?,
        }
        Ok(())
    }

    fn copy(&mut self, depth: usize) -> Result<(), Fault> {
        let value = self.cursor.clone();
        self.cursor.skip(depth)?;
        self.out.push_str(self.cursor.since(&value));
        Ok(())
    }

    fn empty(&mut self, within: MessageRef<'_>, kind: &Type) {
        match kind {
            Type::Message(id) => {
                self.out.push('{');
                self.close(within.get(*id), 0);
            }
            Type::Quantity => self.out.push_str(r#""0""#),
            other => self.out.push_str(zero(other)),
        }
    }

    fn key(&mut self, name: &str) {
        self.separate();
        self.out.push('"');
        self.out.push_str(name);
        self.out.push_str("\":");
    }

    fn separate(&mut self) {
        if !matches!(self.out.as_bytes().last(), Some(b'{' | b'[')) {
            self.out.push(',');
        }
    }
}

fn is_left_out(field: &Field, value: &str) -> bool {
    value == "null" || !(field.always || field.pointer || field.required) && value == zero(&field.kind)
}

/// In an object's own metadata, an empty `managedFields` list is a request to clear them.
fn clears_managed_fields(field: &Field, value: &str) -> bool {
    value == "[]" && &*field.name == "managedFields"
}

/// The value that Go's `omitempty` leaves out.
fn zero(kind: &Type) -> &'static str {
    match kind {
        Type::String | Type::Bytes => r#""""#,
        Type::Int32 | Type::Int64 | Type::Double => "0",
        Type::Bool => "false",
        Type::List(_) => "[]",
        Type::Map(_) => "{}",
        _ => "null",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema;

    fn pod(json: &str) -> String {
        String::from_utf8(canonical(json.as_bytes(), schema::message("", "v1", "Pod").unwrap()).into_owned())
            .unwrap()
    }

    #[test]
    fn specs_are_spelled_as_go_spells_them() {
        for (given, expected) in [
            (r#""hostPID": false, "nodeName": "", "volumes": [ ], "nodeSelector": {}, "os": null"#, ""),
            (
                r#""hostUsers":false,"priority":0,"affinity":{}"#,
                r#""hostUsers":false,"priority":0,"affinity":{}"#,
            ),
            (
                r#""containers":[{"args":["",null]}]"#,
                r#""containers":[{"args":["",""],"name":"","resources":{}}]"#,
            ),
            (
                r#""nodeSelector":{"a\"":null},"overhead":{"b":null}"#,
                r#""nodeSelector":{"a\"":""},"overhead":{"b":"0"}"#,
            ),
            (r#""hostPID":true,"unknown":[1],"hostPID":false"#, r#""hostPID":true,"hostPID":null"#),
            (r#""overhead":{"a":0.5,"b":"1024Mi"}"#, r#""overhead":{"a":"500m","b":"1Gi"}"#),
            (r#""overhead":{"a":"1 ","b":" 1Gi"}"#, r#""overhead":{"a":"1","b":"1Gi"}"#),
            (r#""hostPID":0,"volumes":{}"#, r#""hostPID":0,"volumes":{}"#),
        ] {
            let whole = |spec: &str| format!(r#"{{"spec":{{{spec}}}}}"#);
            assert_eq!(pod(&whole(given)), whole(expected));
            assert_eq!(pod(&whole(expected)), whole(expected));
        }
        for broken in ["", "[]", r#"{"spec":"#, "{} {}"] {
            assert_eq!(pod(broken), broken);
        }
    }

    #[test]
    fn every_field_has_a_bit() {
        assert!(schema::built_in().messages().all(|message| message.fields().len() <= u128::BITS as usize));
    }
}
