//! A registered kind: its declaration and the functions generic code calls.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Deserialize;
use serde::de::Error as _;

use super::{
    Declaration, Object, Origin, Part, Resource, STORED_PREFIX, Scope, Split, Typed, join, locate, split,
};
use crate::decode::canonical::canonical;
use crate::decode::strict::{Findings, strict_check};
use crate::decode::{DecodeError, from_json};
use crate::schema::{self, MessageRef};
use crate::status::{GroupKind, GroupResource, Status};
use crate::table::Column;

/// How the objects of a kind are read and served.
pub trait Codec: Send + Sync {
    /// Reads the JSON of an object as a client writes it.
    fn decode(&self, json: &[u8]) -> Result<Box<dyn Object>, serde_json::Error>;

    /// Reads stored bytes.
    fn decode_stored(&self, stored: &[u8]) -> Result<Box<dyn Object>, serde_json::Error> {
        self.decode(stored)
    }

    /// The part of a stored object that table rows and field selectors need.
    fn row(&self) -> Part {
        Part::WHOLE
    }

    /// For a view of another stored kind: converts the stored bytes to this kind's fields, again beginning with
    /// [`STORED_PREFIX`]. `None` if they are served unchanged.
    fn served(&self, _stored: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// For a view of another stored kind: copies from `old` the fields that this view cannot represent.
    fn carry_over(&self, _object: &mut dyn Object, _old: &dyn Object) {}

    /// The schema, if this is the codec of a custom kind.
    fn custom(&self) -> Option<&dyn CustomSchema> {
        None
    }
}

/// The schema of a custom kind, which is not in the built-in schema table.
pub trait CustomSchema {
    /// The fields and how they merge.
    fn message(&self) -> MessageRef<'_>;
    /// The unknown and duplicate fields of a body.
    fn findings(&self, json: &[u8]) -> Result<Findings, DecodeError>;
    /// The schema for OpenAPI documents, without `metadata`.
    fn openapi(&self) -> serde_json::Value;
}

/// The codec of an upstream type.
struct Upstream<T>(PhantomData<fn() -> T>);

impl<T: Resource> Codec for Upstream<T> {
    fn decode(&self, json: &[u8]) -> Result<Box<dyn Object>, serde_json::Error> {
        Ok(Box::new(Typed(from_json::<T>(json)?)))
    }

    fn row(&self) -> Part {
        T::ROW
    }
}

/// The end of a served object's head; the resourceVersion follows.
const VERSION_FIELD: &[u8] = br#""resourceVersion":""#;

/// The prefix of a list item of a built-in kind.
const ITEM_HEAD: &[u8] = br#"{"metadata":{"resourceVersion":""#;

static SERIAL: AtomicU64 = AtomicU64::new(0);

/// A type-erased kind. Its names and capabilities are those of its [`Declaration`].
pub struct Kind {
    declaration: Declaration,
    columns: Vec<Column>,
    selectable: Vec<String>,
    api_version: String,
    head: Vec<u8>,
    root: String,
    is_view: bool,
    codec: Box<dyn Codec>,
    /// The kind's message in the schema table. Looked up lazily, because the first lookup parses the table.
    built_in: OnceLock<Option<MessageRef<'static>>>,
    serial: u64,
}

impl Deref for Kind {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        &self.declaration
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.api_version, self.kind)
    }
}

impl<'a> From<&'a Kind> for GroupResource<'a> {
    fn from(kind: &'a Kind) -> GroupResource<'a> {
        GroupResource { group: &kind.group, resource: &kind.plural }
    }
}

impl<'a> From<&'a Kind> for GroupKind<'a> {
    fn from(kind: &'a Kind) -> GroupKind<'a> {
        GroupKind { group: &kind.group, kind: &kind.kind }
    }
}

/// The two fields that identify a body's type.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct TypeMeta {
    api_version: String,
    kind: String,
}

