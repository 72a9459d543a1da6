//! The stored form of an object: its JSON without `kind`, `apiVersion` and `metadata.resourceVersion`, metadata first.
//!
//! Those three are spliced in when an object is served, so that a LIST or a WATCH never parses. The upstream types
//! write their fields in alphabetical order, with metadata among them. The serializer here writes a struct's fields
//! straight to bytes and can skip some, so two passes give the required order without a tree.
//!
//! `metadata.managedFields` comes before all other metadata and is not part of the typed object: decoding would build a
//! tree of it each time, and only field ownership tracking reads it. A tab, which JSON allows only between tokens,
//! marks its end.

use std::borrow::Cow;

use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::ser::{Impossible, Serialize, SerializeStruct, Serializer};

use crate::decode::cursor::{Cursor, Inside, Start};

/// The prefix of every stored object; always followed by a field of the metadata, never by `}`.
pub const STORED_PREFIX: &[u8] = br#"{"metadata":{"#;

/// The prefix of a stored object that has managed fields.
const MANAGED_PREFIX: &[u8] = br#"{"metadata":{"managedFields":"#;

/// The terminator of the managed fields.
const MANAGED_END: &[u8] = b"\t,";

/// A stored object with its managed fields separated out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split<'a> {
    /// `metadata.managedFields`, as JSON.
    pub managed: Option<&'a str>,
    /// The object without it, in stored form.
    pub plain: Cow<'a, [u8]>,
}

/// The managed fields of a stored object and the bytes after them; `None` if it has none.
fn managed_fields(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = stored.strip_prefix(MANAGED_PREFIX)?;
    let end = memchr::memchr(MANAGED_END[0], rest)?;
    Some((&rest[..end], &rest[end..]))
}

/// Separates a stored object from its managed fields.
pub fn split(stored: &[u8]) -> Split<'_> {
    let parts = managed_fields(stored).and_then(|(managed, rest)| {
        let managed = std::str::from_utf8(managed).ok()?;
        Some((managed, rest.strip_prefix(MANAGED_END)?))
    });
    match parts {
        None => Split { managed: None, plain: Cow::Borrowed(stored) },
        Some((managed, rest)) => {
            Split { managed: Some(managed), plain: Cow::Owned([STORED_PREFIX, rest].concat()) }
        }
    }
}

/// The `metadata` of a stored object, including its braces and managed fields.
pub fn metadata(stored: &[u8]) -> &[u8] {
    &stored[STORED_PREFIX.len() - 1..end_of_metadata(stored).unwrap_or(stored.len())]
}

/// The same without the managed fields.
pub fn plain_metadata(stored: &[u8]) -> Cow<'_, [u8]> {
    let metadata = metadata(stored);
    let Some((_, rest)) = managed_fields(stored) else { return Cow::Borrowed(metadata) };
    let begin = stored.len() - rest.len() + MANAGED_END.len();
    let own = stored.get(begin..STORED_PREFIX.len() - 1 + metadata.len());
    Cow::Owned([b"{", own.unwrap_or_default()].concat())
}

/// Whether two stored objects are the same in all but their metadata.
pub fn same_but_for_metadata(one: &[u8], other: &[u8]) -> bool {
    let Some(rest) = end_of_metadata(one).map(|end| &one[end..]) else { return false };
    other.ends_with(rest) && end_of_metadata(other) == Some(other.len() - rest.len())
}

fn end_of_metadata(stored: &[u8]) -> Option<usize> {
    let (mut cursor, mut inside, begin) = in_metadata(stored)?;
    while cursor.key(&mut inside).ok()?.is_some() {
        cursor.skip(0).ok()?;
    }
    Some(begin + cursor.position())
}

/// A cursor inside the metadata of a stored object, after the managed fields, and the offset of the cursor's text.
fn in_metadata(stored: &[u8]) -> Option<(Cursor<'_>, Inside, usize)> {
    let managed_fields = managed_fields(stored).map(|(_, rest)| rest);
    let metadata = managed_fields.or_else(|| stored.get(STORED_PREFIX.len() - 1..))?;
    let mut cursor = Cursor::new(std::str::from_utf8(metadata).ok()?);
    let inside = if managed_fields.is_some() { Inside::continued() } else { cursor.enter(0).ok()? };
    Some((cursor, inside, stored.len() - metadata.len()))
}

/// Calls `visit` with each label of a stored object, and stops reading after the last.
pub fn visit_labels<'s>(stored: &'s [u8], mut visit: impl FnMut(&'s str, &'s str)) {
    // Bytes that are not a stored object have no labels.
    let _ = find_labels(stored, &mut visit);
}

fn find_labels<'s>(stored: &'s [u8], visit: &mut impl FnMut(&'s str, &'s str)) -> Option<()> {
    let (mut cursor, mut inside, _) = in_metadata(stored)?;
    // Sorted, as [`encode`] writes them.
    while let Some(key) = cursor.key(&mut inside).ok()?.filter(|key| key.raw <= "labels") {
        if key.raw != "labels" || cursor.start().ok()? != Start::Object {
            cursor.skip(0).ok()?;
            continue;
        }
        let mut inside = cursor.enter(0).ok()?;
        while let Some(key) = cursor.key(&mut inside).ok()? {
            if cursor.start().ok()? != Start::String {
                return None;
            }
            // Label keys and values never need escaping.
            visit(key.raw, cursor.string().ok()?.raw);
        }
    }
    Some(())
}

