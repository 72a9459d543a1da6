//! The forms of a request path that rules are matched against.
//!
//! A path is forwarded as it was sent, and servers differ in how they read it. So it is matched twice: as RFC 3986 reads
//! it, and as the most lenient server might. A request that the two readings send to different rules is refused.

use std::borrow::Cow;
use std::fmt::Write as _;

/// The path with one spelling for each character. Delimiters that were escaped stay escaped.
pub(crate) fn canonical(path: &str) -> Result<Cow<'_, str>, &'static str> {
    if path.bytes().all(|byte| byte != b'%' && byte.is_ascii_graphic()) {
        return Ok(path.into());
    }
    let (mut canonical, mut bytes) = (String::with_capacity(path.len()), path.bytes());
    while let Some(mut byte) = bytes.next() {
        let is_escaped = byte == b'%';
        if is_escaped {
            let mut digit = || char::from(bytes.next()?).to_digit(16);
            let value = digit().zip(digit()).and_then(|(high, low)| u8::try_from(high * 16 + low).ok());
            byte = value.ok_or("has a malformed percent escape")?;
        }
        match byte {
            0 => return Err("has a NUL character"),
            b'/' | b'\\' | b'%' | b';' | b'?' | b'#' if is_escaped => {}
            _ if byte.is_ascii_graphic() => {
                canonical.push(char::from(byte));
                continue;
            }
            _ => {}
        }
        write!(canonical, "%{byte:02X}").expect("a String takes every write");
    }
    Ok(canonical.into())
}

/// A canonical path as read by a server that decodes slashes, treats backslashes as slashes, merges them and drops
/// `;parameters`. `None` if that changes nothing; `Err` if it has a dot segment.
pub(crate) fn lenient(path: &str) -> Result<Option<String>, &'static str> {
    let is_special = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | b'\\' | b';']);
    if !path.as_bytes().windows(2).any(is_special) {
        return Ok(None);
    }
    let decoded = path.replace("%2F", "/").replace("%5C", "/").replace('\\', "/").replace("%3B", ";");
    let mut lenient = String::with_capacity(decoded.len());
    for segment in decoded.split('/').skip(1) {
        let name = segment.split(';').next().unwrap_or_default();
        if matches!(name, "." | "..") {
            return Err("has a dot segment");
        }
        if !lenient.ends_with('/') {
            lenient.push('/');
        }
        lenient.push_str(name);
    }
    Ok((lenient != path).then_some(lenient))
}

/// Whether `prefix`, which has no final slash, is the path's first segments.
pub(crate) fn has_prefix(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