impl Kind {
    /// The kind of an upstream type.
    pub fn of<T: Resource>() -> Kind {
        let selectable = T::SELECTABLE.iter().map(|label| (*label).to_owned()).collect();
        Kind::new(T::declaration(), T::columns(), selectable, Box::new(Upstream::<T>(PhantomData)))
    }

    /// A kind with its own codec, for objects that have no upstream type.
    pub fn new(
        declaration: Declaration,
        columns: Vec<Column>,
        selectable: Vec<String>,
        codec: Box<dyn Codec>,
    ) -> Kind {
        let api_version = match declaration.group.as_str() {
            "" => declaration.version.clone(),
            group => format!("{group}/{}", declaration.version),
        };
        let head = format!(
            r#"{{"kind":"{}","apiVersion":"{api_version}","metadata":{{"resourceVersion":""#,
            declaration.kind
        );
        let group = if declaration.group.is_empty() { "core" } else { declaration.group.as_str() };
        let root = format!("/registry/{group}/{}/", declaration.plural);
        Kind {
            declaration,
            columns,
            selectable,
            api_version,
            head: head.into_bytes(),
            root,
            is_view: false,
            codec,
            built_in: OnceLock::new(),
            serial: SERIAL.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Makes this kind a view of the objects of `stored`.
    #[must_use]
    pub fn stored_as(mut self, stored: &Kind) -> Kind {
        self.root.clone_from(&stored.root);
        self.is_view = true;
        self
    }

    /// True when the objects are stored under another kind, through which they are counted and copied.
    pub fn is_view(&self) -> bool {
        self.is_view
    }

    /// True when the store holds objects under this kind's own name.
    pub fn is_stored(&self) -> bool {
        self.origin == Origin::Stored && !self.is_view()
    }

    /// Unique among the kinds of this process, including earlier schemas of the same kind.
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// The fields of the kind and how they merge.
    pub fn message(&self) -> Option<MessageRef<'_>> {
        self.codec.custom().map(CustomSchema::message).or_else(|| self.strategic())
    }

    /// The same for a strategic merge patch, which custom kinds do not support.
    pub fn strategic(&self) -> Option<MessageRef<'_>> {
        *self.built_in.get_or_init(|| match self.codec.custom() {
            None => schema::message(&self.group, &self.version, &self.kind),
            Some(_) => None,
        })
    }

    /// The schema of a custom kind for OpenAPI documents; `None` for a built-in kind.
    pub fn custom_openapi(&self) -> Option<serde_json::Value> {
        self.codec.custom().map(CustomSchema::openapi)
    }

    /// The unknown and duplicate fields of a body; `None` if the kind has no schema.
    ///
    /// # Errors
    /// The body is not JSON, or a field of a built-in kind has a value of a wrong type.
    pub fn findings(&self, json: &[u8]) -> Result<Option<Findings>, DecodeError> {
        match (self.codec.custom(), self.strategic()) {
            (Some(custom), _) => custom.findings(json).map(Some),
            (None, Some(message)) => strict_check(json, message).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// `apps/v1`, or `v1` in the core group.
    pub fn api_version(&self) -> &str {
        &self.api_version
    }

    /// Columns of the server-side table.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The field selector labels besides `metadata.name` and `metadata.namespace`.
    pub fn selectable(&self) -> &[String] {
        &self.selectable
    }

    /// Whether `label` is allowed in a field selector.
    pub fn knows_field(&self, label: &str) -> bool {
        matches!(label, "metadata.name" | "metadata.namespace")
            || self.selectable.iter().any(|known| known == label)
    }

    /// True when objects live in a namespace.
    pub fn namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    /// Decodes a request body: JSON, with or without `kind` and `apiVersion`. Unknown fields are dropped.
    ///
    /// A body that is another kind, is not JSON or has a value of a wrong type is a BadRequest that names the location.
    pub fn decode(&self, json: &[u8]) -> Result<Box<dyn Object>, Status> {
        if self.defined_by.is_none() && has_too_many_items(json) {
            let why = format!("the lists of a {} may hold at most {ITEMS_MAX} objects in total", self.kind);
            return Err(Status::bad_request(why));
        }
        let json = self.canonical(json);
        self.codec.decode(&json).map_err(|error| self.explain(&json, &error))
    }

    /// The JSON of an object in [canonical form](crate::decode::canonical). Objects of custom kinds are left unchanged.
    pub fn canonical<'j>(&self, json: &'j [u8]) -> Cow<'j, [u8]> {
        self.strategic().map_or(Cow::Borrowed(json), |message| canonical(json, message))
    }

