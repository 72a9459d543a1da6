//! The granularity of a value's ownership, as the schema specifies it: atomic, per field, or per item.

use std::borrow::Cow;

use super::element::Element;
use super::level::{Member, items, members, start};
use crate::decode::cursor::Start;
use crate::schema::{Form, ListType, MapType, MessageRef, Type};

/// The granularity at which a value is owned.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape<'s> {
    /// Owned as a whole: scalars, and atomic lists, maps and objects.
    Leaf,
    /// Field by field.
    Object(MessageRef<'s>),
    /// Key by key. All values have one type in the message's schema, and list values share one list type.
    Map(MessageRef<'s>, &'s Type, Option<&'s ListType>),
    /// Item by item, identified by key fields.
    Keyed {
        /// The message that contains the list. The item type refers to its schema.
        owner: MessageRef<'s>,
        /// The items' type.
        item: &'s Type,
        /// The names of the key fields.
        keys: &'s [Box<str>],
    },
    /// A list of scalars, each owned separately.
    Set,
    /// No schema: objects are owned field by field, everything else as a whole.
    Free,
}

/// An item of a list whose items are owned separately.
#[derive(Debug)]
pub(crate) struct Item<'j> {
    /// The path element that identifies it.
    pub(crate) element: Element,
    /// Its text.
    pub(crate) value: &'j str,
}

/// Why a list's items cannot be identified.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ItemError {
    /// An item lacks a key field.
    #[error(
        "element {position}: associative list with keys has an element that omits key field {key:?} (and doesn't have default value)"
    )]
    NoKey {
        /// The item's index.
        position: usize,
        /// The missing key field.
        key: String,
    },
    /// An item is not an object.
    #[error("element {position}: associative list with keys may not have non-map elements")]
    NoObject {
        /// The item's index.
        position: usize,
    },
    /// An item of a set is a list, an object or null.
    #[error("element {position}: sets may only hold scalars")]
    NoScalar {
        /// The item's index.
        position: usize,
    },
}

impl<'s> Shape<'s> {
    /// The shape of a value of type `kind`, whose references are to the schema of `message`.
    fn of(
        message: MessageRef<'s>,
        kind: &'s Type,
        list: Option<&'s ListType>,
        map: Option<MapType>,
    ) -> Shape<'s> {
        match kind {
            Type::Message(id) => {
                let own = message.get(*id);
                let is_atomic = map == Some(MapType::Atomic) || map.is_none() && own.is_atomic();
                if is_atomic || own.form() == Form::Union { Shape::Leaf } else { Shape::Object(own) }
            }
            Type::Map(values) if map != Some(MapType::Atomic) => Shape::Map(message, values, list),
            Type::List(item) => match list {
                Some(ListType::Map(keys)) => Shape::Keyed { owner: message, item, keys },
                Some(ListType::Set) => Shape::Set,
                _ => Shape::Leaf,
            },
            Type::Json => Shape::Free,
            _ => Shape::Leaf,
        }
    }

    /// The shape of the member `name`, and whether the schema has a field of that name.
    pub(crate) fn member(self, name: &str) -> (Shape<'s>, bool) {
        match self {
            Shape::Object(message) => match message.field(name) {
                Some(field) => (Shape::of(message, &field.kind, field.list.as_ref(), field.map), true),
                None => (Shape::Free, false),
            },
            Shape::Map(message, values, list) => (Shape::of(message, values, list, None), false),
            _ => (Shape::Free, false),
        }
    }

    /// The shape of each item.
    pub(crate) fn item(self) -> Shape<'s> {
        match self {
            Shape::Keyed { owner, item, .. } => Shape::of(owner, item, None, None),
            _ => Shape::Leaf,
        }
    }

    /// Whether this value is an object whose members are owned one by one.
    pub(crate) fn has_members(self, text: &str) -> bool {
        match self {
            Shape::Object(_) | Shape::Map(..) => true,
            Shape::Free => start(text) == Start::Object,
            _ => false,
        }
    }

    /// Whether its items are owned one by one.
    pub(crate) fn has_items(self) -> bool {
        matches!(self, Shape::Keyed { .. } | Shape::Set)
    }

    /// The items of a list of this shape.
    pub(crate) fn items<'j>(self, text: &'j str) -> Result<Vec<Item<'j>>, ItemError> {
        let texts = items(text).into_iter().enumerate();
        texts
            .map(|(position, value)| {
                let element = match self {
                    Shape::Keyed { owner, item, keys } => key(owner, item, keys, position, value)?,
                    _ => scalar(position, value)?,
                };
                Ok(Item { element, value })
            })
            .collect()
    }
}

fn scalar(position: usize, value: &str) -> Result<Element, ItemError> {
    match start(value) {
        Start::Object | Start::Array | Start::Null => Err(ItemError::NoScalar { position }),
        _ => Ok(Element::Value(canonical(value).into())),
    }
}

/// The path element of an item: its key fields, with defaults for absent ones.
fn key(
    owner: MessageRef<'_>,
    item: &Type,
    keys: &[Box<str>],
    position: usize,
    value: &str,
) -> Result<Element, ItemError> {
    if start(value) != Start::Object {
        return Err(ItemError::NoObject { position });
    }
    let members = members(value);
    if let [name] = keys {
        let found = key_value(owner, item, &members, name, position)?;
        return Ok(Element::Key(format!("{{\"{name}\":{found}}}").into()));
    }
    let mut parts = Vec::with_capacity(keys.len());
    for name in keys {
        let found = key_value(owner, item, &members, name, position)?;
        parts.push(format!("\"{name}\":{found}"));
    }
    parts.sort_unstable();
    Ok(Element::Key(format!("{{{}}}", parts.join(",")).into()))
}

fn key_value<'j>(
    owner: MessageRef<'j>,
    item: &Type,
    members: &[Member<'j>],
    name: &str,
    position: usize,
) -> Result<Cow<'j, str>, ItemError> {
    if let Some(member) = members.iter().find(|member| member.name == name && member.value != "null") {
        return Ok(canonical(member.value));
    }
    let default = match item {
        Type::Message(id) => owner.get(*id).field(name).and_then(|field| field.default.as_deref()),
        _ => None,
    };
    default.map(Cow::Borrowed).ok_or_else(|| ItemError::NoKey { position, key: name.to_owned() })
}

/// The canonical text of a scalar.
fn canonical(value: &str) -> Cow<'_, str> {
    if !value.contains('\\') {
        return Cow::Borrowed(value);
    }
    serde_json::from_str::<serde_json::Value>(value)
        .map_or(Cow::Borrowed(value), |read| Cow::Owned(read.to_string()))
}
