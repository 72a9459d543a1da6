//! Decides whether a YAML scalar is a string, a number, a boolean or null, by the rules of Kubernetes' YAML library.

use std::borrow::Cow;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use serde_saphyr::granit_parser::{ScalarStyle, Tag};

/// The value of a scalar. Timestamps and non-finite numbers, which JSON lacks, are strings.
pub(super) enum Scalar<'t> {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    String(Cow<'t, str>),
}

impl<'t> Scalar<'t> {
    pub(super) fn resolve(
        text: &'t str,
        style: ScalarStyle,
        tag: Option<&Tag>,
    ) -> Result<Self, &'static str> {
        let Some(tag) = tag else {
            return Ok(if style == ScalarStyle::Plain {
                Self::plain(text)
            } else {
                Self::String(text.into())
            });
        };
        match (tag.suffix_in_namespace("tag:yaml.org,2002:").as_deref(), Self::plain(text)) {
            (Some("null"), scalar @ Self::Null)
            | (Some("bool"), scalar @ Self::Bool(_))
            | (Some("int" | "float"), scalar @ Self::Integer(_))
            | (Some("float"), scalar @ Self::Float(_)) => Ok(scalar),
            (Some("null" | "bool" | "int" | "float"), _) => Err("the value does not match its tag"),
            (Some("binary"), _) => {
                let bytes = BASE64_STANDARD.decode(text.replace(['\n', '\r'], ""));
                let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
                Ok(Self::String(String::from_utf8_lossy(&bytes).into_owned().into()))
            }
            _ => Ok(Self::String(text.into())),
        }
    }

    fn plain(text: &'t str) -> Self {
        let float = |text: &str| text.parse().ok().filter(|float: &f64| float.is_finite()).map(Self::Float);
        let typed = match text {
            "" | "~" | "null" | "Null" | "NULL" => Some(Self::Null),
            "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
                Some(Self::Bool(true))
            }
            "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
                Some(Self::Bool(false))
            }
            _ if text.starts_with('.') => float(text),
            _ if text.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '+' | '-')) => {
                let digits = text.replace('_', "");
                integer(&digits).map(Self::Integer).or_else(|| float(&digits))
            }
            _ => None,
        };
        typed.unwrap_or(Self::String(text.into()))
    }

    /// A whole float is written without a fraction, as Go writes it, so that `1e3` is valid for an integer field.
    pub(super) fn to_json(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Integer(value) => value.to_string(),
            Self::Float(value) if *value == 0.0 => "0".to_owned(),
            Self::Float(value) if (1e-6..1e21).contains(&value.abs()) => value.to_string(),
            Self::Float(value) => format!("{value:e}"),
            Self::String(text) => Value::from(&**text).to_string(),
        }
    }
}

/// A Go integer literal that fits 64 bits.
fn integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ => (if unsigned.starts_with('0') { 8 } else { 10 }, unsigned),
    };
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    let value = if text.starts_with('-') { -magnitude } else { magnitude };
    (unsigned.len() == text.len() || i64::try_from(value).is_ok()).then_some(value)
}

/// The JSON key for a YAML key that is a boolean or a number.
pub(super) fn key(value: &Value) -> Option<String> {
    match value {
        Value::Bool(value) => Some(value.to_string()),
        // Kubernetes rounds these to single precision.
        Value::Number(number) if number.is_f64() => number.as_f64().map(|float| (float as f32).to_string()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
