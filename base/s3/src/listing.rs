//! Removes from S3's listings the keys that are not object names.
//!
//! S3 allows any key. `object_store` fails the whole listing for one such as `a//b`, and strips slashes from both ends of
//! the others, so that the folder marker `shop/` would become the object `shop`. It offers no access to the raw keys.

/// Whether no part between slashes is empty, `.` or `..`, or has a control character.
pub fn has_valid_parts(name: &str) -> bool {
    !name.split('/').any(|part| matches!(part, "" | "." | "..") || part.contains(char::is_control))
}

/// Returns a `ListObjectsV2` response without such entries, and the first key removed that is not a folder marker.
/// Malformed XML is left for `object_store` to report.
pub(crate) fn without_invalid_keys(xml: &str) -> (String, Option<String>) {
    // No caller uses the subdirectories of a listing, and their names may be invalid too.
    let first = xml.split("<CommonPrefixes>").take(1);
    let rest =
        xml.split("</CommonPrefixes>").skip(1).filter_map(|text| text.split("<CommonPrefixes>").next());
    let xml: String = first.chain(rest).collect();
    let mut xml = xml.as_str();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_keys_and_subdirectories_are_removed() {
        let key = |key: &str| format!("<Contents><Key>{key}</Key></Contents>");
        let prefix = "<CommonPrefixes><Prefix>a//</Prefix></CommonPrefixes>";
        let xml = format!("<R>{}{prefix}{}{prefix}{}</R>", key("a//x"), key("b"), key("c/"));
        assert_eq!(without_invalid_keys(&xml), (format!("<R>{}</R>", key("b")), Some("a//x".to_owned())));
    }
}
