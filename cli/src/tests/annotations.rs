//! Checks `docs/annotations.md` against the names in the source.

use std::collections::BTreeSet;

use super::product_source;

const PREFIX: &str = "isopod.dev/";

/// The names that follow `before`.
fn names<'a>(text: &'a str, before: &str) -> BTreeSet<&'a str> {
    let is_end = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    text.split(before)
        .skip(1)
        .filter_map(|rest| rest.split(is_end).next())
        .filter(|name| !name.is_empty())
        .collect()
}

#[test]
fn the_annotations_page_has_a_row_for_exactly_the_names_in_the_source() {
    let (source, page) = (product_source(), include_str!("../../../docs/annotations.md"));
    let (used, listed) = (names(&source, PREFIX), names(page, &format!("\n| `{PREFIX}")));
    let (missing, surplus) =
        (Vec::from_iter(used.difference(&listed)), Vec::from_iter(listed.difference(&used)));
    assert!(
        missing.is_empty() && surplus.is_empty(),
        "docs/annotations.md lacks {missing:?}; unused: {surplus:?}"
    );
}
