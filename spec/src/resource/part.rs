//! Partial decoding. A table row or a controller needs few of an object's fields, and decoding the others takes most of
//! the time, so they are removed from the text first.

use crate::decode::cursor::{Cursor, Fault, Start};

/// A selection of fields, each with its own nested selection. For a list, it applies to each item.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    fields: &'static [(&'static str, Part)],
    /// Fields that are not named are read as a whole.
    others: bool,
}

impl Part {
    /// The whole value.
    pub const WHOLE: Part = Part { fields: &[], others: true };

    /// These fields and no others.
    pub const fn only(fields: &'static [(&'static str, Part)]) -> Part {
        Part { fields, others: false }
    }

    /// The given parts of these fields, and all other fields whole.
    pub const fn with_others(fields: &'static [(&'static str, Part)]) -> Part {
        Part { fields, others: true }
    }

    /// True when nothing is left out.
    pub fn is_whole(self) -> bool {
        self.others && self.fields.is_empty()
    }

    /// Extracts the part from `json`, which should be valid.
    pub fn of(self, json: &str) -> String {
        let mut out = String::with_capacity(json.len() / 2);
        match copy(&mut Cursor::new(json), &mut out, self, 0) {
            Ok(()) => out,
            // The decoder will report the error.
            Err(_) => json.to_owned(),
        }
    }
}

fn copy(cursor: &mut Cursor<'_>, out: &mut String, part: Part, depth: usize) -> Result<(), Fault> {
    match cursor.start()? {
        Start::Object if !part.is_whole() => members(cursor, out, part, depth),
        Start::Array if !part.is_whole() => {
            out.push('[');
            let (begin, mut inside) = (out.len(), cursor.enter(depth)?);
            while cursor.item(&mut inside)? {
                separate(out, begin);
                copy(cursor, out, part, depth + 1)?;
            }
            out.push(']');
            Ok(())
        }
        _ => {
            let value = cursor.clone();
            cursor.skip(depth)?;
            out.push_str(cursor.since(&value));
            Ok(())
        }
    }
}

fn members(cursor: &mut Cursor<'_>, out: &mut String, part: Part, depth: usize) -> Result<(), Fault> {
    out.push('{');
    let (begin, mut inside) = (out.len(), cursor.enter(depth)?);
    while let Some(key) = cursor.key(&mut inside)? {
        let within = match part.fields.iter().find(|(name, _)| *name == key.raw) {
            Some((_, within)) => *within,
            None if part.others => Part::WHOLE,
            None => {
                cursor.skip(depth + 1)?;
                continue;
            }
        };
        separate(out, begin);
        out.push('"');
        out.push_str(key.raw);
        out.push_str("\":");
        copy(cursor, out, within, depth + 1)?;
    }
    out.push('}');
    Ok(())
}

/// `begin` is the offset of the first member or item.
fn separate(out: &mut String, begin: usize) {
    if out.len() > begin {
        out.push(',');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_named_is_left() {
        const NAMES: Part = Part::only(&[("name", Part::WHOLE)]);
        const SOME: Part = Part::only(&[("a", NAMES), ("b", Part::WHOLE), ("c", NAMES)]);
        const MOST: Part = Part::with_others(&[("a", NAMES)]);
        for (json, some, most) in [
            (
                r#"{"a":{"x":1,"name":"n"},"b":{"x":[1,{}]},"d\n":"}"}"#,
                r#"{"a":{"name":"n"},"b":{"x":[1,{}]}}"#,
                r#"{"a":{"name":"n"},"b":{"x":[1,{}]},"d\n":"}"}"#,
            ),
            (
                r#"{"d":1,"c":[{"name":"n","x":1},{"x":1},null]}"#,
                r#"{"c":[{"name":"n"},{},null]}"#,
                r#"{"d":1,"c":[{"name":"n","x":1},{"x":1},null]}"#,
            ),
            (r#"{"a":"text"}"#, r#"{"a":"text"}"#, r#"{"a":"text"}"#),
            ("{}", "{}", "{}"),
        ] {
            assert_eq!(SOME.of(json), some);
            assert_eq!(MOST.of(json), most);
            assert_eq!(Part::WHOLE.of(json), json);
        }
    }
}
