//! Reads JSON text one level at a time: the members of an object or the items of a list, each as raw text.
//!
//! Comparing two objects needs no tree: equal text means equal values, and only differing parts are parsed further. The
//! text must be JSON that this program wrote or validated.

use std::borrow::Cow;

use crate::decode::cursor::{Cursor, Inside, Start};

/// One member of an object.
#[derive(Clone, Debug)]
pub(crate) struct Member<'j> {
    /// Its name.
    pub(crate) name: Cow<'j, str>,
    /// Its value's text.
    pub(crate) value: &'j str,
}

/// The members of the object `text`; empty if it is not an object.
pub(crate) fn members(text: &str) -> Vec<Member<'_>> {
    let mut found = Vec::new();
    let mut cursor = Cursor::new(text);
    if cursor.start() != Ok(Start::Object) {
        return found;
    }
    let Ok(mut inside) = cursor.enter(0) else { return found };
    while let Some(member) = next_member(&mut cursor, &mut inside) {
        found.push(member);
    }
    found
}

/// Like [`members`], but sorted by name. Of duplicate names, the last wins.
pub(crate) fn sorted_members(text: &str) -> Vec<Member<'_>> {
    sorted(members(text))
}

fn sorted(mut found: Vec<Member<'_>>) -> Vec<Member<'_>> {
    if !found.is_sorted_by(|a, b| a.name < b.name) {
        found.reverse();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found.dedup_by(|later, first| later.name == first.name);
    }
    found
}

/// The sorted members of two objects, up to where the rest of both texts is identical. A change of a large object is
/// usually in its metadata.
pub(super) fn differing_members<'j>(old: &'j str, new: &'j str) -> [Vec<Member<'j>>; 2] {
    let common = common_end(old.as_bytes(), new.as_bytes());
    let mut sides = [Side::new(old), Side::new(new)];
    loop {
        let [old, new] = sides.each_ref().map(Side::left);
        if old == new && old <= common {
            return sides.map(|side| sorted(side.found));
        }
        sides[usize::from(old < new)].read();
    }
}

/// The length in bytes of the common suffix.
fn common_end(a: &[u8], b: &[u8]) -> usize {
    const PIECE: usize = 64;
    let same = a.rchunks_exact(PIECE).zip(b.rchunks_exact(PIECE)).take_while(|(a, b)| a == b).count() * PIECE;
    let (a, b) = (&a[..a.len() - same], &b[..b.len() - same]);
    same + a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count()
}

/// A partly read object.
struct Side<'j> {
    text: &'j str,
    cursor: Cursor<'j>,
    /// `None` when nothing is left to be read.
    inside: Option<Inside>,
    found: Vec<Member<'j>>,
}

impl<'j> Side<'j> {
    fn new(text: &'j str) -> Side<'j> {
        let mut cursor = Cursor::new(text);
        let is_object = cursor.start() == Ok(Start::Object);
        let inside = if is_object { cursor.enter(0).ok() } else { None };
        Side { text, cursor, inside, found: Vec::new() }
    }

    /// The number of bytes from the next member on.
    fn left(&self) -> usize {
        let rest = if self.inside.is_some() { &self.text[self.cursor.position()..] } else { "" };
        rest.strip_prefix(',').unwrap_or(rest).len()
    }

    fn read(&mut self) {
        let member = self.inside.as_mut().and_then(|inside| next_member(&mut self.cursor, inside));
        match member {
            Some(member) => self.found.push(member),
            None => self.inside = None,
        }
    }
}

/// `None` at the end of the object.
fn next_member<'j>(cursor: &mut Cursor<'j>, inside: &mut Inside) -> Option<Member<'j>> {
    let key = cursor.key(inside).ok()??;
    let begin = cursor.clone();
    cursor.skip(0).ok()?;
    Some(Member { name: key.unescape(), value: cursor.since(&begin) })
}

/// The items of the list `text`; empty if it is not a list.
pub(crate) fn items(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut cursor = Cursor::new(text);
    if cursor.start() != Ok(Start::Array) {
        return found;
    }
    let Ok(mut inside) = cursor.enter(0) else { return found };
    while let Ok(true) = cursor.item(&mut inside) {
        let begin = cursor.clone();
        if cursor.skip(0).is_err() {
            break;
        }
        found.push(cursor.since(&begin));
    }
    found
}

/// The value of the member `name`, if `text` is an object that has it. A later one wins over an earlier.
pub(crate) fn member<'j>(text: &'j str, name: &str) -> Option<&'j str> {
    members(text).into_iter().rfind(|member| member.name == name).map(|member| member.value)
}

/// The JSON type of `text`.
pub(crate) fn start(text: &str) -> Start {
    Cursor::new(text).start().unwrap_or(Start::Null)
}

/// Whether `text` is `null`, or an empty object or list.
pub(crate) fn is_void(text: &str) -> bool {
    match start(text) {
        Start::Null => true,
        Start::Object | Start::Array => text[1..text.len() - 1].trim_ascii().is_empty(),
        _ => false,
    }
}

/// Whether two texts are the same value.
pub(crate) fn same(a: &str, b: &str) -> bool {
    if a == b {
        return true;
    }
    match (start(a), start(b)) {
        (Start::Object, Start::Object) => {
            let (a, b) = (sorted_members(a), sorted_members(b));
            a.len() == b.len() && a.iter().zip(&b).all(|(a, b)| a.name == b.name && same(a.value, b.value))
        }
        (Start::Array, Start::Array) => {
            let (a, b) = (items(a), items(b));
            a.len() == b.len() && a.iter().zip(&b).all(|(a, b)| same(a, b))
        }
        // Integers are compared as text: they have one representation, and can be more precise than an `f64`.
        (Start::Number, Start::Number) => {
            [a, b].iter().any(|text| text.contains(['.', 'e', 'E'])) && a.parse::<f64>() == b.parse()
        }
        (Start::String, Start::String) => {
            let read = |text| serde_json::from_str::<String>(text).ok();
            read(a).is_some_and(|text| Some(text) == read(b))
        }
        _ => false,
    }
}
