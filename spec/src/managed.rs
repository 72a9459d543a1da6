//! Field ownership: `metadata.managedFields`.
//!
//! Every write is compared with the previous object, and its manager becomes the owner of the changed fields. Rules and
//! limits are those of `k8s.io/apimachinery/pkg/util/managedfields` and of structured-merge-diff; see [`crate::apply`]
//! for the effect of ownership. All functions are pure and work on JSON text, so a comparison costs in proportion to
//! the difference.

pub(crate) mod compare;
mod edit;
mod element;
mod entries;
pub(crate) mod level;
mod set;
pub(crate) mod shape;
#[cfg(test)]
mod tests;
mod text;
mod walk;
mod whole;

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use k8s_openapi::jiff::Timestamp;

use self::compare::Changes;
pub use self::compare::ConfigError;
pub use self::element::Element;
pub use self::entries::{Entry, Managed, Operation};
pub use self::set::{FieldSet, Node};
pub use self::shape::ItemError;
use self::shape::Shape;
use crate::resource::{Target, Update};
use crate::schema::MessageRef;

/// Maximum number of separate Update entries, as upstream.
const UPDATES_MAX: usize = 10;

/// The manager into which the oldest Update entries are merged when there are too many.
const ANCIENT: &str = "ancient-changes";

/// The longest name of a manager, in bytes, as upstream.
pub const MANAGER_BYTES_MAX: usize = 128;

/// Metadata fields that have no owner: those that the server sets, and those that identify the object.
const UNOWNED: [&str; 9] = [
    "clusterName",
    "creationTimestamp",
    "generation",
    "managedFields",
    "name",
    "namespace",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The manager and the target of a write.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The manager's name.
    pub manager: &'a str,
    /// The API version of the write, such as `apps/v1`.
    pub api_version: &'a str,
    /// The part of the object that is written.
    pub target: Target,
    /// Whether `status` is a subresource, which writes to the main resource do not affect.
    pub has_status: bool,
    /// The object's schema, if it has one.
    pub schema: Option<MessageRef<'a>>,
    /// The time of the write.
    pub now: Timestamp,
}

impl<'a> Writer<'a> {
    pub(crate) fn shape(&self) -> Shape<'a> {
        self.schema.map_or(Shape::Free, Shape::Object)
    }

    fn subresource(&self) -> &'static str {
        if self.is_tracked() { Update::new(self.target, self.schema).subresource() } else { "" }
    }

    /// Whether this write is tracked. As upstream, the scheduler's and the namespace controller's decisions have no
    /// owner.
    fn is_tracked(&self) -> bool {
        !matches!(self.target, Target::Binding | Target::Finalize)
    }

    /// An entry of this manager for these fields.
    pub(crate) fn entry<F>(&self, operation: Operation, fields: F) -> Entry<F> {
        Entry {
            manager: self.manager.to_owned(),
            operation,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource().to_owned(),
            time: Some(timestamp(self.now)),
            fields,
        }
    }

    /// Whether this write can change the top-level field `name`.
    fn reaches(&self, name: &str) -> bool {
        match name {
            "apiVersion" | "kind" => false,
            "status" => self.target != Target::Main || !self.has_status,
            "metadata" => true,
            _ => self.target != Target::Status,
        }
    }

    /// Whether a metadata field can have an owner.
    fn owns_metadata(name: &str) -> bool {
        !UNOWNED.contains(&name)
    }

    /// Removes from a set the fields that have no owner or that this write cannot change.
    pub(crate) fn reach(&self, fields: &mut FieldSet) {
        fields.retain(|element, node| match element {
            Element::Field(name) if !self.reaches(name) => *node = Node::default(),
            Element::Field(name) if **name == *"metadata" => {
                node.member = false;
                node.children.retain(|element, node| {
                    if matches!(element, Element::Field(name) if !Writer::owns_metadata(name)) {
                        *node = Node::default();
                    }
                });
            }
            _ => {}
        });
    }

    pub(crate) fn compare(&self, old: &str, new: &str) -> Changes {
        let mut changes = compare::compare(old, new, self.shape());
        self.reach(&mut changes.written);
        self.reach(&mut changes.removed);
        changes
    }
}

