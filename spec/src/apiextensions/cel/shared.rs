//! Reference-counted lists and objects. The evaluator copies every value that it binds to a variable, which for these
//! only copies a pointer. Lists carry their list type: sets and keyed lists compare equal in any order, and `+` merges
//! them.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use cel::ExecutionError;
use cel::common::traits::{Adder, Container, Indexer, Iterable, Sizer, Zeroer};
use cel::common::types::{CelList, CelMap, CelString, DYN_TYPE, Type};
use cel::common::value::{Builtin, BuiltinRef, CowVal, StaticVal, Val};

use super::super::structural::List;
use super::meter::call_cost;

/// Behaves in the evaluator like the list or map that it wraps.
#[derive(Clone, Debug)]
pub(super) struct Shared(Arc<Inner<dyn Val>>);

#[derive(Debug)]
struct Inner<V: ?Sized> {
    list: List,
    weight: u64,
    value: V,
}

impl Shared {
    pub(super) fn new(value: impl Val + 'static, list: List) -> Shared {
        let sorting = if list == List::Atomic { 1 } else { call_cost::SORTING };
        let own = value.as_sizer().map_or(0, |own| own.size().inner().unsigned_abs());
        Shared(Arc::new(Inner { weight: call_cost::reading(&value) + own * (sorting - 1), list, value }))
    }

    /// The cost in steps of reading the whole value.
    pub(super) fn weight(&self) -> u64 {
        self.0.weight
    }

    /// The key that identifies an item in the list.
    fn identity(&self, item: &dyn Val) -> String {
        match (&self.0.list, item.as_indexer()) {
            (List::Map(keys), Some(fields)) => {
                let values = keys.iter().map(|key| fields.get(&CelString::from(key.as_str())));
                values
                    .map(|value| value.map_or_else(|_| "-".to_owned(), |own| canonical_string(&*own)))
                    .collect()
            }
            _ => canonical_string(item),
        }
    }

    /// The items of this list and of `other`, if this list's order is insignificant.
    fn unordered<'a, 'v>(&'a self, other: &'a (dyn Val + 'v)) -> Option<[&'a [Box<dyn Val + 'v>]; 2]> {
        let own = self.0.value.downcast_ref::<CelList>().filter(|_| self.0.list != List::Atomic)?;
        Some([own.inner(), other.downcast_ref::<CelList>()?.inner()])
    }
}

/// A canonical string: two values have the same one exactly if they are equal.
fn canonical_string(value: &dyn Val) -> String {
    if let Some(map) = value.downcast_ref::<CelMap>() {
        let mut entries: Vec<_> =
            map.inner().iter().map(|(key, own)| format!("{key:?}{}", canonical_string(&**own))).collect();
        entries.sort_unstable();
        return format!("{{{}}}", entries.concat());
    }
    match value.downcast_ref::<CelList>() {
        Some(list) => {
            format!("[{}]", list.inner().iter().map(|item| canonical_string(&**item)).collect::<String>())
        }
        None => format!("{value:?}"),
    }
}

impl Adder for Shared {
    fn add<'b, 'v>(&'b self, other: &(dyn Val + 'v)) -> Result<CowVal<'b, 'v>, ExecutionError>
    where
        Self: 'v,
    {
        let Some(lists) = self.unordered(other) else {
            let refusal = || ExecutionError::function_error("+", "maps cannot be added");
            return self.0.value.as_adder().ok_or_else(refusal)?.add(other);
        };
        let (mut places, mut merged) = (HashMap::new(), Vec::new());
        for item in lists.into_iter().flatten() {
            let place = *places.entry(self.identity(&**item)).or_insert(merged.len());
            match merged.get_mut(place) {
                Some(known) => *known = item.clone_as_boxed(),
                None => merged.push(item.clone_as_boxed()),
            }
        }
        Ok(CowVal::owned(CelList::from(merged)))
    }
}

impl Indexer for Shared {
    fn get<'b, 'v>(&'b self, index: &dyn Val) -> Result<CowVal<'b, 'v>, ExecutionError>
    where
        Self: 'v,
    {
        self.0.value.as_indexer().expect("lists and maps have items").get(index)
    }

    fn steal<'v>(self: Box<Self>, index: &dyn Val) -> Result<Box<dyn Val + 'v>, ExecutionError>
    where
        Self: 'v,
    {
        self.get(index).map(CowVal::into_owned)
    }
}

impl StaticVal for Shared {}

impl Val for Shared {
    fn get_type(&self) -> &Type {
        self.0.value.get_type()
    }

    fn cel_type() -> &'static Type {
        &DYN_TYPE
    }

    fn equals(&self, other: &dyn Val) -> bool {
        let Some([own, others]) = self.unordered(other) else { return self.0.value.equals(other) };
        if own.len() != others.len() {
            return false;
        }
        let others: HashMap<_, _> = others.iter().map(|item| (self.identity(&**item), &**item)).collect();
        own.iter().all(|item| others.get(&self.identity(&**item)).is_some_and(|other| item.equals(*other)))
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v> {
        Box::new(self.clone())
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn as_adder<'b, 'v>(&'b self) -> Option<&'b (dyn Adder + 'v)>
    where
        Self: 'v,
    {
        Some(self)
    }

    fn as_indexer<'b, 'v>(&'b self) -> Option<&'b (dyn Indexer + 'v)>
    where
        Self: 'v,
    {
        Some(self)
    }

    fn into_indexer<'v>(self: Box<Self>) -> Option<Box<dyn Indexer + 'v>> {
        Some(self)
    }

    fn as_container(&self) -> Option<&dyn Container> {
        self.0.value.as_container()
    }

    fn as_iterable<'b, 'v>(&'b self) -> Option<&'b (dyn Iterable + 'v)>
    where
        Self: 'v,
    {
        self.0.value.as_iterable()
    }

    fn as_sizer(&self) -> Option<&dyn Sizer> {
        self.0.value.as_sizer()
    }

    fn as_zeroer(&self) -> Option<&dyn Zeroer> {
        self.0.value.as_zeroer()
    }

    fn as_builtin<'b, 'v>(&'b self) -> BuiltinRef<'b, 'v>
    where
        Self: 'v,
    {
        self.0.value.as_builtin()
    }

    fn into_builtin<'v>(self: Box<Self>) -> Option<Builtin<'v>> {
        self.0.value.clone_as_boxed().into_builtin()
    }
}
