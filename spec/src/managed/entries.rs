//! `metadata.managedFields` as a list of entries, and its JSON.

use std::borrow::Cow;
use std::io::Write as _;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use k8s_openapi::jiff::Timestamp;

use super::set::FieldSet;
use crate::decode::cursor::{Cursor, Start};

/// How a manager came to own its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// By server-side apply: it owns the fields of its configuration.
    Apply,
    /// By any other write: it owns what it changed.
    Update,
}

impl Operation {
    /// The value of the entry's `operation` field.
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Apply => "Apply",
            Operation::Update => "Update",
        }
    }
}

/// The fields that one manager owns, as a set or as its JSON text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<F = FieldSet> {
    /// The manager's name.
    pub manager: String,
    /// How it wrote the fields.
    pub operation: Operation,
    /// The API version that `fields` refers to.
    pub api_version: String,
    /// The subresource through which it wrote; empty for the object itself.
    pub subresource: String,
    /// When its fields last changed, in RFC 3339 with seconds.
    pub time: Option<String>,
    /// The owned fields.
    pub fields: F,
}

impl<F> Entry<F> {
    /// Whether both entries have the same manager and role. Apply entries match across API versions.
    pub fn is_of<G>(&self, other: &Entry<G>) -> bool {
        self.operation == other.operation
            && self.manager == other.manager
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    fn seconds(&self) -> i64 {
        let time = self.time.as_deref().and_then(|time| time.parse::<Timestamp>().ok());
        time.map_or(0, Timestamp::as_second)
    }
}

/// The managed fields of an object. No two entries have the same manager and role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Managed<F = FieldSet> {
    /// In no particular order; written sorted.
    pub entries: Vec<Entry<F>>,
}

impl<F> Default for Managed<F> {
    fn default() -> Managed<F> {
        Managed { entries: Vec::new() }
    }
}

/// Reads the entry at the cursor, leaving its fields unparsed.
fn read_entry<'j>(cursor: &mut Cursor<'j>) -> Option<Entry<Cow<'j, str>>> {
    cursor.start().ok().filter(|start| *start == Start::Object)?;
    let (mut members, mut inside) = (Vec::with_capacity(8), cursor.enter(0).ok()?);
    while let Some(name) = cursor.key(&mut inside).ok()? {
        let is_null = cursor.start().ok()? == Start::Null;
        let begin = cursor.clone();
        cursor.skip(0).ok()?;
        members.extend((!is_null).then(|| (name.raw, cursor.since(&begin))));
    }
    let value = |name: &str| members.iter().find(|(own, _)| *own == name).map(|(_, value)| *value);
    let text = |name: &str| {
        let mut cursor = Cursor::new(value(name)?);
        cursor.start().ok().filter(|start| *start == Start::String)?;
        Some(cursor.string().ok()?.unescape())
    };
    let operation = match &*text("operation")? {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    text("fieldsType").filter(|form| form == "FieldsV1")?;
    Some(Entry {
        manager: text("manager").unwrap_or_default().into_owned(),
        operation,
        api_version: text("apiVersion").filter(|version| !version.is_empty())?.into_owned(),
        subresource: text("subresource").unwrap_or_default().into_owned(),
        time: text("time").map(Cow::into_owned),
        fields: Cow::Borrowed(value("fieldsV1").unwrap_or("{}")),
    })
}

