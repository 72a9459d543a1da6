//! Merge patch (RFC 7396) on JSON text: untouched parts are copied verbatim and never parsed into a tree.

use serde_json::Value;

use crate::decode::cursor::Start;
use crate::managed::level::{Member, members, sorted_members, start};

/// Merges `patch`, which must be valid JSON, into the object.
pub(super) fn apply(current: &str, patch: &str) -> String {
    let mut merged = String::with_capacity(current.len() + patch.len());
    merge(&mut merged, Some(current), patch);
    merged
}

fn merge(out: &mut String, current: Option<&str>, patch: &str) {
    match start(patch) {
        Start::Object => merge_members(out, current, &sorted_members(patch)),
        // Of duplicate fields the last wins, also inside lists.
        Start::Array => match serde_json::from_str::<Value>(patch) {
            Ok(list) => out.push_str(&list.to_string()),
            // An unpaired surrogate or an out-of-range number is left for the object's decoder to handle.
            Err(_) => out.push_str(patch),
        },
        _ => out.push_str(patch),
    }
}

/// `patches` are sorted by name.
fn merge_members(out: &mut String, current: Option<&str>, patches: &[Member<'_>]) {
    let mut met = vec![false; patches.len()];
    out.push('{');
    let begin = out.len();
    for member in current.map(members).unwrap_or_default() {
        match patches.binary_search_by(|patch| patch.name.cmp(&member.name)) {
            Err(_) => {
                write_name(out, begin, &member);
                out.push_str(member.value);
            }
            Ok(position) => {
                met[position] = true;
                write_patched(out, begin, Some(member.value), &patches[position]);
            }
        }
    }
    for (patch, _) in patches.iter().zip(met).filter(|(_, met)| !met) {
        write_patched(out, begin, None, patch);
    }
    out.push('}');
}

fn write_patched(out: &mut String, begin: usize, current: Option<&str>, patch: &Member<'_>) {
    if start(patch.value) != Start::Null {
        write_name(out, begin, patch);
        merge(out, current, patch.value);
    }
}

/// Appends a member's name, after a comma unless it is the first. `begin` is the offset of the object's first member.
pub(super) fn write_name(out: &mut String, begin: usize, member: &Member<'_>) {
    if out.len() > begin {
        out.push(',');
    }
    match &member.name {
        // A borrowed name had no escapes, so it needs none.
        std::borrow::Cow::Borrowed(name) => {
            out.push('"');
            out.push_str(name);
            out.push('"');
        }
        std::borrow::Cow::Owned(name) => out.push_str(&Value::from(name.as_str()).to_string()),
    }
    out.push(':');
}
