//! Edits `FieldsV1` as text: untouched parts are copied verbatim and never parsed into a set.
//!
//! A pod's creator owns about thirty fields, and an update usually touches one of them.

use super::element::Element;
use super::level::members;
use super::set::{FieldSet, Node};
use super::text::SELF;
use super::walk::{Side, walk};

/// Removes `taken` from the serialized set `fields` and adds `added`, like [`FieldSet::difference`] followed by
/// [`FieldSet::union`]. `None` if the text was not written by [`FieldSet::write`].
pub(super) fn edit(fields: &str, taken: &FieldSet, added: &FieldSet) -> Option<String> {
    let mut out = Vec::with_capacity(fields.len() + 64);
    out.push(b'{');
    nodes(fields, taken, added, &mut out)?;
    out.push(b'}');
    String::from_utf8(out).ok()
}

/// Appends the nodes of one level. Returns whether its text marks it as a member.
fn nodes(text: &str, taken: &FieldSet, added: &FieldSet, out: &mut Vec<u8>) -> Option<bool> {
    let (mut own, mut names_itself) = (Vec::new(), false);
    for member in members(text) {
        match &*member.name {
            SELF => names_itself = true,
            name => own.push((Element::read(name)?, member.value)),
        }
    }
    let is_member = names_itself || own.is_empty();
    let (own, added) = (
        own.iter().map(|(element, text)| (element, Some(*text), None)),
        added.nodes().iter().map(|(element, node)| (element, None, Some(node))),
    );
    let (first, mut is_read) = (out.len(), true);
    walk(
        own,
        added,
        |(a, ..), (b, ..)| a.cmp(b),
        |side| {
            let (element, text, added) = match side {
                Side::First(node) | Side::Second(node) => node,
                Side::Both((element, text, _), (.., added)) => (element, text, added),
            };
            let begin = out.len();
            if begin > first {
                out.push(b',');
            }
            element.write_json(out);
            out.push(b':');
            match node(text, taken.get(element), added, out) {
                Some(true) => {}
                Some(false) => out.truncate(begin),
                None => is_read = false,
            }
        },
    );
    is_read.then_some(is_member)
}

/// Appends the remainder of a node. Returns whether anything remains.
fn node(text: Option<&str>, taken: Option<&Node>, added: Option<&Node>, out: &mut Vec<u8>) -> Option<bool> {
    static NOTHING: Node = Node { member: false, children: FieldSet::empty() };
    if let (Some(text), None, None) = (text, taken, added) {
        out.extend_from_slice(text.as_bytes());
        return Some(true);
    }
    let (taken, added) = (taken.unwrap_or(&NOTHING), added.unwrap_or(&NOTHING));
    out.push(b'{');
    let begin = out.len();
    let was_member = nodes(text.unwrap_or("{}"), &taken.children, &added.children, out)? && text.is_some();
    let is_member = was_member && !taken.member || added.member;
    let holds_some = out.len() > begin;
    if is_member && holds_some {
        out.splice(begin..begin, ITSELF.iter().copied());
    }
    out.push(b'}');
    Some(is_member || holds_some)
}

/// Marks a node with children as a member itself.
const ITSELF: &[u8] = b"\".\":{},";