/// The string at a path of field names (`spec.nodeName`) in a stored object; empty if the field is absent. `None` if
/// the bytes are not a stored object, or the value is not a string.
pub fn text_at<'s>(stored: &'s [u8], path: &str) -> Option<Cow<'s, str>> {
    let (mut cursor, mut inside, _) = in_metadata(stored)?;
    let mut names = path.split('.').peekable();
    if names.next_if_eq(&"metadata").is_none() {
        while cursor.key(&mut inside).ok()?.is_some() {
            cursor.skip(0).ok()?;
        }
        inside = Inside::continued();
    }
    let mut wanted = names.next()?;
    while let Some(key) = cursor.key(&mut inside).ok()? {
        if key.raw != wanted {
            cursor.skip(0).ok()?;
            continue;
        }
        match (cursor.start().ok()?, names.next()) {
            (Start::Object, Some(next)) => (inside, wanted) = (cursor.enter(0).ok()?, next),
            (Start::String, None) => return Some(cursor.string().ok()?.unescape()),
            _ => return None,
        }
    }
    Some(Cow::Borrowed(""))
}

/// Inserts managed fields into a stored object.
pub fn join(plain: Vec<u8>, managed: Option<&str>) -> Vec<u8> {
    let Some(managed) = managed else { return plain };
    let rest = plain.strip_prefix(STORED_PREFIX).expect("stored objects begin with their metadata");
    [MANAGED_PREFIX, managed.as_bytes(), MANAGED_END, rest].concat()
}

/// The stored bytes of an object. The object has a name.
#[inline(never)]
pub(crate) fn encode<T: Metadata<Ty = ObjectMeta> + Serialize>(object: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    out.extend_from_slice(STORED_PREFIX);
    write_fields(object.metadata(), Fields { out: &mut out, skip: &["resourceVersion"], separator: "" });
    debug_assert!(out.len() > STORED_PREFIX.len(), "a stored object has a name");
    out.push(b'}');
    write_fields(object, Fields { out: &mut out, skip: &["apiVersion", "kind", "metadata"], separator: "," });
    out.push(b'}');
    out
}

/// The stored bytes of an object without an upstream type, from its metadata, which has a name, and its other fields.
pub(crate) fn encode_parts(
    meta: &ObjectMeta,
    fields: &serde_json::Map<String, serde_json::Value>,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    out.extend_from_slice(STORED_PREFIX);
    write_fields(meta, Fields { out: &mut out, skip: &["resourceVersion"], separator: "" });
    out.push(b'}');
    for (name, value) in fields {
        out.push(b',');
        serde_json::to_writer(&mut out, name).expect("a name is written to memory");
        out.push(b':');
        serde_json::to_writer(&mut out, value).expect("a JSON tree is written to memory");
    }
    out.push(b'}');
    out
}

fn write_fields<T: Serialize>(object: &T, fields: Fields<'_>) {
    object.serialize(fields).expect("upstream types are structs of JSON values");
}

/// Writes the fields of one struct, without its braces; `separator` comes before the first.
struct Fields<'a> {
    out: &'a mut Vec<u8>,
    skip: &'a [&'static str],
    separator: &'static str,
}

impl SerializeStruct for Fields<'_> {
    type Ok = ();
    type Error = serde_json::Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        key: &'static str,
        value: &T,
    ) -> Result<(), serde_json::Error> {
        if self.skip.contains(&key) {
            return Ok(());
        }
        self.out.extend_from_slice(self.separator.as_bytes());
        self.separator = ",";
        self.out.push(b'"');
        self.out.extend_from_slice(key.as_bytes());
        self.out.extend_from_slice(b"\":");
        serde_json::to_writer(&mut *self.out, value)
    }

    fn end(self) -> Result<(), serde_json::Error> {
        Ok(())
    }
}

macro_rules! only_structs {
    ($($name:ident: $type:ty),*) => {$(
        fn $name(self, _: $type) -> Result<(), serde_json::Error> {
            Err(not_a_struct())
        }
    )*};
}

fn not_a_struct() -> serde_json::Error {
    serde::ser::Error::custom("not a struct")
}

type Never = Impossible<(), serde_json::Error>;

impl<'a> Serializer for Fields<'a> {
    type Ok = ();
    type Error = serde_json::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Never;

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Fields<'a>, serde_json::Error> {
        Ok(self)
    }

    only_structs!(
        serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_f32: f32,
        serialize_f64: f64, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_unit_struct: &'static str
    );

    fn serialize_none(self) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_unit(self) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
    ) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: &T,
    ) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result<(), serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_tuple(self, _: usize) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Never, serde_json::Error> {
        Err(not_a_struct())
    }
}
