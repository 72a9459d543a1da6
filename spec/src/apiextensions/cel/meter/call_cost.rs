//! The cost of operations on values, in steps. Computing a cost never takes more steps than the cost itself.

use cel::common::types::{CelBytes, CelList, CelMap, CelOptional, CelString, Kind};
use cel::common::value::{CowVal, Val};

use super::super::shared::Shared;
use super::{number, text};

/// Bytes of a string that are read or copied per step.
const BYTES_PER_STEP: u64 = 8;
/// Cost of creating a list or map item, which is dominated by memory rather than time.
pub(super) const ITEM: u64 = 4;
/// Cost per item of sorting.
pub(in super::super) const SORTING: u64 = 8;
/// Maximum cost of one value in `format`: a double has up to 400 digits.
const FORMATTED: u64 = 400 / BYTES_PER_STEP;

/// Cost of reading or copying a string.
pub(super) fn of_bytes(length: usize) -> u64 {
    1 + length as u64 / BYTES_PER_STEP
}

/// Cost of reading the whole value.
pub(in super::super) fn reading(value: &dyn Val) -> u64 {
    value.downcast_ref::<Shared>().map_or_else(|| whole(value, &reading), Shared::weight)
}

/// Cost of copying the value.
pub(super) fn copying(value: &dyn Val) -> u64 {
    value.downcast_ref::<Shared>().map_or_else(|| whole(value, &|part| ITEM + copying(part)), |_| 1)
}

/// Cost of a size or index operation. A string's characters are counted, and an optional's content is a copy.
pub(super) fn accessing(value: &dyn Val) -> u64 {
    if matches!(value.get_type().kind(), Kind::List | Kind::Map) { 0 } else { copying(value) }
}

/// Cost of searching for an item or key.
pub(super) fn searching(value: &dyn Val) -> u64 {
    if value.get_type().kind() == Kind::Map { 0 } else { reading(value) }
}

/// Cost of all iterations of a loop over `range`.
pub(super) fn looping(range: &dyn Val, turn: u64) -> u64 {
    let Some(mut items) = range.as_iterable().map(|range| range.iter()) else { return copying(range) };
    std::iter::from_fn(|| items.next()).map(|item| turn + copying(item)).sum()
}

/// The cost of a value, summed from the costs of its parts.
fn whole(value: &dyn Val, of_part: &dyn Fn(&dyn Val) -> u64) -> u64 {
    if let Some(text) = value.downcast_ref::<CelString>() {
        of_bytes(text.len())
    } else if let Some(bytes) = value.downcast_ref::<CelBytes>() {
        of_bytes(bytes.len())
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        1 + list.inner().iter().map(|item| of_part(&**item)).sum::<u64>()
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        1 + map.inner().iter().map(|(key, value)| of_part(key.inner()) + of_part(&**value)).sum::<u64>()
    } else if let Some(optional) = value.downcast_ref::<CelOptional>() {
        1 + optional.inner().map_or(0, of_part)
    } else if value.get_type().kind() == Kind::Unspecified {
        // A library type: URLs and versions store the string that they were parsed from.
        of_bytes(format!("{value:?}").len())
    } else {
        1
    }
}

/// The operands of an expensive function.
struct Operands<'a, 'b, 'v>(&'a [CowVal<'b, 'v>]);

/// Functions that can cost more than reading their operands, each with the two factors of its cost.
type Expensive = (&'static [&'static str], fn(&Operands<'_, '_, '_>) -> [u64; 2]);

const EXPENSIVE: [Expensive; 9] = [
    (&["replace"], |own| [own.found(), own.reading(2)]),
    (&["split"], |own| [own.found(), 2 * ITEM]),
    (&["join"], |own| [own.items(0), own.reading(1)]),
    (&["format"], |own| [own.reading(1), FORMATTED]),
    (&["indexOf", "lastIndexOf"], |own| [own.reading(0), own.reading(1)]),
    (&["sort", "@sortByAssociatedKeys", "@entries", "getQuery"], |own| {
        [own.reading(0) + own.reading(1), SORTING]
    }),
    (&["distinct"], |own| [own.items(0), own.reading(0)]),
    (&["sets.contains", "sets.equivalent", "sets.intersects"], |own| [own.items(0), own.reading(1)]),
    (&["lists.range"], |own| [number(own.0, 0).unwrap_or(0), ITEM]),
];

/// Whether a function can cost more than reading its operands.
pub(super) fn is_expensive(function: &str) -> bool {
    EXPENSIVE.iter().any(|(names, _)| names.contains(&function))
}

/// The cost of a call to an expensive function.
pub(super) fn of_expensive(function: &str, operands: &[CowVal<'_, '_>]) -> u64 {
    let found = EXPENSIVE.iter().find(|(names, _)| names.contains(&function));
    let [times, each] = found.map_or([0, 0], |(_, price)| price(&Operands(operands)));
    times.saturating_mul(each)
}

impl Operands<'_, '_, '_> {
    fn reading(&self, position: usize) -> u64 {
        self.0.get(position).map_or(0, |operand| reading(&**operand))
    }

    fn items(&self, position: usize) -> u64 {
        let list = self.0.get(position).and_then(|operand| operand.downcast_ref::<CelList>());
        list.map_or(0, |list| list.len() as u64)
    }

    /// The number of occurrences of the second operand in the first.
    fn found(&self) -> u64 {
        match (text(self.0, 0), text(self.0, 1)) {
            (Ok(whole), Ok(part)) => whole.matches(part).count() as u64,
            _ => 0,
        }
    }
}
