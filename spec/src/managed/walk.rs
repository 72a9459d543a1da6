//! A merge join of two sorted sequences.

use std::cmp::Ordering;

/// One step of the join.
pub(super) enum Side<T> {
    /// An item that only the first sequence has.
    First(T),
    /// An item that only the second sequence has.
    Second(T),
    /// Two items that compare equal.
    Both(T, T),
}

/// Joins two sequences, which must both be sorted by `order` and free of duplicates.
pub(super) fn walk<T>(
    first: impl Iterator<Item = T>,
    second: impl Iterator<Item = T>,
    order: impl Fn(&T, &T) -> Ordering,
    mut step: impl FnMut(Side<T>),
) {
    let (mut first, mut second) = (first.peekable(), second.peekable());
    loop {
        let next = match (first.peek(), second.peek()) {
            (Some(a), Some(b)) => order(a, b),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let a = if next.is_le() { first.next() } else { None };
        let b = if next.is_ge() { second.next() } else { None };
        match (a, b) {
            (Some(a), Some(b)) => step(Side::Both(a, b)),
            (Some(a), None) => step(Side::First(a)),
            (None, Some(b)) => step(Side::Second(b)),
            (None, None) => return,
        }
    }
}
