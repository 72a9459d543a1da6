//! Strategic merge patch: a merge patch whose lists are merged by the keys that the schema names, with directives.
//!
//! The rules and their order are upstream's (`apimachinery/pkg/util/strategicpatch`), since `kubectl apply` computes
//! its patches against them:
//! - `$patch: replace|delete` in an object replaces or empties it; in a list item it replaces the list or deletes the
//!   item of that key;
//! - `$retainKeys` lists the fields of an object that may stay;
//! - `$deleteFromPrimitiveList/f` takes scalars out of the list `f`;
//! - `$setElementOrder/f` says the order of the list `f`; items the patch does not know keep their place among them.

mod directives;
mod list;
mod order;
mod since;

use serde_json::{Map, Value};

use super::PatchError;
use super::merge::write_name;
use crate::managed::level::{Member, members};
use crate::schema::{Field, MessageRef, Type};
use directives::{DELETE_FROM_LIST, PATCH, SET_ORDER};
pub use since::since;

type Object = Map<String, Value>;

/// Applies a patch to the JSON object `current`. Fields that it does not name are copied verbatim.
pub(super) fn apply(schema: MessageRef<'_>, current: &str, mut patch: Object) -> Result<String, PatchError> {
    // A patch cannot change the object's type. Clients do send other values, such as the workload's when they scale it.
    for name in ["apiVersion", "kind"] {
        patch.remove(name);
    }
    // Directives refer to fields under other keys than the fields' names.
    let has_directives = patch.keys().any(|name| name.starts_with('$'));
    let is_named = |member: &Member<'_>| has_directives || patch.contains_key(&*member.name);
    let (named, others): (Vec<_>, Vec<_>) = members(current).into_iter().partition(is_named);
    let original = named.into_iter().map(|Member { name, value }| {
        (name.into_owned(), serde_json::from_str(value).expect("the object is JSON"))
    });
    let patched = merge_objects(original.collect(), patch, Shape::Message(schema))?;
    let mut patched = Value::Object(patched).to_string();
    patched.pop();
    for other in others {
        write_name(&mut patched, "{".len(), &other);
        patched.push_str(other.value);
    }
    patched.push('}');
    Ok(patched)
}

/// The schema of a value, if known.
#[derive(Clone, Copy)]
enum Shape<'s> {
    Message(MessageRef<'s>),
    /// A map or list of a type, with the message through which it was reached.
    Of(MessageRef<'s>, &'s Type),
    /// No schema: merged as by a merge patch.
    Any,
}

impl<'s> Shape<'s> {
    fn new(message: MessageRef<'s>, kind: &'s Type) -> Shape<'s> {
        match kind {
            Type::Message(id) => Shape::Message(message.get(*id)),
            kind => Shape::Of(message, kind),
        }
    }

    /// The shape of an object's field, and its definition if the schema has one.
    fn field(self, name: &str) -> (Shape<'s>, Option<&'s Field>) {
        match self {
            Shape::Message(message) => match message.field(name) {
                Some(field) => (Shape::new(message, &field.kind), Some(field)),
                None => (Shape::Any, None),
            },
            Shape::Of(message, Type::Map(values)) => (Shape::new(message, values), None),
            _ => (Shape::Any, None),
        }
    }

    /// The shape of the list's items.
    fn item(self) -> Shape<'s> {
        match self {
            Shape::Of(message, Type::List(items)) => Shape::new(message, items),
            _ => Shape::Any,
        }
    }
}

fn merge_objects(mut original: Object, mut patch: Object, shape: Shape<'_>) -> Result<Object, PatchError> {
    match patch.remove(PATCH) {
        None => {}
        Some(Value::String(directive)) if directive == "replace" => return Ok(patch),
        Some(Value::String(directive)) if directive == "delete" => return Ok(Object::new()),
        Some(directive) => return Err(directives::unknown(&directive, &patch)),
    }
    directives::retain_keys(&mut original, &mut patch)?;
    order::merge_ordered_lists(&mut original, &mut patch, shape)?;
    delete_from_lists(&mut original, &mut patch)?;
    for (name, value) in patch {
        if value.is_null() {
            original.remove(&name);
            continue;
        }
        let (shape, field) = shape.field(&name);
        let strategy = field.map(|field| field.patch).unwrap_or_default();
        let merged = match (original.remove(&name), value) {
            (Some(Value::Object(old)), Value::Object(new)) if strategy.replace => {
                drop(old);
                Value::Object(new)
            }
            (Some(Value::Object(old)), Value::Object(new)) => Value::Object(merge_objects(old, new, shape)?),
            (Some(Value::Array(old)), Value::Array(new)) if strategy.merge => {
                let key = field.and_then(|field| field.merge_key.as_deref());
                Value::Array(list::merge(old, new, shape.item(), key)?)
            }
            (Some(Value::Array(_)), Value::Array(new)) => Value::Array(new),
            (_, new) => match directives::clean(new) {
                Some(value) => value,
                None => continue,
            },
        };
        original.insert(name, merged);
    }
    Ok(original)
}

/// `$deleteFromPrimitiveList/f`: removes the listed scalars from the list `f`.
fn delete_from_lists(original: &mut Object, patch: &mut Object) -> Result<(), PatchError> {
    for (name, listed) in directives::take_prefixed(patch, DELETE_FROM_LIST)? {
        let Value::Array(listed) = listed else {
            return Err(PatchError::Malformed("invalid patch format of primitive list".to_owned()));
        };
        if let Some(Value::Array(items)) = original.get_mut(&name) {
            let listed: std::collections::HashSet<String> = listed.iter().map(Value::to_string).collect();
            items.retain(|item| !listed.contains(&item.to_string()));
        }
    }
    Ok(())
}
