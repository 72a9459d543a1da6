//! Writes every field of a new object as `FieldsV1` while reading the object's JSON. Its creator owns them all, so no
//! comparison or set is needed.
//!
//! Members are written in the order of the text, which is almost always sorted by name. Where it is not, the output is
//! sorted afterwards.

use std::borrow::Cow;

use super::Writer;
use super::compare::same_items;
use super::element::Element;
use super::shape::Shape;
use crate::decode::cursor::{Cursor, Fault, Start};

/// Appends the fields that the creator of `text` owns. Returns whether there are any.
pub(super) fn write(out: &mut Vec<u8>, text: &str, writer: &Writer<'_>) -> bool {
    let begin = out.len();
    let mut whole = Whole { out: std::mem::take(out), members: Vec::with_capacity(64) };
    let written = whole.top(&mut Cursor::new(text), writer);
    *out = whole.out;
    if written.is_err() {
        // Not a JSON object, so no field has an owner.
        out.truncate(begin);
    }
    out.len() > begin + EMPTY.len()
}

const EMPTY: &[u8] = b"{}";
/// Marks a node as a member itself, in addition to its children.
const ITSELF: &[u8] = b"{\".\":{}";

struct Whole<'j> {
    out: Vec<u8>,
    /// The members of all levels that are being written, concatenated.
    members: Vec<Written<'j>>,
}

/// A written member and its position in the output, including its comma.
struct Written<'j> {
    name: Cow<'j, str>,
    begin: usize,
    end: usize,
}

impl<'j> Whole<'j> {
    /// The top-level object and its metadata are not members, and some of their fields have no owner.
    fn top(&mut self, cursor: &mut Cursor<'j>, writer: &Writer<'_>) -> Result<(), Fault> {
        let shape = writer.shape();
        self.parts(cursor, 0, |whole, cursor, name| {
            if name == "metadata" && cursor.start()? == Start::Object {
                let (shape, begin) = (shape.member(name).0, whole.out.len());
                whole.parts(cursor, 1, |whole, cursor, name| match Writer::owns_metadata(name) {
                    true => whole.value(cursor, shape.member(name).0, 2).map(|()| true),
                    false => cursor.skip(2).map(|()| false),
                })?;
                return Ok(whole.out.len() > begin + EMPTY.len());
            }
            match name != "metadata" && writer.reaches(name) {
                true => whole.value(cursor, shape.member(name).0, 1).map(|()| true),
                false => cursor.skip(1).map(|()| false),
            }
        })
    }

    /// Writes an object that is not a member itself. `write` writes a member's value, or reports that the member is
    /// omitted.
    fn parts(
        &mut self,
        cursor: &mut Cursor<'j>,
        depth: usize,
        write: impl Fn(&mut Self, &mut Cursor<'j>, &str) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        self.out.push(b'{');
        let first = self.out.len();
        self.members(cursor, depth, write)?;
        if self.out.len() > first {
            // Remove the comma before the first member.
            self.out.remove(first);
        }
        self.out.push(b'}');
        Ok(())
    }

    fn members(
        &mut self,
        cursor: &mut Cursor<'j>,
        depth: usize,
        write: impl Fn(&mut Self, &mut Cursor<'j>, &str) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let (first, mut inside) = (self.members.len(), cursor.enter(depth)?);
        while let Some(key) = cursor.key(&mut inside)? {
            let (name, begin) = (key.unescape(), self.out.len());
            self.out.push(b',');
            Element::write_field(&name, &mut self.out);
            self.out.push(b':');
            if !write(self, cursor, &name)? {
                self.out.truncate(begin);
            }
            self.members.push(Written { name, begin, end: self.out.len() });
        }
        self.put_in_order(first);
        Ok(())
    }

    /// Sorts the members from `first` on, which are at the end of the output. Of duplicate names, the last wins.
    fn put_in_order(&mut self, first: usize) {
        let level = &mut self.members[first..];
        if !level.is_sorted_by(|a, b| a.name < b.name) {
            let begin = level[0].begin;
            level.sort_by(|a, b| a.name.cmp(&b.name));
            let mut sorted = Vec::with_capacity(self.out.len() - begin);
            for (position, member) in level.iter().enumerate() {
                if level.get(position + 1).is_none_or(|next| next.name != member.name) {
                    sorted.extend_from_slice(&self.out[member.begin..member.end]);
                }
            }
            self.out.truncate(begin);
            self.out.extend_from_slice(&sorted);
        }
        self.members.truncate(first);
    }

    /// Writes a member's value, whose content is owned with it.
    fn value(&mut self, cursor: &mut Cursor<'j>, shape: Shape<'_>, depth: usize) -> Result<(), Fault> {
        let start = cursor.start()?;
        let is_divided = matches!(shape, Shape::Object(_) | Shape::Map(..) | Shape::Free);
        let begin = self.out.len();
        self.out.extend_from_slice(ITSELF);
        let holds = self.out.len();
        if start == Start::Object && is_divided {
            self.members(cursor, depth, |whole, cursor, name| {
                whole.value(cursor, shape.member(name).0, depth + 1).map(|()| true)
            })?;
        } else {
            let value = cursor.clone();
            cursor.skip(depth)?;
            if start == Start::Array && shape.has_items() {
                self.items(cursor.since(&value), shape, depth)?;
            }
        }
        if self.out.len() == holds {
            self.out.truncate(begin + 1);
        }
        self.out.push(b'}');
        Ok(())
    }

    /// Items with duplicate keys have no separately owned fields, and a list with unidentifiable items has no owned
    /// items.
    fn items(&mut self, text: &'j str, shape: Shape<'_>, depth: usize) -> Result<(), Fault> {
        let Ok(mut items) = shape.items(text) else { return Ok(()) };
        for same in same_items(&mut items) {
            self.out.push(b',');
            same[0].element.write_json(&mut self.out);
            self.out.push(b':');
            match same {
                [item] => self.value(&mut Cursor::new(item.value), shape.item(), depth + 1)?,
                _ => self.out.extend_from_slice(EMPTY),
            }
        }
        Ok(())
    }
}
