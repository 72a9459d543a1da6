//! List functions: Kubernetes' own, the set functions of cel-go's `ext.Sets`, and helpers for two-variable loops.

use std::cmp::Ordering;
use std::collections::HashMap;

use cel::common::traits::Iterable;
use cel::common::types::{CelBool, CelInt, CelList, CelMap, CelOptional, DYN_TYPE, LIST_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError};

use super::Outcome;

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_extension(cel::extensions::lists)?;
    env.add_member_overload("isSorted", "list_is_sorted", LIST_TYPE, vec![], is_sorted)?;
    env.add_member_overload("sum", "list_sum", LIST_TYPE, vec![], sum)?;
    env.add_member_overload("min", "list_min", LIST_TYPE, vec![], min)?;
    env.add_member_overload("max", "list_max", LIST_TYPE, vec![], max)?;
    env.add_member_overload("indexOf", "list_index_of", LIST_TYPE, vec![DYN_TYPE], index_of)?;
    env.add_member_overload("lastIndexOf", "list_last_index_of", LIST_TYPE, vec![DYN_TYPE], last_index_of)?;
    env.add_member_overload("first", "list_first", LIST_TYPE, vec![], first)?;
    env.add_member_overload("last", "list_last", LIST_TYPE, vec![], last)?;
    env.add_member_overload("unwrapOpt", "list_unwrap", LIST_TYPE, vec![], present)?;
    env.add_overload("optional.unwrap", "optional_unwrap", vec![LIST_TYPE], present)?;
    env.add_member_overload("@entries", "entries", DYN_TYPE, vec![], entries)?;
    env.add_overload("@merged", "merged", vec![LIST_TYPE], merged)?;
    let two = || vec![LIST_TYPE, LIST_TYPE];
    env.add_overload("sets.contains", "list_sets_contains_list", two(), sets_contains)?;
    env.add_overload("sets.equivalent", "list_sets_equivalent_list", two(), sets_equivalent)?;
    env.add_overload("sets.intersects", "list_sets_intersects_list", two(), sets_intersects)
}

/// The items of the argument at `position`, which the overload guarantees is a list.
fn items<'a, 'v>(args: &'a [CowVal<'_, 'v>], position: usize) -> Vec<&'a (dyn Val + 'v)> {
    let mut items = Vec::new();
    let list: Option<&(dyn Iterable + 'v)> = args.get(position).and_then(|list| list.as_iterable());
    if let Some(list) = list {
        let mut rest = list.iter();
        while let Some(item) = rest.next() {
            items.push(item);
        }
    }
    items
}

fn compare(one: &dyn Val, other: &dyn Val) -> Result<Ordering, ExecutionError> {
    let comparer = one.as_comparer();
    let none =
        || ExecutionError::function_error("compare", format!("{} is not comparable", one.get_type().name()));
    comparer.ok_or_else(none)?.compare(other)
}

fn is_sorted<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    for pair in items(&args, 0).windows(2) {
        if compare(pair[0], pair[1])?.is_gt() {
            return Ok(CowVal::owned(CelBool::FALSE));
        }
    }
    Ok(CowVal::owned(CelBool::TRUE))
}

fn sum<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let mut sum: Option<Box<dyn Val + 'v>> = None;
    for item in items(&args, 0) {
        sum = Some(match sum {
            None => item.clone_as_boxed(),
            Some(sum) => {
                // Excludes strings and lists, which would be copied once per item.
                let adder = sum.as_adder().filter(|_| sum.as_sizer().is_none());
                let none = || ExecutionError::function_error("sum", "the items cannot be added");
                adder.ok_or_else(none)?.add(item)?.into_owned()
            }
        });
    }
    Ok(sum.map_or_else(|| CowVal::owned(CelInt::from(0)), CowVal::Owned))
}

fn min<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    extreme("min", Ordering::Less, &args)
}

fn max<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    extreme("max", Ordering::Greater, &args)
}

fn extreme<'b, 'v>(name: &str, wanted: Ordering, args: &[CowVal<'b, 'v>]) -> Outcome<'b, 'v> {
    let mut found: Option<&(dyn Val + 'v)> = None;
    for item in items(args, 0) {
        if found.is_none_or(|found| compare(item, found) == Ok(wanted)) {
            found = Some(item);
        }
    }
    let found = found.map(|found| CowVal::Owned(found.clone_as_boxed()));
    found.ok_or_else(|| ExecutionError::function_error(name, "called on empty list"))
}

fn index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let found = items(&args, 0).into_iter().position(|item| item.equals(args[1].as_ref()));
    Ok(position(found))
}

fn last_index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let found = items(&args, 0).into_iter().rposition(|item| item.equals(args[1].as_ref()));
    Ok(position(found))
}

fn position<'b, 'v>(found: Option<usize>) -> CowVal<'b, 'v> {
    CowVal::owned(CelInt::from(found.and_then(|found| i64::try_from(found).ok()).unwrap_or(-1)))
}

/// Whether the list at `of` has every item of the one at `wanted`.
fn has_all(args: &[CowVal<'_, '_>], of: usize, wanted: usize) -> bool {
    let has = items(args, of);
    items(args, wanted).into_iter().all(|wanted| has.iter().any(|own| own.equals(wanted)))
}

fn sets_contains<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelBool::from(has_all(&args, 0, 1))))
}

fn sets_equivalent<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelBool::from(has_all(&args, 0, 1) && has_all(&args, 1, 0))))
}

fn sets_intersects<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let (one, other) = (items(&args, 0), items(&args, 1));
    let shared = one.iter().any(|own| other.iter().any(|item| own.equals(*item)));
    Ok(CowVal::owned(CelBool::from(shared)))
}

fn first<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelOptional::from(items(&args, 0).first().map(|item| item.clone_as_boxed()))))
}

fn last<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelOptional::from(items(&args, 0).last().map(|item| item.clone_as_boxed()))))
}

/// The contents of a list's optional values.
fn present<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let contents = items(&args, 0).into_iter().filter_map(|item| item.downcast_ref::<CelOptional>()?.inner());
    Ok(CowVal::owned(CelList::from(contents.map(Val::clone_as_boxed).collect::<Vec<_>>())))
}

/// The `[key, value]` pairs of a map, or the `[index, item]` pairs of a list.
fn entries<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let pair = |key: &(dyn Val + 'v), value: &(dyn Val + 'v)| -> Box<dyn Val + 'v> {
        Box::new(CelList::from(vec![key.clone_as_boxed(), value.clone_as_boxed()]))
    };
    let pairs: Vec<_> = match (args[0].downcast_ref::<CelMap>(), args[0].downcast_ref::<CelList>()) {
        (Some(map), _) => map.inner().iter().map(|(key, value)| pair(key.inner(), &**value)).collect(),
        (_, Some(list)) => {
            (0..).zip(list.inner()).map(|(at, item)| pair(&CelInt::from(at), &**item)).collect()
        }
        _ => return Err(ExecutionError::function_error("loop", "the range must be a list or a map")),
    };
    Ok(CowVal::owned(CelList::from(pairs)))
}

/// Merges a list of maps into one.
fn merged<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let refusal = |why| ExecutionError::function_error("transformMapEntry", why);
    let mut all = HashMap::new();
    for item in items(&args, 0) {
        for (key, value) in
            item.downcast_ref::<CelMap>().ok_or_else(|| refusal("an entry must be a map"))?.inner()
        {
            if all.insert(key.clone(), value.clone_as_boxed()).is_some() {
                return Err(refusal("duplicate map key"));
            }
        }
    }
    Ok(CowVal::owned(CelMap::from(all)))
}