impl<'j> Managed<Cow<'j, str>> {
    /// Parses the output of [`Managed::write_with`], leaving the fields unparsed. `None` for any other text.
    pub(super) fn read_entries(json: &'j str) -> Option<Managed<Cow<'j, str>>> {
        let mut cursor = Cursor::new(json);
        cursor.start().ok().filter(|start| *start == Start::Array)?;
        let (mut managed, mut inside) = (Managed::default(), cursor.enter(0).ok()?);
        while cursor.item(&mut inside).ok()? {
            managed.put(read_entry(&mut cursor)?);
        }
        cursor.end().ok().map(|()| managed)
    }

    /// Parses the fields of each entry.
    pub(super) fn read_fields(self) -> Option<Managed> {
        let entries = self.entries.into_iter().map(|entry| {
            let Entry { manager, operation, api_version, subresource, time, fields } = entry;
            let fields = FieldSet::read(&fields)?;
            Some(Entry { manager, operation, api_version, subresource, time, fields })
        });
        Some(Managed { entries: entries.collect::<Option<_>>()? })
    }
}

impl Managed {
    /// Parses the output of `write_with`. `None` for any other text.
    pub fn read(json: &str) -> Option<Managed> {
        Managed::read_entries(json)?.read_fields()
    }

    /// Converts the entries that a client sent. `None` if one is invalid; the stored entries are then kept, as if the
    /// client had sent none.
    pub fn from_client(entries: &[ManagedFieldsEntry]) -> Option<Managed> {
        let text = serde_json::to_string(entries).ok()?;
        let mut managed = Managed::read(&text)?;
        for entry in &mut managed.entries {
            entry.fields = std::mem::take(&mut entry.fields).canonical()?;
        }
        Some(managed)
    }

    /// Whether both are equal apart from their timestamps.
    pub fn equals_but_for_times(&self, other: &Managed) -> bool {
        let same =
            |a: &Entry, b: &Entry| a.is_of(b) && a.api_version == b.api_version && a.fields == b.fields;
        self.entries.len() == other.entries.len()
            && self.entries.iter().all(|own| other.entries.iter().any(|entry| same(own, entry)))
    }
}

impl<F> Managed<F> {
    /// Appends the JSON of `managedFields` in upstream's order. `write_fields` appends each entry's fields.
    pub(super) fn write_with(&self, out: &mut Vec<u8>, write_fields: impl Fn(&F, &mut Vec<u8>)) {
        let mut sorted: Vec<&Entry<F>> = self.entries.iter().collect();
        sorted.sort_by(|a, b| {
            (a.operation, a.seconds(), &a.manager, &a.api_version, &a.subresource).cmp(&(
                b.operation,
                b.seconds(),
                &b.manager,
                &b.api_version,
                &b.subresource,
            ))
        });
        out.push(b'[');
        for (position, entry) in sorted.into_iter().enumerate() {
            if position > 0 {
                out.push(b',');
            }
            entry.write_with(out, |out| write_fields(&entry.fields, out));
        }
        out.push(b']');
    }

    /// Inserts an entry, and returns the replaced one with the same manager and role.
    pub fn put(&mut self, entry: Entry<F>) -> Option<Entry<F>> {
        match self.entries.iter_mut().find(|own| own.is_of(&entry)) {
            Some(own) => Some(std::mem::replace(own, entry)),
            None => {
                self.entries.push(entry);
                None
            }
        }
    }
}

impl<F> Entry<F> {
    /// Appends the entry, with the fields that `write_fields` appends instead of its own.
    pub(super) fn write_with(&self, out: &mut Vec<u8>, write_fields: impl FnOnce(&mut Vec<u8>)) {
        let quoted = |out: &mut Vec<u8>, text: &str| {
            serde_json::to_writer(out, text).expect("a string can be written to memory");
        };
        out.extend_from_slice(b"{\"apiVersion\":");
        quoted(out, &self.api_version);
        out.extend_from_slice(b",\"fieldsType\":\"FieldsV1\",\"fieldsV1\":");
        write_fields(out);
        out.extend_from_slice(b",\"manager\":");
        quoted(out, &self.manager);
        write!(out, ",\"operation\":\"{}\"", self.operation.as_str()).expect("memory can be written to");
        if !self.subresource.is_empty() {
            out.extend_from_slice(b",\"subresource\":");
            quoted(out, &self.subresource);
        }
        if let Some(time) = &self.time {
            out.extend_from_slice(b",\"time\":");
            quoted(out, time);
        }
        out.push(b'}');
    }
}
