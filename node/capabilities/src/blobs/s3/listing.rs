//! Removes from S3's listings the keys that are not object names.
//!
//! S3 allows any key. `object_store` fails the whole listing for one such as `a//b`, and strips slashes from both ends of
//! the others, so that the folder marker `shop/` would become the object `shop`. It offers no access to the raw keys.

use crate::blobs::backend::has_valid_parts;

/// Returns a `ListObjectsV2` response without such entries, and the first key removed that is not a folder marker.
/// Malformed XML is left for `object_store` to report.
pub(super) fn without_invalid_keys(mut xml: &str) -> (String, Option<String>) {
    let (mut kept, mut invalid) = (String::with_capacity(xml.len()), None);
    while let Some((before, entry, after)) = element(xml, "<Contents>", "</Contents>") {
        kept += before;
        match element(entry, "<Key>", "</Key>").map(|(_, key, _)| resolve_characters(key)) {
            Some(key) if key.ends_with('/') => {}
            Some(key) if !has_valid_parts(&key) => invalid = invalid.or(Some(key)),
            _ => kept.extend(["<Contents>", entry, "</Contents>"]),
        }
        xml = after;
    }
    (kept + xml, invalid)
}

/// The text before, inside and after the first element with these tags.
fn element<'a>(xml: &'a str, start: &str, end: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = xml.split_once(start)?;
    rest.split_once(end).map(|(inside, after)| (before, inside, after))
}

/// Resolves numeric character references. The named ones stand for no character that matters here.
fn resolve_characters(mut text: &str) -> String {
    let mut resolved = String::new();
    while let Some((before, number, after)) = element(text, "&#", ";") {
        let code =
            number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
        resolved += before;
        resolved.push(code.ok().and_then(char::from_u32).unwrap_or('\0'));
        text = after;
    }
    resolved + text
}