fn timestamp(now: Timestamp) -> String {
    Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

/// The `managedFields` of a new object, as JSON: its creator owns every field. `new` is the object's JSON.
pub fn after_create(writer: &Writer<'_>, new: &str) -> Option<String> {
    let mut text = Vec::with_capacity(1024);
    text.push(b'[');
    let mut is_owned = false;
    writer
        .entry(Operation::Update, FieldSet::default())
        .write_with(&mut text, |text| is_owned = whole::write(text, new, writer));
    text.push(b']');
    is_owned.then(|| String::from_utf8(text).expect("JSON is UTF-8"))
}

/// The `managedFields` of an updated object, as JSON. `stored` is their previous value; `old` and `new` are the
/// object's states without them.
///
/// `given` are the managed fields that the client sent. They replace the stored ones, and an empty list or a single
/// empty entry turns tracking off. An update does not start tracking for an untracked object.
pub fn after_update<'m>(
    writer: &Writer<'_>,
    stored: Option<&'m str>,
    given: Option<&[ManagedFieldsEntry]>,
    old: &str,
    new: &str,
) -> Option<Cow<'m, str>> {
    let given = given.filter(|_| writer.target == Target::Main).map(Given::read);
    let replaced = match given {
        Some(Given::Reset) => return None,
        Some(Given::Managed(managed)) => Some(managed),
        Some(Given::Unusable) | None => None,
    };
    let is_same = old == new;
    let before = match replaced {
        None if is_same || !writer.is_tracked() => return stored.map(Cow::Borrowed),
        None => Cow::Borrowed(stored?),
        Some(managed) => Cow::Owned(to_text(&managed)?),
    };
    let changes = if is_same { Changes::default() } else { writer.compare(old, new) };
    if changes.is_empty() {
        return Some(before);
    }
    record(&before, writer, changes).map(Cow::Owned)
}

/// Whether two `managedFields`, as JSON, are equal apart from their timestamps.
pub fn same_but_for_times(a: Option<&str>, b: Option<&str>) -> bool {
    let read = |text: Option<&str>| text.map_or_else(|| Some(Managed::default()), Managed::read);
    a == b || read(a).is_some_and(|a| read(b).is_some_and(|b| a.equals_but_for_times(&b)))
}

/// The managed fields that a client sent.
enum Given {
    /// A request to clear them.
    Reset,
    /// Nothing usable.
    Unusable,
    /// Entries that replace the stored ones.
    Managed(Managed),
}

impl Given {
    fn read(entries: &[ManagedFieldsEntry]) -> Given {
        match entries {
            [] => Given::Reset,
            [only] if *only == ManagedFieldsEntry::default() => Given::Reset,
            entries => match Managed::from_client(entries) {
                Some(managed) if !managed.entries.is_empty() => Given::Managed(managed),
                _ => Given::Unusable,
            },
        }
    }
}

/// The JSON to store; `None` when no field has an owner.
pub(crate) fn to_text(managed: &Managed) -> Option<String> {
    write(managed, |fields, text| fields.write(text))
}

fn write<F>(managed: &Managed<F>, write_fields: impl Fn(&F, &mut Vec<u8>)) -> Option<String> {
    if managed.entries.is_empty() {
        return None;
    }
    let mut text = Vec::with_capacity(1024);
    managed.write_with(&mut text, write_fields);
    Some(String::from_utf8(text).expect("JSON is UTF-8"))
}

/// Records an update: its manager becomes the only owner of the written fields, and removed fields lose their owners.
/// Other managers' fields are copied as text unless the update touches them.
fn record(before: &str, writer: &Writer<'_>, changes: Changes) -> Option<String> {
    let mut managed = Managed::read_entries(before)?;
    let Changes { written, removed } = changes;
    let mine = writer.entry(Operation::Update, Cow::Borrowed("{}"));
    if !managed.entries.iter().any(|entry| entry.is_of(&mine)) {
        managed.entries.push(mine.clone());
    }
    let touched = written.clone().union(removed.clone());
    for entry in &mut managed.entries {
        let is_mine = entry.is_of(&mine);
        let fields = match is_mine {
            true => edit::edit(&entry.fields, &removed, &written)?,
            false => edit::edit(&entry.fields, &touched, &FieldSet::empty())?,
        };
        entry.fields = Cow::Owned(fields);
        if is_mine && !written.is_empty() {
            entry.time.clone_from(&mine.time);
        }
    }
    managed.entries.retain(|entry| entry.fields != "{}");
    let is_update = |entry: &&Entry<_>| entry.operation == Operation::Update;
    match managed.entries.iter().filter(is_update).count().saturating_sub(UPDATES_MAX) {
        0 => write(&managed, |fields, text| text.extend_from_slice(fields.as_bytes())),
        surplus => to_text(&merge_ancient(managed.read_fields()?, surplus)),
    }
}

/// Merges the oldest Update entries, separately for each API version, until there are `surplus` fewer.
fn merge_ancient(managed: Managed, mut surplus: usize) -> Managed {
    let (mut updates, mut entries): (Vec<Entry>, Vec<Entry>) =
        managed.entries.into_iter().partition(|entry| entry.operation == Operation::Update);
    // An already merged entry counts as the oldest.
    let age = |entry: &Entry| (entry.manager != ANCIENT, entry.time.clone(), entry.manager.clone());
    updates.sort_by_cached_key(age);
    let mut merged: Vec<Entry> = Vec::new();
    for entry in updates {
        match merged.iter_mut().find(|own| own.api_version == entry.api_version) {
            Some(own) if surplus > 0 => {
                let fields = std::mem::take(&mut own.fields).union(entry.fields);
                let (manager, subresource) = (ANCIENT.to_owned(), String::new());
                *own = Entry { manager, subresource, fields, ..entry };
                surplus -= 1;
            }
            _ => merged.push(entry),
        }
    }
    entries.extend(merged);
    Managed { entries }
}
