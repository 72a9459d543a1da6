//! Field selectors: `metadata.name=x,status.phase!=Failed`.

use memchr::memmem;

use super::SelectorError;
use crate::resource::{self, Kind, Object};
use crate::schema::Type;
use crate::status::Status;

/// Maximum number of terms to look up in the stored text. Each lookup scans it again, so with more terms decoding is
/// faster.
const LOOKED_UP_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Term {
    label: String,
    value: String,
    equal: bool,
    /// `"name":"value"` as it appears in a stored object with that value; `None` if the object must be decoded.
    member: Option<String>,
}

/// Conditions on fields, all of which must hold. It contains only labels that the kind supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

impl FieldSelector {
    /// Parses `a=b`, `a==b` and `a!=b` joined by commas, `\` escaping `,`, `=` and itself in values; empty matches
    /// everything. A label that the kind does not support is an error.
    pub fn parse(text: &str, kind: &Kind) -> Result<FieldSelector, Status> {
        let mut selector = FieldSelector::parse_any(text)?;
        if let Some(term) = selector.terms.iter().find(|term| !kind.knows_field(&term.label)) {
            return Err(Status::bad_request(format!("field label not supported: {}", term.label)));
        }
        for term in selector.terms.iter_mut().take(LOOKED_UP_MAX) {
            let value = serde_json::Value::from(term.value.as_str());
            term.member = text_field(kind, &term.label).map(|name| format!("\"{name}\":{value}"));
        }
        Ok(selector)
    }

    fn parse_any(text: &str) -> Result<FieldSelector, SelectorError> {
        let mut terms = Vec::new();
        for part in split_unescaped(text) {
            if part.is_empty() {
                continue;
            }
            let (label, operator, value) = split_term(part).ok_or_else(|| {
                SelectorError(format!("invalid selector: '{text}'; can't understand '{part}'"))
            })?;
            let (label, value) = (label.to_owned(), unescape(value)?);
            terms.push(Term { label, value, equal: operator != "!=", member: None });
        }
        Ok(FieldSelector { terms })
    }

    /// True when the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// The value that the selector requires for `label`, if any. For `metadata.name`, at most one object matches.
    pub fn exact(&self, label: &str) -> Option<&str> {
        self.terms.iter().find(|term| term.equal && term.label == label).map(|term| term.value.as_str())
    }

    /// Whether the object is selected.
    pub fn matches(&self, object: &dyn Object) -> bool {
        self.terms.iter().all(|term| {
            let value = object.field(&term.label).unwrap_or_default();
            (value == term.value) == term.equal
        })
    }

    /// Matches an object in its stored form, without decoding it. On `None`, use [`FieldSelector::matches`].
    pub fn matches_stored(&self, stored: &[u8]) -> Option<bool> {
        let mut is_known = true;
        for term in &self.terms {
            match term.holds_in(stored) {
                Some(false) => return Some(false),
                holds => is_known &= holds.is_some(),
            }
        }
        is_known.then_some(true)
    }
}

impl Term {
    fn holds_in(&self, stored: &[u8]) -> Option<bool> {
        let member = self.member.as_ref()?;
        // Most objects belong to other nodes or owners, and a substring search rules them out many times faster.
        let may_have = self.value.is_empty() || memmem::find(stored, member.as_bytes()).is_some();
        let has = may_have && resource::text_at(stored, &self.label)? == self.value;
        Some(has == self.equal)
    }
}

/// The last name of `label`, if that is the path of a string in the kind's stored objects. Other labels are computed
/// from the object.
fn text_field<'l>(kind: &Kind, label: &'l str) -> Option<&'l str> {
    let mut message = kind.strategic().filter(|_| kind.is_served_as_stored())?;
    let mut names = label.split('.');
    let last = names.next_back()?;
    for name in names {
        let Type::Message(inner) = message.field(name)?.kind else { return None };
        message = message.get(inner);
    }
    matches!(message.field(last)?.kind, Type::String).then_some(last)
}

fn split_unescaped(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut escaped) = (Vec::new(), 0, false);
    for (index, byte) in text.bytes().enumerate() {
        if byte == b',' && !escaped {
            parts.push(&text[start..index]);
            start = index + 1;
        }
        escaped = byte == b'\\' && !escaped;
    }
    parts.push(&text[start..]);
    parts
}

fn split_term(part: &str) -> Option<(&str, &str, &str)> {
    part.char_indices().find_map(|(index, _)| {
        ["!=", "==", "="].into_iter().find_map(|operator| {
            part[index..].strip_prefix(operator).map(|value| (&part[..index], operator, value))
        })
    })
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    let mut plain = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(escaped @ ('\\' | ',' | '=')) => plain.push(escaped),
                other => {
                    let sequence: String = ['\\'].into_iter().chain(other).collect();
                    return Err(SelectorError(format!(
                        "invalid field selector: invalid escape sequence: {sequence}"
                    )));
                }
            },
            ',' | '=' => {
                return Err(SelectorError(format!(
                    "invalid field selector: unescaped character in value: {c}"
                )));
            }
            c => plain.push(c),
        }
    }
    Ok(plain)
}