    /// See [`Codec::carry_over`].
    pub(super) fn carry_over(&self, object: &mut dyn Object, old: &dyn Object) {
        self.codec.carry_over(object, old);
    }

    /// Reads a patched tree, as [`Kind::decode`] reads bytes.
    pub fn decode_value(&self, tree: &serde_json::Value) -> Result<Box<dyn Object>, Status> {
        self.decode(&serde_json::to_vec(tree).expect("a JSON tree can be written"))
    }

    /// Decodes stored bytes; `revision` becomes the object's resourceVersion.
    ///
    /// An error means corruption or data from a newer version, never a client's fault.
    pub fn decode_stored(&self, stored: &[u8], revision: u64) -> Result<Box<dyn Object>, serde_json::Error> {
        self.decode_part(stored, revision, Part::WHOLE)
    }

    /// Decodes only the fields in `part`.
    pub fn decode_part(
        &self,
        stored: &[u8],
        revision: u64,
        part: Part,
    ) -> Result<Box<dyn Object>, serde_json::Error> {
        let plain = split(stored).plain;
        let mut object = if part.is_whole() {
            self.codec.decode_stored(&plain)?
        } else {
            let json = std::str::from_utf8(&plain).map_err(serde_json::Error::custom)?;
            self.codec.decode_stored(part.of(json).as_bytes())?
        };
        object.meta_mut().resource_version = Some(revision.to_string());
        Ok(object)
    }

    /// Decodes in canonical form and with defaults, so that an object stored by an earlier release does not appear
    /// changed when compared with a new one.
    pub fn decode_to_compare(
        &self,
        stored: &[u8],
        revision: u64,
    ) -> Result<Box<dyn Object>, serde_json::Error> {
        if !self.is_served_as_stored() {
            return self.decode_stored(stored, revision);
        }
        let mut object = self.decode_stored(&self.canonical(&split(stored).plain), revision)?;
        object.set_defaults();
        Ok(object)
    }

    /// Decodes the fields that table rows and field selectors need; others may be missing.
    pub fn decode_row(&self, stored: &[u8], revision: u64) -> Result<Box<dyn Object>, serde_json::Error> {
        self.decode_part(stored, revision, self.codec.row())
    }

    fn explain(&self, json: &[u8], error: &serde_json::Error) -> Status {
        let found: TypeMeta = serde_json::from_slice(json).unwrap_or_default();
        if !found.api_version.is_empty() && found.api_version != self.api_version {
            return Status::bad_request(format!(
                "the API version in the data ({}) does not match the expected API version ({})",
                found.api_version, self.api_version
            ));
        }
        if !found.kind.is_empty() && found.kind != self.kind {
            return Status::bad_request(format!(
                "the kind in the data ({}) does not match the expected kind ({})",
                found.kind, self.kind
            ));
        }
        let text = error.to_string();
        let why = match (locate::path_of(json, error), text.rsplit_once(" at line ")) {
            // The path is a more useful location than line and column.
            (path, Some((why, _))) if !path.is_empty() => format!("{path}: {why}"),
            _ => text,
        };
        Status::bad_request(format!(
            r#"{0} in version "{1}" cannot be handled as a {0}: {why}"#,
            self.kind, self.version
        ))
    }

