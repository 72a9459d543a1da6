//! Parses the query string of a request that a member forwards.

/// The names and decoded values, in order.
pub(crate) fn pairs(query: &str) -> impl Iterator<Item = (&str, String)> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (name, decode(value))
    })
}

fn decode(value: &str) -> String {
    let spaced = value.replace('+', " ");
    percent_encoding::percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
}

/// A boolean in any of the spellings that clients use.
pub(crate) fn boolean(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "true" | "T" | "TRUE" | "True" => Some(true),
        "" | "0" | "f" | "false" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}