    /// The stored bytes as a client gets a single object: kind, apiVersion and resourceVersion spliced in.
    pub fn object_json(&self, stored: &[u8], revision: u64) -> Vec<u8> {
        let mut json = Vec::with_capacity(self.head.len() + stored.len() + 24);
        self.append_object(&mut json, stored, Some(revision));
        json
    }

    /// Appends the stored bytes in the form of [`Kind::object_json`]. `revision` is `None` for an object without a
    /// resourceVersion, as in the response to a dry run.
    pub fn append_object(&self, json: &mut Vec<u8>, stored: &[u8], revision: Option<u64>) {
        let served = self.served(stored);
        let stored = served.as_deref().unwrap_or(stored);
        match revision {
            Some(revision) => append(json, &self.head, stored, revision),
            None => {
                let head = self.head.strip_suffix(VERSION_FIELD).expect("the head was made to end so");
                json.extend_from_slice(head);
                json.extend_from_slice(&stored[STORED_PREFIX.len()..]);
            }
        }
    }

    /// Appends the stored bytes as an item of a list: resourceVersion spliced in, and as upstream kind and apiVersion
    /// in lists of custom kinds only.
    pub fn append_list_item(&self, list: &mut Vec<u8>, stored: &[u8], revision: u64) {
        let served = self.served(stored);
        let stored = served.as_deref().unwrap_or(stored);
        let head = if self.codec.custom().is_some() { self.head.as_slice() } else { ITEM_HEAD };
        append(list, head, stored, revision);
    }

    /// The common prefix of all its objects' store keys.
    pub fn root(&self) -> &str {
        &self.root
    }

    /// True when objects are served as stored: all kinds except custom ones and views.
    pub fn is_served_as_stored(&self) -> bool {
        !self.is_view && self.codec.custom().is_none()
    }

    /// The stored bytes in the fields of this kind, if they are not served as they are.
    pub fn served(&self, stored: &[u8]) -> Option<Vec<u8>> {
        if self.is_served_as_stored() {
            return None;
        }
        let Split { managed, plain } = split(stored);
        self.codec.served(&plain).map(|served| join(served, managed))
    }

    /// The store key of an object; `namespace` is ignored for cluster-scoped kinds.
    pub fn key(&self, namespace: &str, name: &str) -> Vec<u8> {
        let mut key = self.prefix(Some(namespace));
        key.extend_from_slice(name.as_bytes());
        key
    }

    /// The prefix of the keys of all objects, or of those of one namespace; ends with a slash.
    pub fn prefix(&self, namespace: Option<&str>) -> Vec<u8> {
        let mut prefix = self.root.clone();
        if let Some(namespace) = namespace.filter(|_| self.namespaced()) {
            prefix.push_str(namespace);
            prefix.push('/');
        }
        prefix.into_bytes()
    }
}

/// Maximum total number of objects in the lists of one built-in object. Three bytes of a body can decode to an item of
/// kilobytes, and some lists are validated pairwise.
const ITEMS_MAX: usize = 20_000;

fn has_too_many_items(json: &[u8]) -> bool {
    if json.len() < 3 * ITEMS_MAX {
        return false;
    }
    let (mut items, mut before, mut bytes) = (0, 0, json.iter());
    while let Some(&byte) = bytes.next() {
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => continue,
            // A null becomes an empty object.
            b'{' | b'n' => items += usize::from(matches!(before, b'[' | b',')),
            b'"' => {
                while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
                    bytes.next();
                }
            }
            _ => {}
        }
        before = byte;
    }
    items > ITEMS_MAX
}

fn append(json: &mut Vec<u8>, head: &[u8], stored: &[u8], revision: u64) {
    use std::io::Write;
    debug_assert!(stored.starts_with(STORED_PREFIX), "stored objects begin with their metadata");
    json.extend_from_slice(head);
    write!(json, "{revision}").expect("writing to memory cannot fail");
    json.extend_from_slice(b"\",");
    json.extend_from_slice(&stored[STORED_PREFIX.len()..]);
}
